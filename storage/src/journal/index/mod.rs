//! Index of entries: frames of segments that are not indexed yet are in memory, those of
//! sealed segments in [`Space::Index`].
//!
//! ```text
//!   sealed and indexed            │ sealed, being indexed │ open
//!   Kv rows, as of a segment's end│ in memory, in file order
//!                                 └ [`FileReplica::frames`]
//! ```
//!
//! The state in memory always reflects the last *written* frame, in file order; it does
//! not include staged frames. Rows are built when a segment is sealed, before any frame
//! of the next one is applied. So the rows of a segment and a replay of the later
//! segments give the same state as a replay of all segments.
//!
//! Rows of [`Space::Index`]:
//!
//! | key | value |
//! |---|---|
//! | `e`, group, replica, first index (big-endian u64 each) | a frame: segment, byte, length, count, runs of terms |
//! | `r`, group, replica | a replica at that segment's end: vote, purged, last, committed, damage, snapshot, and their locations |
//! | `s`, segment | bytes of its frames of entries, and of the live ones among them; sequence of its last commit |
//! | `t`, segment, group, replica | the [`Share`] that the replica had in the segment when it was sealed |
//! | `j` | version, and the last indexed segment: number, nonce, end, sequence of its last commit |
//!
//! `r` rows and `j` are written in one batch, after all `e` rows. If there are `e` rows
//! of a segment beyond `j`, replay replays that segment and writes the same rows again.
//!
//! **A frame is live as long as it has a row.** The row is removed when its last entry is
//! purged or truncated. After a relocation the same key has the new location. Until then
//! reads use the old location. A frame of a sorted segment replaces the rows of all frames that were merged into it.
//! In an emergency ([`super::gc::emergency`]) the old
//! location may be reclaimed earlier: then the new one is kept in memory, and the row, if
//! there is one, is outdated.
//!
//! Invariant: Only sealed segments are indexed. A row may name a freed segment if its entries are purged or known to
//! have moved.

mod keys;
mod live_bytes;
mod rows;
mod sealed;
mod share;
mod sorted;
mod state_bytes;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quipu_protocol::Index;

pub(super) use live_bytes::LiveBytes;
pub(super) use rows::Indexed;
pub(super) use sealed::{SealedReplica, SealedSegment, add_segment};
pub(super) use share::Share;
pub(super) use sorted::{SortedFrames, Switch};
pub(super) use state_bytes::StateBytes;

use super::config::LARGE_FRAME_BYTES;
use super::entry::{EntryId, ReplicaKey, Vote};
use super::error::Damage;
use super::format::Position;
use super::frame::{Change, Terms};
use crate::kv::{Batch, Kv, KvError, Space};

/// Number of rows that are written or read at once.
const ROWS: usize = 10_000;

/// Location and content of a frame of entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FrameRef {
    pub(super) first: Index,
    /// Number of valid entries, from the first on. A truncation may have removed some at
    /// the end.
    pub(super) count: u32,
    /// Its length in the segment, padding included, in bytes.
    pub(super) length: u32,
    pub(super) place: Position,
    pub(super) terms: Terms,
}

impl FrameRef {
    /// The index after its last entry.
    pub(super) fn end(&self) -> Index {
        Index::new(self.first.get() + u64::from(self.count))
    }

    /// Returns whether it is too short to be worth a read of its own.
    pub(super) fn is_small(&self) -> bool {
        u64::from(self.length) < LARGE_FRAME_BYTES
    }

    /// The id of its entry at `index`, if it has that one.
    pub(super) fn entry_id(&self, index: Index) -> Option<EntryId> {
        let ordinal = index.get().checked_sub(self.first.get())?;
        (ordinal < u64::from(self.count)).then(|| EntryId { term: self.terms.at(ordinal), index })
    }

