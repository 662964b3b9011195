//! Tiering: moves the records beyond a log's local retention to the object store.
//!
//! The state machine's [plan](quipu_state::log::Work::MoveToStore) names the offsets. Once the new archive is committed,
//! each replica purges their entries from its journal.

use std::ops::Range;

use quipu_protocol::Offset;

use super::error::ArchiveError;
use super::rewrite::Rewrite;

/// Number of objects after which a rewrite is committed, so that the replicas can free their space.
const OBJECTS_PER_REWRITE: u64 = 64;

/// Writes and commits an archive that has the first of `offsets` in the object store.
///
/// 1. The extents before `offsets` are in the store already, and are kept.
/// 2. The batches are copied. The writer of a tiered log makes an object of each extent.
/// 3. Extents after the copied batches are kept. They exist if the log was compacted or restored before it was tiered.
pub(super) async fn move_to_store(mut rewrite: Rewrite<'_, '_>, offsets: Range<Offset>) -> Result<(), ArchiveError> {
    rewrite.keep_extents(Offset::ZERO..offsets.start).await?;
    let copied_end = copy_batches(&mut rewrite, offsets).await?;
    rewrite.keep_extents_from(copied_end).await?;
    rewrite.commit_without_removals().await
}

/// Copies the first of the `unread` offsets, for about [`OBJECTS_PER_REWRITE`] objects. Returns the offset after them.
async fn copy_batches(rewrite: &mut Rewrite<'_, '_>, mut unread: Range<Offset>) -> Result<Offset, ArchiveError> {
    let max_bytes = OBJECTS_PER_REWRITE * rewrite.writer.extent_bytes();
    let mut bytes = 0;
    while bytes < max_bytes
        && let Some(portion) = rewrite.read_next(&mut unread).await?
    {
        rewrite.writer.add(&portion.batches, portion.span).await?;
        bytes += portion.span.bytes;
    }
    Ok(unread.start)
}
