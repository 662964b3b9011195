//! Replaces lost objects by a rewrite, on an operator's request.
//!
//! If their records are given up, the new object has only placeholders. Readers of both protocols skip its offsets, like those
//! of an aborted transaction. A reader that builds a state recognizes these placeholders, and fails.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use quipu_formats::stored::{self, Span};
use quipu_protocol::batch::{self, placeholder};
use quipu_protocol::{Digest, Offset, Timestamp};
use quipu_state::log::LogReplica;

use super::Archives;
use super::error::ArchiveError;
use super::index::{self, ArchiveIndex, Extent};
use super::store::{StoredObject, Witnesses, find_missing, find_unreadable, objects_from};
use super::writer::ArchiveWriter;

/// Largest number of offsets of one placeholder.
const MAX_PLACEHOLDER_SPAN: u32 = 1 << 30;

impl Archives {
    /// Makes readers skip `offsets`, which have to be exactly those of consecutive lost objects.
    ///
    /// # Errors
    /// If any of these records can be read, or a hold or a checkpoint needs them. The call may be repeated.
    pub async fn accept_loss(&self, log: &LogReplica, offsets: Range<u64>) -> Result<(), ArchiveError> {
        let _rewrite_lock = log.lock_for_rewrite().ok_or(ArchiveError::Overtaken)?;
        let _awake = log.activity().keep_awake();
        let mut writer = ArchiveWriter::begin_in_store(self, log).await?;
        let outcome = self.replace_with_placeholders(log, &mut writer, offsets).await;
        // The abort does nothing after a commit. The next rewrite deletes the damaged objects.
        writer.abort().await;
        outcome
    }

    /// Replaces the object `name` with a new one of this cluster that has `batches`. The caller has the lock for rewrites.
    pub(crate) async fn replace_object(
        &self,
        log: &LogReplica,
        name: &str,
        batches: Bytes,
    ) -> Result<(), ArchiveError> {
        let mut pieces = Vec::new();
        for piece in batch::split(batches) {
            let (_, piece) = piece?;
            pieces.push(piece);
        }
        let mut writer = ArchiveWriter::begin_in_store(self, log).await?;
        let outcome = self.replace_with_batches(log, &mut writer, name, &pieces).await;
        // The abort does nothing after a commit.
        writer.abort().await;
        outcome
    }

    async fn replace_with_batches(
        &self,
        log: &LogReplica,
        writer: &mut ArchiveWriter<'_>,
        name: &str,
        batches: &[Bytes],
    ) -> Result<(), ArchiveError> {
        let old = self.load_index(log.key().group, &writer.before).await?;
        let position = old.extents.iter().position(|extent| extent.object.as_deref() == Some(name));
        let position = position.ok_or(ArchiveError::Overtaken)?;
        replace_extents(writer, &old, position..position + 1, batches, old.extents[position].span).await
    }

    /// Gives up the records at `offsets`.
    ///
    /// 1. Find the objects that have exactly these offsets.
    /// 2. Succeed at once if an earlier call has replaced them with placeholders.
    /// 3. Check that nothing needs their records, and that each of them is lost.
    /// 4. Commit an archive with placeholders in their place.
    async fn replace_with_placeholders(
        &self,
        log: &LogReplica,
        writer: &mut ArchiveWriter<'_>,
        offsets: Range<u64>,
    ) -> Result<(), ArchiveError> {
        let old = self.load_index(log.key().group, &writer.before).await?;
        let Some(Replaced { positions, objects, span }) = objects_with(&old.extents, &offsets, log.range().start())
        else {
            let Range { start, end } = offsets;
            return Err(ArchiveError::Refused(format!(
                "no objects have exactly the offsets {start}..{end}: `quipu tier check` names the lost ones"
            )));
        };

        let placeholders = placeholders_for(span);
        let has_placeholders = objects.len() == 1 && objects[0].hash == Digest::of(&placeholders.concat());
        if has_placeholders
            && find_unreadable(self.store()?, self.known_store().await?, objects.clone()).await?.is_empty()
        {
            return Ok(());
        }

        check_is_unneeded(log, offsets.end)?;
        self.check_are_lost(log, objects).await?;

        replace_extents(writer, &old, positions, &placeholders, span).await?;
        let name = self.catalog.log_name(log.key().group);
        tracing::warn!(log = name, start = offsets.start, end = offsets.end, "lost records were given up");
        Ok(())
    }