    /// Drops its entries from `from` on; false if none is left.
    fn truncate(&mut self, from: Index) -> bool {
        let kept = from.get().saturating_sub(self.first.get());
        self.count = self.count.min(u32::try_from(kept).unwrap_or(u32::MAX));
        self.count > 0
    }
}

/// Location of a replica's newest snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SnapshotRef {
    /// The last entry that it covers.
    pub(super) at: EntryId,
    pub(super) place: Position,
    /// Length of its frame, in bytes.
    pub(super) length: u32,
}

/// Segments that hold the newest frames of a replica's hard state; 0 for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct HardStateSegments {
    pub(super) vote: u64,
    pub(super) purged: u64,
    pub(super) committed: u64,
    pub(super) damage: u64,
}

impl HardStateSegments {
    /// The segments that are set.
    fn used(self) -> impl Iterator<Item = u64> {
        [self.vote, self.purged, self.committed, self.damage].into_iter().filter(|segment| *segment > 0)
    }
}

/// State of a replica after the frames written so far.
#[derive(Clone, Debug, Default)]
pub(super) struct FileReplica {
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<EntryId>,
    pub(super) committed: Option<EntryId>,
    pub(super) last: Option<EntryId>,
    pub(super) damage: Option<Damage>,
    /// True if replay found damage that cannot be repaired.
    has_unrepairable: bool,
    pub(super) retired: bool,
    pub(super) snapshot: Option<SnapshotRef>,
    pub(super) hard_state_segments: HardStateSegments,
    /// True if `last` is exact. A replay that begins in the middle of the log may first read purges and relocated
    /// entries, which give only a lower bound.
    anchored: bool,
    /// Frames of segments that are not indexed yet, ascending, without gaps.
    pub(super) frames: VecDeque<FrameRef>,
    /// Relocated frames of the segment that is not sealed yet. Until it is sealed, reads
    /// use their old locations.
    relocated: Vec<FrameRef>,
    /// The lowest truncation since the last segment was sealed.
    truncated: Option<Index>,
    /// True if a repair has ended since the last segment was sealed.
    is_repaired: bool,
}

impl FileReplica {
    /// Applies one written frame. Returns false if its entries do not follow the last
    /// one.
    #[must_use]
    pub(super) fn apply(&mut self, change: Change, place: Position, length: u32) -> bool {
        match change {
            Change::Entries { first, count, terms } => {
                let follows = self.last.is_none_or(|last| last.index.next() == first);
                if self.anchored && !follows {
                    return false;
                }
                let end = first.get() + u64::from(count) - 1;
                self.last = Some(EntryId { term: terms.at(u64::from(count) - 1), index: Index::new(end) });
                self.anchored = true;
                self.frames.push_back(FrameRef { first, count, length, place, terms });
            }
            Change::Relocated { first, count, terms } => {
                let end = first.get() + u64::from(count) - 1;
                let last = EntryId { term: terms.at(u64::from(count) - 1), index: Index::new(end) };
                self.last = self.last.max_by_index(last);
                self.relocated.push(FrameRef { first, count, length, place, terms });
            }
            Change::Vote(vote) => {
                self.vote = Some(vote);
                self.hard_state_segments.vote = place.segment;
            }
            Change::Truncate { from, last } => {
                while self.frames.back().is_some_and(|frame| frame.first >= from) {
                    self.frames.pop_back();
                }
                if let Some(frame) = self.frames.back_mut() {
                    frame.truncate(from);
                }
                self.relocated.retain_mut(|frame| frame.truncate(from));
                self.anchored |= last.is_some();
                self.truncated = Some(self.truncated.map_or(from, |lowest| lowest.min(from)));
                self.last = last.or(self.purged);
            }
            Change::Purge(through) => {
                self.purged = self.purged.max_by_index(through);
                self.last = self.last.max_by_index(through);
                self.hard_state_segments.purged = place.segment;
                self.relocated.retain(|frame| frame.end() > through.index.next());
                while self.frames.front().is_some_and(|frame| frame.end() <= through.index.next()) {
                    self.frames.pop_front();
                }
            }
            Change::Committed(committed) => {
                self.committed = self.committed.max_by_index(committed);
                self.hard_state_segments.committed = place.segment;
            }
            Change::Snapshot(at) => {
                if self.snapshot.is_none_or(|snapshot| snapshot.at.index <= at.index) {
                    self.snapshot = Some(SnapshotRef { at, place, length });
                }
            }
            Change::Damaged(damage) => {
                self.damage.get_or_insert(damage);
                self.hard_state_segments.damage = place.segment;
            }
            Change::Repaired => {
                self.is_repaired = true;
                if !self.has_unrepairable {
                    self.damage = None;
                    self.hard_state_segments.damage = 0;
                }
            }
            Change::Retire => *self = Self { retired: true, ..Self::default() },
        }
        true
    }

