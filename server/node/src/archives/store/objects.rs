//! The objects that an archive names, and the search for lost ones.
//!
//! An object that this search finds is lost only if the newest archive still names it: a rewrite may have deleted it.

use std::collections::BTreeSet;
use std::ops::Range;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_objects::{READS_OF_DAMAGED, Store, StoreError};
use quipu_protocol::{Digest, Offset, OffsetRange};
use quipu_state::catalog::StoreId;

use super::identity::check_identity;
use crate::archives::error::ArchiveError;
use crate::archives::index::Extent;

/// Number of objects that are read at a time.
const READS_AT_ONCE: usize = 4;

/// Number of listings that have to lack an object before it counts as missing. One is not enough: a network share may
/// be unmounted during the listing, and be back when the store's identity is checked.
const LISTINGS: usize = 2;

/// An extent in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredObject {
    pub(crate) name: String,
    pub(crate) hash: Digest,
    /// Offsets of the object's batches.
    pub(crate) offsets: Range<u64>,
    /// First offset of the object that is not trimmed.
    pub(crate) kept_from: u64,
    pub(crate) bytes: u64,
}

/// An object that the store does not return as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LostObject {
    pub(crate) object: StoredObject,
    /// True if the object exists with wrong content, false if it is missing.
    pub(crate) is_damaged: bool,
}

/// The objects of `extents` that have records from `start` on, in the order of their offsets.
pub(crate) fn objects_from(extents: &[Extent], start: Offset) -> Vec<StoredObject> {
    let mut objects = Vec::new();
    for extent in extents.iter().filter(|extent| extent.span.end > start.get()) {
        let Some(name) = extent.object.clone() else { continue };
        let offsets = extent.span.start..extent.span.end;
        let kept_from = offsets.start.max(start.get());
        objects.push(StoredObject { name, hash: extent.hashes[0], offsets, kept_from, bytes: extent.span.bytes });
    }
    objects
}

/// Returns the `objects` that the store lacks. If any are missing, fails unless `store` has the identity `id`.
pub(crate) async fn find_missing(
    store: &Store,
    id: StoreId,
    mut objects: Vec<StoredObject>,
) -> Result<Vec<LostObject>, ArchiveError> {
    for _ in 0..LISTINGS {
        let present = list_directories_of(store, &objects).await?;
        objects.retain(|object| !present.contains(&object.name));
        if objects.is_empty() {
            break;
        }
        check_identity(store, id).await?;
    }
    Ok(objects.into_iter().map(|object| LostObject { object, is_damaged: false }).collect())
}

/// Like [`find_missing`], but reads each object, and also returns the damaged ones.
pub(crate) async fn find_unreadable(
    store: &Store,
    id: StoreId,
    objects: Vec<StoredObject>,
) -> Result<Vec<LostObject>, ArchiveError> {
    let mut reads = stream::iter(objects).map(|object| read(store, object)).buffered(READS_AT_ONCE);
    let mut missing = Vec::new();
    let mut lost = Vec::new();
    while let Some(outcome) = reads.try_next().await? {
        match outcome {
            ReadOutcome::Intact => {}
            ReadOutcome::Damaged(object) => lost.push(LostObject { object, is_damaged: true }),
            ReadOutcome::Missing(object) => missing.push(object),
        }
    }
    // One failed read does not prove that an object is missing.
    let missing = find_missing(store, id, missing).await?;
    lost.extend(missing);
    lost.sort_by_key(|lost| lost.object.offsets.start);
    Ok(lost)
}

/// Joins the offsets of consecutive objects, which are sorted.
pub(crate) fn ranges_of(lost: &[LostObject]) -> Vec<OffsetRange> {
    let mut ranges = Vec::new();
    for run in lost.chunk_by(|earlier, later| earlier.object.offsets.end == later.object.offsets.start) {
        let first = &run[0].object;
        let last = &run[run.len() - 1].object;
        ranges.push(OffsetRange::new(Offset::new(first.kept_from), Offset::new(last.offsets.end)));
    }
    ranges
}

enum ReadOutcome {
    Intact,
    Damaged(StoredObject),
    Missing(StoredObject),
}

/// Reads an object. It counts as damaged only after several reads, since a store may return wrong bytes for an intact one.
async fn read(store: &Store, object: StoredObject) -> Result<ReadOutcome, StoreError> {
    for _ in 0..READS_OF_DAMAGED {
        match store.get(&object.name, object.hash).await {
            Ok(_) => return Ok(ReadOutcome::Intact),
            Err(StoreError::Missing(_)) => return Ok(ReadOutcome::Missing(object)),
            Err(StoreError::Damaged(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(ReadOutcome::Damaged(object))
}

/// The full names of everything in the directories of `objects`.
async fn list_directories_of(store: &Store, objects: &[StoredObject]) -> Result<BTreeSet<String>, StoreError> {
    let paths = objects.iter().filter_map(|object| object.name.rsplit_once('/'));
    let directories: BTreeSet<&str> = paths.map(|(directory, _)| directory).collect();
    let mut names = BTreeSet::new();
    for directory in directories {
        let listed = store.list(directory).await?;
        names.extend(listed.into_iter().map(|name| format!("{directory}/{name}")));
    }
    Ok(names)
}