    /// Fails unless each of `objects` is damaged, or missing for a majority of the log's voters.
    async fn check_are_lost(&self, log: &LogReplica, objects: Vec<StoredObject>) -> Result<(), ArchiveError> {
        let store = self.store()?;
        let id = self.known_store().await?;
        let missing = find_missing(store, id, objects.clone()).await?;
        let missing: Vec<String> = missing.into_iter().map(|lost| lost.object.name).collect();
        let missing_names = BTreeSet::from_iter(&missing);
        for object in objects.into_iter().filter(|object| !missing_names.contains(&object.name)) {
            let start = object.kept_from;
            let end = object.offsets.end;
            if find_unreadable(store, id, vec![object]).await?.is_empty() {
                return Err(ArchiveError::Refused(format!("the records at offsets {start}..{end} are not lost")));
            }
        }
        self.confirm_absent(&Witnesses::of(&log.membership()), id, &missing).await
    }
}

/// Consecutive objects of an archive that are to be replaced.
struct Replaced {
    /// Their positions among the extents.
    positions: Range<usize>,
    objects: Vec<StoredObject>,
    span: Span,
}

/// Finds the objects that have exactly `offsets`, in a log that begins at `log_start`.
fn objects_with(extents: &[Extent], offsets: &Range<u64>, log_start: Offset) -> Option<Replaced> {
    let first = extents.partition_point(|extent| extent.span.end <= offsets.start);
    let count = extents[first..].partition_point(|extent| extent.span.start < offsets.end);
    let positions = first..first + count;
    let overlapping = &extents[positions.clone()];
    let objects = objects_from(overlapping, log_start);
    let covered = objects.first()?.kept_from..objects.last()?.offsets.end;
    if covered != *offsets || objects.len() != count {
        return None;
    }
    Some(Replaced { positions, objects, span: index::span_of(overlapping)? })
}

/// Commits an archive that has `batches`, with the times of `span`, in place of the extents of `old` at `positions`.
async fn replace_extents(
    writer: &mut ArchiveWriter<'_>,
    old: &ArchiveIndex,
    positions: Range<usize>,
    batches: &[Bytes],
    span: Span,
) -> Result<(), ArchiveError> {
    for extent in &old.extents[..positions.start] {
        writer.keep(extent).await?;
    }
    writer.add(batches, span).await?;
    for extent in &old.extents[positions.end..] {
        writer.keep(extent).await?;
    }
    let archive = writer.finish(old).await?;
    writer.commit(stored::CommitRewrite { archive: Some(archive), compacts: false, imported_start: None }).await
}

/// Fails if a hold or a checkpoint needs records before `end`. The state that is built from those records could never
/// catch up.
fn check_is_unneeded(log: &LogReplica, end: u64) -> Result<(), ArchiveError> {
    let holds = log.hold_usages()?.into_iter().map(|usage| usage.hold);
    let Some(hold) = holds.filter(|hold| hold.offset.get() < end).min_by_key(|hold| hold.offset) else { return Ok(()) };
    Err(ArchiveError::Refused(format!(
        "{} needs the records from offset {} on: release that hold, or delete that checkpoint",
        hold.cursor, hold.offset
    )))
}

/// Returns loss placeholders that together cover all offsets of `span`.
fn placeholders_for(span: Span) -> Vec<Bytes> {
    let placeholder_at = |start: u64| {
        let count = u32::try_from(span.end - start).unwrap_or(u32::MAX).min(MAX_PLACEHOLDER_SPAN);
        placeholder::for_loss(Offset::new(start), count, Timestamp::new(span.newest))
    };
    (span.start..span.end).step_by(MAX_PLACEHOLDER_SPAN as usize).map(placeholder_at).collect()
}

#[cfg(test)]
mod tests {
    use quipu_protocol::batch::BatchHeader;

    use super::*;
    use crate::archives::samples::{local_extent, stored_extent};

    #[test]
    fn only_whole_objects_can_be_given_up() {
        let extents =
            [stored_extent(0..4, "a"), stored_extent(4..8, "b"), local_extent(8..9), stored_extent(9..12, "c")];
        let positions =
            |offsets, start| objects_with(&extents, &offsets, Offset::new(start)).map(|found| found.positions);
        assert_eq!(positions(0..8, 0), Some(0..2));
        assert_eq!(positions(2..4, 2), Some(0..1), "the records before the start are trimmed");
        for inexact in [2..4, 4..7, 4..9, 4..12, 12..13] {
            assert_eq!(positions(inexact.clone(), 0), None, "{inexact:?}");
        }
    }

    #[test]
    fn placeholders_take_every_lost_offset() {
        let end = 5 + u64::from(MAX_PLACEHOLDER_SPAN) + 3;
        let mut next = 5;
        for batch in placeholders_for(Span { start: 5, end, ..Span::default() }) {
            let header = BatchHeader::parse_sparse(&batch).unwrap();
            assert!(placeholder::is_loss(&batch) && header.base_offset.get() == next);
            next = header.end().get();
        }
        assert_eq!(next, end);
    }
}
