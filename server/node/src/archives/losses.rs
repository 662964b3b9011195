//! Replaces lost objects by a rewrite, on an operator's request.
//!
//! If their records are given up, the new object has only markers. Readers of both protocols skip its offsets, like those
//! of an aborted transaction. A reader that builds a state recognizes these markers, and fails.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use quipu_formats::stored::{self, Span};
use quipu_protocol::batch::{self, Marker};
use quipu_protocol::{Digest, Offset, Timestamp};
use quipu_state::log::LogReplica;

use super::Archives;
use super::error::ArchiveError;
use super::index::{self, Index};
use super::store::{StoredObject, Witnesses, find_missing, find_unreadable, objects_from};
use super::writer::ArchiveWriter;

/// Largest number of offsets of one marker.
const MAX_MARKER_SPAN: u32 = 1 << 30;

impl Archives {
    /// Makes readers skip `offsets`, which have to be exactly those of consecutive lost objects.
    ///
    /// # Errors
    /// If any of these records can be read, or a hold or a checkpoint needs them. The call may be repeated.
    pub async fn accept_loss(&self, log: &LogReplica, offsets: Range<u64>) -> Result<(), ArchiveError> {
        let _only = log.lock_for_rewrite().ok_or(ArchiveError::Overtaken)?;
        let _awake = log.activity().keep_awake();
        let mut writer = ArchiveWriter::begin_in_store(self, log).await?;
        let outcome = self.replace_with_markers(log, &mut writer, offsets).await;
        // Does nothing after a commit. The next rewrite deletes the damaged objects.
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
        let replace = async {
            let old = self.load_index(log.key().group, &writer.before).await?;
            let position = old.extents.iter().position(|extent| extent.object.as_deref() == Some(name));
            let position = position.ok_or(ArchiveError::Overtaken)?;
            replace_extents(&mut writer, &old, position..position + 1, &pieces, old.extents[position].span).await
        };
        let outcome = replace.await;
        writer.abort().await;
        outcome
    }

    async fn replace_with_markers(
        &self,
        log: &LogReplica,
        writer: &mut ArchiveWriter<'_>,
        offsets: Range<u64>,
    ) -> Result<(), ArchiveError> {
        let old = self.load_index(log.key().group, &writer.before).await?;
        let first = old.extents.partition_point(|extent| extent.span.end <= offsets.start);
        let count = old.extents[first..].partition_point(|extent| extent.span.start < offsets.end);
        let replaced = &old.extents[first..][..count];
        let objects = objects_from(replaced, log.range().start());
        let covered = objects.first().zip(objects.last()).map(|(first, last)| first.kept_from..last.offsets.end);
        let span = replaced.iter().map(|extent| extent.span).reduce(index::joined);
        let (Some(span), true) = (span, covered.as_ref() == Some(&offsets) && objects.len() == count) else {
            let Range { start, end } = offsets;
            return Err(ArchiveError::Refused(format!(
                "no objects have exactly the offsets {start}..{end}: `quipu tier check` names the lost ones"
            )));
        };

        let markers = markers_for(span);
        let is_repeated = objects.len() == 1 && objects[0].hash == Digest::of(&markers.concat());
        if is_repeated && find_unreadable(self.store()?, self.known_store().await?, objects.clone()).await?.is_empty() {
            return Ok(());
        }
        check_is_unneeded(log, offsets.end)?;
        self.check_are_lost(log, objects).await?;

        replace_extents(writer, &old, first..first + count, &markers, span).await?;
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
        let is_missing = BTreeSet::from_iter(&missing);
        for object in objects.into_iter().filter(|object| !is_missing.contains(&object.name)) {
            let (start, end) = (object.kept_from, object.offsets.end);
            if find_unreadable(store, id, vec![object]).await?.is_empty() {
                return Err(ArchiveError::Refused(format!("the records at offsets {start}..{end} are not lost")));
            }
        }
        self.confirm_absent(&Witnesses::of(&log.membership()), id, &missing).await
    }
}

/// Commits an archive that has `batches`, with the times of `span`, in place of the extents of `old` at `positions`.
async fn replace_extents(
    writer: &mut ArchiveWriter<'_>,
    old: &Index,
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

/// Fails if a hold or a checkpoint is before `end`. Its state could never catch up.
fn check_is_unneeded(log: &LogReplica, end: u64) -> Result<(), ArchiveError> {
    let holds = log.hold_usages()?.into_iter().map(|usage| usage.hold);
    let Some(hold) = holds.filter(|hold| hold.offset.get() < end).min_by_key(|hold| hold.offset) else { return Ok(()) };
    Err(ArchiveError::Refused(format!(
        "{} needs the records from offset {} on: release that hold, or delete that checkpoint",
        hold.cursor, hold.offset
    )))
}

fn markers_for(span: Span) -> Vec<Bytes> {
    let marker = |start: u64| {
        let count = u32::try_from(span.end - start).unwrap_or(u32::MAX).min(MAX_MARKER_SPAN);
        Marker::for_loss(Offset::new(start), count, Timestamp::new(span.newest))
    };
    (span.start..span.end).step_by(MAX_MARKER_SPAN as usize).map(marker).collect()
}