    /// Establishes `purged <= last`, whatever the disk has delivered. Otherwise a relocated copy of the purge would
    /// move the end of the log, underneath appends that are already staged.
    pub(super) fn end_no_earlier_than_purged(&mut self) {
        if let Some(purged) = self.purged {
            self.last = self.last.max_by_index(purged);
        }
    }

    /// The frame in memory that holds `index`.
    pub(super) fn frame_of(&self, index: Index) -> Option<&FrameRef> {
        let after = self.frames.partition_point(|frame| frame.first <= index);
        self.frames.get(after.checked_sub(1)?).filter(|frame| index < frame.end())
    }

    /// The first index that is covered by frames in memory.
    pub(super) fn memory_start(&self) -> Option<Index> {
        self.frames.front().map(|frame| frame.first)
    }

    /// Returns the changes that the index must take over when segment `id` is sealed.
    /// Called after all of its frames, and none of the next segment's, were applied.
    pub(super) fn seal(&mut self, key: ReplicaKey, id: u64) -> SealedReplica {
        // A frame that was repaired or copied again within the segment counts once, with its last copy.
        let mut relocated = std::mem::take(&mut self.relocated);
        let mut firsts = BTreeSet::new();
        relocated.reverse();
        relocated.retain(|frame| firsts.insert(frame.first));
        let is_left = |frame: &&FrameRef| !firsts.contains(&frame.first);
        let here = self.frames.iter().filter(|frame| frame.place.segment == id);
        let frames = here.filter(is_left).cloned().collect();
        assert!(relocated.iter().all(|frame| frame.place.segment == id), "{key}: sealed one after another");
        let state = Self { frames: VecDeque::new(), relocated: Vec::new(), truncated: None, ..*self };
        let is_repaired = std::mem::take(&mut self.is_repaired);
        SealedReplica { key, state, truncated: self.truncated.take(), is_repaired, frames, relocated }
    }

    /// Records that the segment `sorted` has replaced `source`, with its hard state. `snapshot` is the copy of the
    /// snapshot, or `None` if that was left out because a later segment has a newer one.
    pub(super) fn move_state(&mut self, source: u64, sorted: u64, snapshot: Option<SnapshotRef>) {
        let HardStateSegments { vote, purged, committed, damage } = &mut self.hard_state_segments;
        for segment in [vote, purged, committed, damage] {
            if *segment == source {
                *segment = sorted;
            }
        }
        if self.snapshot.is_some_and(|old| old.place.segment == source) {
            self.snapshot = snapshot;
        }
    }

    /// The lowest truncation that the index does not reflect yet.
    pub(super) fn truncated(&self) -> Option<Index> {
        self.truncated
    }

    /// The relocated frames of the segment that is not sealed yet, oldest first.
    pub(super) fn relocated(&self) -> &[FrameRef] {
        &self.relocated
    }

