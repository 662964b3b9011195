//! Effects of a commit on the journal's state, from taking its frames to calling their
//! callbacks.
//!
//! ```text
//!   staged ─take─▶ encoded ─placed─▶ in flight ─completed─▶ Dones
//!                                        └──────abandoned─▶ Dones
//! ```

use quipu_protocol::Index;

use super::{JournalState, Located, StagedFrame};
use crate::journal::entry::{Entry, ReplicaKey};
use crate::journal::format::Position;
use crate::journal::frame::{self, Frame};
use crate::journal::index::SealedReplica;
use crate::journal::write::committer::Commit;
use crate::journal::{Done, peers};

impl JournalState {
    /// Takes the frames of a commit from the queue, and updates the hints among them to their newest values. The
    /// frames' changes are applied by [`placed`](Self::placed).
    pub(in crate::journal) fn take(&mut self, commit: &Commit) -> Vec<StagedFrame> {
        assert!(self.in_flight.is_empty(), "one commit is in flight at a time");
        let mut items: Vec<StagedFrame> = self.staged.drain(..commit.frames).collect();
        self.renew_reports(&mut items);
        for item in items.iter_mut().filter(|item| item.hint) {
            let Frame::Committed(staged) = item.frame else { continue };
            // A frame after its retirement would bring a replica back.
            let Some(replica) = self.replicas.get_mut(&item.key).filter(|replica| !replica.retired) else { continue };
            let (Some(limit), Some(newest)) = (replica.hinted.take(), replica.committed) else { continue };
            if newest.index <= limit {
                item.frame = Frame::Committed(newest);
            } else if let Some(last) = replica.tail.last().filter(|_| newest.index > staged.index)
                && self.no_space.is_none()
            {
                // The newest committed entry is staged after this frame, so another frame
                // must be staged for it.
                replica.hinted = Some(last.index);
                self.stage_hint(item.key, newest);
            }
        }
        items
    }

    /// Updates the reports in `items` to the newest commits of peers.
    fn renew_reports(&mut self, items: &mut [StagedFrame]) {
        for item in items.iter_mut().filter(|item| !peers::is_replica(&item.key)) {
            let Some(replica) = self.replicas.get_mut(&item.key) else { continue };
            if let (Frame::Vote(reported), Some(newest)) = (&mut item.frame, replica.vote) {
                *reported = newest;
            }
            if item.hint {
                replica.is_report_staged = false;
            }
        }
    }

    /// Applies a commit's frames in file order, each with its byte and length.
    pub(in crate::journal) fn placed(&mut self, segment: u64, items: &[StagedFrame], places: &[(u64, u32)]) {
        assert_eq!(items.len(), places.len(), "each frame has a place");
        for (item, (byte, length)) in items.iter().zip(places) {
            let frame = &item.frame;
            self.touched.insert(item.key);
            if frame.holds_entries() {
                self.entry_bytes += u64::from(*length);
            }
            let replica = self.replicas.entry(item.key).or_default();
            let place = Position { segment, byte: *byte };
            let follows = self.state_bytes.track(&mut replica.file, |file| file.apply(frame.change(), place, *length));
            assert!(follows, "{}: frames are staged in the order that was checked", item.key);
            if matches!(frame, Frame::Snapshot { .. }) {
                replica.staged_snapshots = replica.staged_snapshots.saturating_sub(1);
            }
            if matches!(frame, Frame::Truncate { .. })
                && let Some(truncation) = &mut replica.truncation
            {
                truncation.staged -= 1;
                truncation.segment = segment;
            }
            if let Frame::Entries(entries) = frame {
                self.counters.entries += entries.len() as u64;
                self.counters.payload_bytes += frame::payload_bytes(entries);
            }
        }
    }

    /// Handles the sync of the commit in flight. Returns its callbacks.
    pub(in crate::journal) fn completed(&mut self) -> Vec<Done> {
        let items = std::mem::take(&mut self.in_flight);
        if let Some(last) = items.last() {
            assert!(self.synced < last.ticket, "frames become durable in the order of their staging");
            self.synced = last.ticket;
        }
        for item in &items {
            if matches!(item.frame, Frame::Snapshot { .. })
                && let Some(replica) = self.replicas.get_mut(&item.key)
            {
                replica.snapshot = replica.file.snapshot;
            }
        }
        while let Some((key, append)) = self.cache.next_to_evict(self.synced) {
            assert!(append <= self.synced, "{key}: only the cache has entries that are not durable");
            if let Some(replica) = self.replicas.get_mut(&key) {
                self.cache.evict(&mut replica.tail, append);
            }
        }
        items.into_iter().filter_map(|item| item.done).collect()
    }

    /// Puts the last `entries` of a replica, which were read from the disk, back into the cache.
    pub(in crate::journal) fn cache_stored(&mut self, key: ReplicaKey, mut entries: Vec<Entry>) {
        // The cache needs the id of the entry before its first one. That is not known for an entry in an indexed
        // segment, or for a purged one, so the leading entries may have to be left out.
        let known_before = |(position, entry): (usize, &Entry)| {
            let previous = Index::new(entry.id.index.get().checked_sub(1)?);
            let Located::Known(before) = self.locate(key, previous) else { return None };
            Some((position, before))
        };
        let Some((position, before)) = entries.iter().enumerate().find_map(known_before) else { return };
        entries.drain(..position);
        if let Some(replica) = self.replicas.get_mut(&key) {
            self.cache.restore(key, &mut replica.tail, before, entries);
        }
    }

    /// Drops all frames after a failure, since none will be durable. Returns their
    /// callbacks.
    pub(in crate::journal) fn abandoned(&mut self) -> Vec<Done> {
        self.abandoned_bytes += self.cached_staged_bytes();
        let items = std::mem::take(&mut self.in_flight).into_iter().chain(std::mem::take(&mut self.staged));
        items.filter_map(|item| item.done).chain(std::mem::take(&mut self.closers)).collect()
    }

    /// Returns the changes for the index from segment `id`, all of whose frames were
    /// placed, and the size of its frames with entries.
    pub(in crate::journal) fn seal(&mut self, id: u64) -> (Vec<SealedReplica>, u64) {
        assert!(self.in_flight.is_empty(), "segment {id} is sealed after its last sync");
        self.writable.remove(&id);
        let touched = std::mem::take(&mut self.touched).into_iter();
        let replicas = touched.filter_map(|key| Some(self.replicas.get_mut(&key)?.file.seal(key, id))).collect();
        (replicas, std::mem::take(&mut self.entry_bytes))
    }
}
