//! Changes to the index when a segment is sealed.

use bytes::Bytes;
use quipu_protocol::Index;

use super::rows::{self, Indexed};
use super::{FileReplica, FrameRef, LiveBytes, ROWS, Share, StateBytes, keys};
use crate::journal::entry::{EntryId, ReplicaKey};
use crate::kv::{Batch, Kv, KvError, Space};

/// From this number of new frames on, one scan checks that none has a row yet, instead of one lookup for each.
const LOOKUPS_PER_SCAN: usize = 16;

/// Changes of one replica to the index, from one segment.
#[derive(Clone, Debug)]
pub(in crate::journal) struct SealedReplica {
    pub(super) key: ReplicaKey,
    /// State of the replica at the end of the segment, without its frames.
    pub(super) state: FileReplica,
    /// Lowest index from which entries were truncated in the segment.
    pub(super) truncated: Option<Index>,
    /// True if a repair ended in the segment.
    pub(super) is_repaired: bool,
    /// Frames that were appended in the segment, in ascending order.
    pub(super) frames: Vec<FrameRef>,
    /// Frames that were copied into the segment from older ones.
    pub(super) relocated: Vec<FrameRef>,
}

/// A full segment that the index does not reflect yet.
pub(in crate::journal) struct SealedSegment {
    pub(in crate::journal) indexed: Indexed,
    /// Replicas with frames in it, as of its end.
    pub(in crate::journal) replicas: Vec<SealedReplica>,
    /// Bytes of hard state and snapshots in each segment, as of its end.
    pub(in crate::journal) state_bytes: StateBytes,
}

/// Adds a sealed segment's rows; durable after the next flush.
pub(in crate::journal) fn add_segment(
    kv: &dyn Kv,
    live_bytes: &mut LiveBytes,
    replicas: &[SealedReplica],
    indexed: Indexed,
) -> Result<(), KvError> {
    let mut rows = Batch::new();
    // The rows of the replicas and of the last indexed segment go into one batch, after all other rows.
    let mut heads = Batch::new();
    live_bytes.sealed(&indexed);
    for replica in replicas {
        replica.add(kv, live_bytes, &mut rows, &mut heads)?;
        rows.put(Space::Index, keys::sealed(indexed.segment, replica.key), rows::share(&replica.share()));
        if rows.len() >= ROWS {
            live_bytes.put_changed(&mut rows);
            kv.write(std::mem::take(&mut rows))?;
        }
    }
    live_bytes.put_changed(&mut rows);
    kv.write(rows)?;
    heads.put(Space::Index, keys::INDEXED, rows::indexed(&indexed));
    kv.write(heads)
}

impl SealedReplica {
    /// The replica.
    pub(in crate::journal) fn key(&self) -> ReplicaKey {
        self.key
    }

    /// State of the replica at the end of the segment.
    pub(in crate::journal) fn state_mut(&mut self) -> &mut FileReplica {
        &mut self.state
    }

    /// Returns whether the replica was retired in the segment.
    pub(in crate::journal) fn is_retired(&self) -> bool {
        self.state.retired
    }

    /// Adds the changes to the replica's frames to `rows`, and its state to `heads`: first the truncation, then the
    /// purge, then the new frames.
    fn add(&self, kv: &dyn Kv, live_bytes: &mut LiveBytes, rows: &mut Batch, heads: &mut Batch) -> Result<(), KvError> {
        let key = self.key;
        if self.state.retired {
            let first = keys::frame(key, 0);
            let end = keys::frame(key, u64::MAX);
            remove(kv, live_bytes, rows, first, end)?;
            heads.delete(Space::Index, keys::replica(key));
            return Ok(());
        }
        if let Some(from) = self.truncated {
            remove(kv, live_bytes, rows, keys::frame(key, from.get()), keys::frame(key, u64::MAX))?;
        }
        let purged = self.state.purged;
        // The last row that begins before the truncation may have lost entries at its end. It is rewritten, unless
        // the purge removes it.
        if let Some((row_key, mut frame)) = self.row_before(kv, self.truncated)?
            && self.truncated.is_some_and(|from| frame.end() > from)
            && self.truncated.is_some_and(|from| frame.truncate(from))
            && purged.is_none_or(|purged| purged.index.next() < frame.end())
        {
            rows.put(Space::Index, row_key, rows::frame(&frame));
        }
        if let Some(purged) = purged {
            self.purge(kv, live_bytes, rows, purged)?;
        }
        for frame in &self.relocated {
            self.remove_merged(kv, live_bytes, rows, frame)?;
        }
        let may_have_rows = self.may_have_rows(kv)?;
        for frame in self.frames.iter().chain(&self.relocated) {
            assert!(frame.count > 0, "{key}: a row has entries");
            let row_key = keys::frame(key, frame.first.get());
            let row = if may_have_rows { kv.get(Space::Index, &row_key)? } else { None };
            match row.and_then(|row| rows::read_frame(&row_key, &row)) {
                Some(before) if !self.is_truncated(&before) => live_bytes.remove(&before),
                _ => {}
            }
            live_bytes.add(frame);
            rows.put(Space::Index, row_key, rows::frame(frame));
        }
        heads.put(Space::Index, keys::replica(key), rows::replica(&self.state));
        Ok(())
    }