    /// Records damage that replay found. Only damage to a payload is repairable. Otherwise the lost data is unknown
    /// and may have been a vote, so a later repair does not undo it. The first damage is kept, unless it is
    /// repairable and the new one is not.
    pub(super) fn add_damage(&mut self, damage: Damage) {
        let is_unrepairable = !damage.part.is_repairable();
        if self.damage.is_none() || (is_unrepairable && !self.has_unrepairable) {
            self.damage = Some(damage);
            self.hard_state_segments.damage = damage.segment;
        }
        self.has_unrepairable |= is_unrepairable;
    }

    /// Drops the frames of segments through `id`, which the index covers.
    pub(super) fn drop_through(&mut self, id: u64) {
        while self.frames.front().is_some_and(|frame| frame.place.segment <= id) {
            self.frames.pop_front();
        }
        if self.frames.is_empty() {
            // The memory is released, because the log may stay idle for long.
            self.frames.shrink_to_fit();
        }
    }
}

/// The later of two entries.
trait MaxByIndex {
    fn max_by_index(self, other: EntryId) -> Option<EntryId>;
}

impl MaxByIndex for Option<EntryId> {
    fn max_by_index(self, other: EntryId) -> Option<EntryId> {
        match self {
            Some(one) if one.index >= other.index => Some(one),
            _ => Some(other),
        }
    }
}

/// Removes all rows.
pub(super) fn clear(kv: &dyn Kv) -> Result<(), KvError> {
    let mut batch = Batch::new();
    batch.delete_range(Space::Index, Bytes::from_static(&[0]), Bytes::from_static(&[0xFF]));
    kv.write(batch)
}

/// The last segment that the index covers; `None` if there is none, or if the row is
/// invalid.
pub(super) fn indexed(kv: &dyn Kv) -> Result<Option<Indexed>, KvError> {
    Ok(kv.get(Space::Index, keys::INDEXED)?.and_then(|row| rows::read_indexed(&row)))
}

/// All replicas as of the last indexed segment's end; `None` if a row is invalid.
pub(super) fn replicas(kv: &dyn Kv) -> Result<Option<Vec<(ReplicaKey, FileReplica)>>, KvError> {
    let mut found = Vec::new();
    let mut start = Bytes::from_static(b"r");
    loop {
        let page = kv.scan(Space::Index, &start, b"s", ROWS)?;
        for (key, row) in &page {
            let (Some(key), Some(replica)) = (keys::read_replica(key), rows::read_replica(row)) else {
                return Ok(None);
            };
            found.push((key, replica));
        }
        match page.last() {
            Some((last, _)) if page.len() == ROWS => start = [&last[..], &[0]].concat().into(),
            _ => return Ok(Some(found)),
        }
    }
}

/// One replica as of the last indexed segment's end; `None` if it was retired, or did not exist yet.
pub(super) fn replica(kv: &dyn Kv, key: ReplicaKey) -> Result<Option<FileReplica>, KvError> {
    let row_key = keys::replica(key);
    let Some(row) = kv.get(Space::Index, &row_key)? else { return Ok(None) };
    rows::read_replica(&row).map(Some).ok_or(KvError::CorruptRow { key: row_key })
}

/// The indexed frame that holds `index`.
pub(super) fn frame_of(kv: &dyn Kv, key: ReplicaKey, index: Index) -> Result<Option<FrameRef>, KvError> {
    let row = kv.last_before(Space::Index, &keys::frame(key, 0), &keys::frame(key, index.get()))?;
    let frame = row.map(|(row_key, row)| decode_frame(&row_key, &row)).transpose()?;
    Ok(frame.filter(|frame| frame.first <= index && index < frame.end()))
}

/// Returns true if `row` decodes as a frame with the key `key`, as a replica, or as the last indexed segment. For
/// fuzzing.
pub(super) fn is_valid_row(key: &[u8], row: &[u8]) -> bool {
    rows::read_frame(key, row).is_some() || rows::read_replica(row).is_some() || rows::read_indexed(row).is_some()
}

