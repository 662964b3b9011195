//! Key compaction: removes the records that a newer record with the same key supersedes. The others keep their offsets.
//!
//! ```text
//!             compacted before     │ dirty           │ too young, or held
//!   offset    2    5    6          │ 7    8    9     │ 10   11
//!   key       a    b    c          │ a    d    a     │ b    a
//!   stays          ●    ●          │      ●    ●     │ ●    ●       the map: a → 9, d → 8
//! ```
//!
//! The state machine's [plan](quipu_state::log::Work::CompactKeys) names the *dirty* records, which no compaction has
//! covered yet. Only their keys are kept in memory: among the records that were compacted before, none supersedes
//! another. The exception is a malformed batch, which stays whole. Records are *held* while a cursor or a checkpoint
//! needs them unchanged (`log::cursors::holds` in `quipu-state`). The dirty records end before the first held one.
//!
//! From the trigger to the reader:
//!
//! 1. [`schedule`](super::schedule) finds that the plan has work, and begins a rewrite.
//! 2. [`compact`] writes a new archive without the superseded records. It commits the archive only after a majority of
//!    the replicas has stored the new chunks.
//! 3. Each replica [fetches the chunks](crate::chunks) that it lacks. Once its check (`chunks::check`) finds the archive
//!    complete, it purges the archived entries from its journal.
//! 4. [`LogView::read_as`](quipu_state::log::LogView::read_as) serves these offsets from the archive. The module
//!    `log::archived` skips the gaps.
//!
//! A *tombstone* is a record with a key and no value. It supersedes the older records of its key like any other. A later
//! compaction removes the tombstone itself, after readers have had `delete_retention_ms` to see it.

mod key_map;
mod survivors;
#[cfg(test)]
mod tests;
mod tombstones;

use std::ops::Range;

use quipu_formats::stored;
use quipu_protocol::Offset;

use self::key_map::KeyMap;
use self::survivors::{CompactionOutcome, SurvivorFilter};
use super::error::ArchiveError;
use super::index::Extent;
use super::rewrite::{Portion, Rewrite};

/// Writes and commits an archive in which the `dirty` records are compacted, and the tombstones before `expired_end`
/// are removed.
///
/// 1. Map each key of the dirty records to its newest offset. If the map fills up, the compaction ends at that record,
///    and the next one continues there.
/// 2. Copy the old archive and the dirty records, without those that the map supersedes and without expired tombstones.
///    An extent that loses nothing is kept as it is.
/// 3. Commit the archive, with the offset up to which it is compacted and a mark for the tombstones that remain. The log
///    refuses the commit if a hold has begun before that offset meanwhile.
pub(super) async fn compact(
    mut rewrite: Rewrite<'_, '_>,
    dirty: Range<Offset>,
    expired_end: Offset,
) -> Result<(), ArchiveError> {
    let keys = map_newest_offsets(&mut rewrite, dirty).await?;
    let outcome = copy_survivors(&mut rewrite, keys, expired_end).await?;
    commit(rewrite, &outcome).await
}

/// Step 1 of [`compact`].
async fn map_newest_offsets(rewrite: &mut Rewrite<'_, '_>, dirty: Range<Offset>) -> Result<KeyMap, ArchiveError> {
    let archives = rewrite.archives;
    let salt = archives.context.environment().random.next();
    let mut keys = KeyMap::new(dirty.clone(), archives.options().max_keys, salt);
    let mut unread = dirty;
    while let Some(Portion { batches, .. }) = rewrite.read_next(&mut unread).await? {
        // The job runs outside of this task, so it has to own the map, and hands it back.
        let add_batches = move || {
            for batch in &batches {
                keys.add(batch);
            }
            keys
        };
        keys = archives.compute(add_batches).await?;
        // A full map has lowered its end, which stops the reading early.
        unread.end = keys.end();
    }
    Ok(keys)
}

/// Step 2 of [`compact`].
async fn copy_survivors(
    rewrite: &mut Rewrite<'_, '_>,
    keys: KeyMap,
    expired_end: Offset,
) -> Result<CompactionOutcome, ArchiveError> {
    let archives = rewrite.archives;
    let max_batch_bytes = rewrite.writer.config.max_batch_bytes.unwrap_or_default() as usize;
    let mut unread = Offset::ZERO..keys.end();
    let (superseded_end, keys) = archives.compute(move || (keys.superseded_end(), keys)).await?;
    let mut filter = SurvivorFilter::new(keys, expired_end, max_batch_bytes);
    loop {
        // In a log with few keys, most dirty records are superseded. Their entries need not be read again.
        if rewrite.is_past_old_archive(unread.start) {
            unread.start = unread.start.max(superseded_end);
        }
        let Some(Portion { batches, span, extent }) = rewrite.read_next(&mut unread).await? else { break };
        let survivors;
        (survivors, filter) = archives.compute(move || (filter.apply(&batches), filter)).await?;
        match extent {
            Some(extent) if survivors.is_unchanged && can_reuse(extent, rewrite.writer.extent_bytes()) => {
                rewrite.writer.keep(extent).await?;
            }
            _ => rewrite.writer.add(&survivors.batches, span).await?,
        }
    }
    // The old archive reaches beyond the dirty records if it was restored from a backup, or if the log was tiered.
    rewrite.keep_extents_from(unread.start).await?;
    Ok(filter.into_outcome())
}

/// Returns true if an unchanged extent can go into the new archive without being copied. It cannot if it is an object,
/// which is brought back to the replicas, or if it is under half of `extent_bytes`, and is merged with its neighbors.
fn can_reuse(extent: &Extent, extent_bytes: u64) -> bool {
    extent.object.is_none() && extent.span.bytes >= extent_bytes / 2
}

/// Step 3 of [`compact`].
async fn commit(mut rewrite: Rewrite<'_, '_>, outcome: &CompactionOutcome) -> Result<(), ArchiveError> {
    let mut archive = rewrite.finish().await?;
    // Without an offset, `times_of` returns the present time.
    let now = rewrite.log.times_of(None)?.log;
    outcome.record_in(&mut archive, now);
    rewrite.writer.commit(stored::CommitRewrite { archive: Some(archive), compacts: true, imported_start: None }).await
}