    /// Returns false if it is certain that none of the new frames has a row yet. A frame has one if it was
    /// relocated, or if an earlier attempt to index this segment failed halfway.
    fn may_have_rows(&self, kv: &dyn Kv) -> Result<bool, KvError> {
        if self.frames.len() < LOOKUPS_PER_SCAN || !self.relocated.is_empty() {
            return Ok(true);
        }
        let [start, end] = [self.frames[0].first.get(), u64::MAX].map(|index| keys::frame(self.key, index));
        Ok(!kv.scan(Space::Index, &start, &end, 1)?.is_empty())
    }

    /// Returns whether the truncation removed all of `frame`, and its row.
    fn is_truncated(&self, frame: &FrameRef) -> bool {
        self.truncated.is_some_and(|from| frame.first >= from)
    }

    /// The replica's last row that begins before `index`.
    fn row_before(&self, kv: &dyn Kv, index: Option<Index>) -> Result<Option<(Bytes, FrameRef)>, KvError> {
        let Some(before) = index.and_then(|index| index.get().checked_sub(1)) else { return Ok(None) };
        let row = kv.last_before(Space::Index, &keys::frame(self.key, 0), &keys::frame(self.key, before))?;
        Ok(row.and_then(|(row_key, row)| rows::read_frame(&row_key, &row).map(|frame| (row_key, frame))))
    }

    /// Removes the rows whose entries are all purged.
    fn purge(&self, kv: &dyn Kv, live_bytes: &mut LiveBytes, rows: &mut Batch, purged: EntryId) -> Result<(), KvError> {
        let Some((row_key, mut last)) = self.row_before(kv, Some(purged.index.next()))? else { return Ok(()) };
        if let Some(from) = self.truncated {
            last.truncate(from);
        }
        let after = [&row_key[..], &[0]].concat().into();
        let stop: Bytes = if last.end() <= purged.index.next() { after } else { row_key };
        remove(kv, live_bytes, rows, keys::frame(self.key, 0), stop)
    }

    /// Removes the rows that begin inside a relocated frame. A replay finds such rows if the frame is in a sorted
    /// segment, or is a copy from one, and the source still exists.
    fn remove_merged(
        &self,
        kv: &dyn Kv,
        live_bytes: &mut LiveBytes,
        rows: &mut Batch,
        frame: &FrameRef,
    ) -> Result<(), KvError> {
        let inside = frame.first.next();
        // The rows from a truncation on are removed already.
        let until = self.truncated.map_or(frame.end(), |from| from.min(frame.end()));
        if until <= inside {
            return Ok(());
        }
        let start = keys::frame(self.key, inside.get());
        let end = keys::frame(self.key, until.get());
        if kv.scan(Space::Index, &start, &end, 1)?.is_empty() {
            return Ok(());
        }
        remove(kv, live_bytes, rows, start, end)
    }

    fn share(&self) -> Share {
        Share {
            truncated: self.truncated,
            last: self.state.last.filter(|_| self.state.anchored),
            is_repaired: self.is_repaired,
            is_retired: self.state.retired,
            ..Share::of_frames(&self.frames, &self.relocated)
        }
    }
}

/// Removes the rows of frames in `start..end`.
fn remove(kv: &dyn Kv, live_bytes: &mut LiveBytes, rows: &mut Batch, start: Bytes, end: Bytes) -> Result<(), KvError> {
    let mut next = start.clone();
    loop {
        let page = kv.scan(Space::Index, &next, &end, ROWS)?;
        for (key, row) in &page {
            if let Some(frame) = rows::read_frame(key, row) {
                live_bytes.remove(&frame);
            }
        }
        match page.last() {
            Some((last, _)) if page.len() == ROWS => next = [&last[..], &[0]].concat().into(),
            _ => break,
        }
    }
    rows.delete_range(Space::Index, start, end);
    Ok(())
}