/// Up to `limit` indexed frames that begin in `from..until`.
pub(super) fn frames_from(
    kv: &dyn Kv,
    key: ReplicaKey,
    from: Index,
    until: Index,
    limit: usize,
) -> Result<Vec<FrameRef>, KvError> {
    let page = kv.scan(Space::Index, &keys::frame(key, from.get()), &keys::frame(key, until.get()), limit)?;
    page.iter().map(|(row_key, row)| decode_frame(row_key, row)).collect()
}

/// Decodes a frame's row. An invalid row is an error: if its frame were skipped, the
/// segment could be reclaimed.
fn decode_frame(key: &Bytes, row: &[u8]) -> Result<FrameRef, KvError> {
    rows::read_frame(key, row).ok_or_else(|| KvError::CorruptRow { key: key.clone() })
}

/// Replicas with frames in segment `id` and their shares, at most `limit` of them, starting after `after`.
pub(super) fn sealed_in(
    kv: &dyn Kv,
    id: u64,
    after: Option<ReplicaKey>,
    limit: usize,
) -> Result<Vec<(ReplicaKey, Share)>, KvError> {
    let mut start = keys::sealed(id, after.unwrap_or(keys::FIRST)).to_vec();
    if after.is_some() {
        start.push(0);
    }
    let page = kv.scan(Space::Index, &start, &keys::segment(b't', id + 1), limit)?;
    let read = |key: &Bytes, row: &[u8]| keys::read_sealed(key).zip(rows::read_share(row));
    page.iter().map(|(key, row)| read(key, row).ok_or_else(|| KvError::CorruptRow { key: key.clone() })).collect()
}

/// Returns whether segment `id` holds a live frame of entries.
pub(super) fn has_live_entries(kv: &dyn Kv, id: u64) -> Result<bool, KvError> {
    let mut after = None;
    loop {
        let page = sealed_in(kv, id, after, ROWS)?;
        for (key, share) in &page {
            let mut next = share.entries.start;
            while next < share.entries.end {
                let frames = frames_from(kv, *key, next, share.entries.end, ROWS)?;
                if frames.iter().any(|frame| frame.place.segment == id) {
                    return Ok(true);
                }
                match frames.last() {
                    Some(last) if frames.len() == ROWS => next = last.first.next(),
                    _ => break,
                }
            }
        }
        match page.last() {
            Some((last, ..)) if page.len() == ROWS => after = Some(*last),
            _ => return Ok(false),
        }
    }
}

/// Removes the row of a frame that cannot be read and will not be repaired.
pub(super) fn remove_frame(
    kv: &dyn Kv,
    live_bytes: &mut LiveBytes,
    key: ReplicaKey,
    frame: &FrameRef,
) -> Result<(), KvError> {
    let mut batch = Batch::new();
    batch.delete(Space::Index, keys::frame(key, frame.first.get()));
    live_bytes.remove(frame);
    live_bytes.put_changed(&mut batch);
    kv.write(batch)
}

/// Removes the rows about the segments through `id`, which hold no live data.
pub(super) fn remove_segments(kv: &dyn Kv, live_bytes: &mut LiveBytes, id: u64) -> Result<(), KvError> {
    let mut batch = Batch::new();
    live_bytes.drop_through(id);
    for tag in keys::SEGMENT_TAGS {
        batch.delete_range(Space::Index, keys::segment(tag, 0), keys::segment(tag, id + 1));
    }
    kv.write(batch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::Entry;
    use crate::journal::frame::Frame;

    #[test]
    fn frame_that_was_copied_twice_into_a_segment_gets_one_row() {
        let copy = Frame::Relocated(vec![Entry { id: EntryId::default(), payload: Bytes::new() }]);
        let mut replica = FileReplica::default();
        for byte in [4_096, 8_192] {
            assert!(replica.apply(copy.change(), Position { segment: 1, byte }, 104));
        }
        let rows = replica.seal(keys::FIRST, 1).relocated;
        assert_eq!(rows.iter().map(|frame| frame.place.byte).collect::<Vec<_>>(), [8_192]);
    }
}
