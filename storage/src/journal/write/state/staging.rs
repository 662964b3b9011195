//! The calls that write. Each is checked, staged as frames, and applied to the view of the journal's callers.

use bytes::Bytes;
use quipu_protocol::{Incarnation, Index};

use super::replica::UnindexedTruncation;
use super::{JournalState, Refused, StagedFrame};
use crate::journal::Done;
use crate::journal::config::MAX_ENTRY_BYTES;
use crate::journal::entry::{Entry, EntryId, ReplicaKey, Vote};
use crate::journal::error::JournalError;
use crate::journal::format::{DESCRIPTOR, segment_for};
use crate::journal::frame::Frame;
use crate::journal::peers::{self, PeerCommit};
use crate::journal::write::committer::Event;
use crate::journal::write::space::LowSpace;
use crate::kv::KvError;

impl JournalState {
    /// Stages entries in frames of bounded size.
    pub(in crate::journal) fn append(
        &mut self,
        key: ReplicaKey,
        entries: Vec<Entry>,
        done: Done,
    ) -> Result<(), Refused> {
        let frames = match self.check_append(key, &entries) {
            Ok(()) => split(entries, self.max_frame_bytes),
            Err(error) => return Err((done, error)),
        };
        let lengths: Vec<u64> = frames.iter().map(Frame::length).collect();
        if let Err(error) = self.check_fits(&lengths) {
            return Err((done, error));
        }
        let replica = self.replicas.entry(key).or_default();
        let mut done = Some(done);
        let last = frames.len() - 1;
        for (ordinal, frame) in frames.into_iter().enumerate() {
            // Each frame has its own ticket: they may go into different commits.
            let ticket = self.tickets.next();
            if let Frame::Entries(entries) = &frame {
                self.cache.append(key, &mut replica.tail, entries, ticket);
            }
            let done = if ordinal == last { done.take() } else { None };
            let length = frame.length();
            self.staged.push_back(StagedFrame { key, frame, hint: false, ticket, done });
            self.committer.step(Event::Staged { length, forces: true }, &mut self.commands);
        }
        Ok(())
    }

    fn check_append(&self, key: ReplicaKey, entries: &[Entry]) -> Result<(), JournalError> {
        self.check(key)?;
        let mut expected =
            self.replicas.get(&key).and_then(|replica| replica.tail.last()).map(|last| last.index.next());
        for entry in entries {
            let found = entry.id.index;
            let bytes = entry.payload.len() as u64;
            if let Some(expected) = expected.filter(|expected| *expected != found) {
                return Err(JournalError::NotContiguous { expected, found });
            }
            if bytes > MAX_ENTRY_BYTES {
                return Err(JournalError::EntryTooLarge { index: found, bytes, bound: MAX_ENTRY_BYTES });
            }
            expected = Some(found.next());
        }
        Ok(())
    }

    pub(in crate::journal) fn save_vote(&mut self, key: ReplicaKey, vote: Vote, done: Done) -> Result<(), Refused> {
        self.stage(key, Frame::Vote(vote), done)?;
        self.replicas.entry(key).or_default().vote = Some(vote);
        Ok(())
    }

    /// Stages a truncation. `id_at` finds the id of an entry that is not the last one.
    pub(in crate::journal) fn truncate(
        &mut self,
        key: ReplicaKey,
        from: Index,
        done: Done,
        id_at: impl FnOnce(&Self, Index) -> Result<Option<EntryId>, KvError>,
    ) -> Result<(), Refused> {
        // The frame names the entry before `from` as the last one, so `from` must not lie
        // behind the end.
        let end = self.replicas.get(&key).and_then(|replica| replica.tail.last()).map(|last| last.index.next());
        let from = end.map_or(from, |end| from.min(end));
        let last = match self.last_before(key, from, id_at) {
            Ok(last) => last,
            Err(error) => return Err((done, error)),
        };
        self.stage(key, Frame::Truncate { from, last }, done)?;
        let replica = self.replicas.entry(key).or_default();
        self.cache.truncate(&mut replica.tail, from, last);
        replica.moved.retain(|first, _| *first < from);
        // Entries that replace the truncated ones are written after a staged hint, so the hint must not be updated
        // to them.
        let before = Index::new(from.get().saturating_sub(1));
        replica.hinted = replica.hinted.map(|limit| limit.min(before));
        let truncation = replica.truncation.get_or_insert(UnindexedTruncation { lowest: from, staged: 0, segment: 0 });
        truncation.lowest = truncation.lowest.min(from);
        truncation.staged += 1;
        Ok(())
    }

    /// The last entry that remains once those from `from` on are deleted.
    fn last_before(
        &self,
        key: ReplicaKey,
        from: Index,
        id_at: impl FnOnce(&Self, Index) -> Result<Option<EntryId>, KvError>,
    ) -> Result<Option<EntryId>, JournalError> {
        let Some(replica) = self.replicas.get(&key) else { return Ok(None) };
        if let Some(purged) = replica.purged.filter(|purged| from <= purged.index) {
            return Err(JournalError::BelowPurged { from, purged: purged.index });
        }
        let Some(last) = replica.tail.last() else { return Ok(None) };
        let Some(before) = from.get().checked_sub(1).map(Index::new) else { return Ok(None) };
        if last.index <= before {
            return Ok(Some(last));
        }
        Ok(id_at(self, before)?)
    }

    pub(in crate::journal) fn purge(&mut self, key: ReplicaKey, through: EntryId, done: Done) -> Result<(), Refused> {
        self.stage(key, Frame::Purge(through), done)?;
        self.may_free = true;
        self.has_purged_while_low = self.low_space.is_some();
        self.may_free_quietly = true;
        let replica = self.replicas.entry(key).or_default();
        if replica.purged.is_none_or(|purged| purged.index < through.index) {
            replica.purged = Some(through);
        }
        self.cache.purge(&mut replica.tail, through);
        Ok(())
    }

    /// Records the group's committed entry, and stages a hint with it unless one is staged. Does nothing if the
    /// replica accepts no writes, lacks the entry, or has a later one recorded.
    pub(in crate::journal) fn save_committed(&mut self, key: ReplicaKey, committed: EntryId) {
        if self.check(key).is_err() {
            return;
        }
        let Some(replica) = self.replicas.get_mut(&key) else { return };
        if replica.committed.is_some_and(|known| known.index >= committed.index) {
            return;
        }
        // Entries that were refused for lack of space do not exist.
        let Some(last) = replica.tail.last().filter(|last| last.index >= committed.index) else { return };
        replica.committed = Some(committed);
        // A hint is not worth the last bytes of a full disk. A replica that wakes up reads the value in memory.
        if replica.hinted.is_none() && self.no_space.is_none() {
            replica.hinted = Some(last.index);
            self.stage_hint(key, committed);
        }
    }

    /// Stages a separate frame for the committed entry, after the entries up to it.
    pub(in crate::journal) fn sync_committed(
        &mut self,
        key: ReplicaKey,
        committed: EntryId,
        done: Done,
    ) -> Result<(), Refused> {
        let last = self.replicas.get(&key).and_then(|replica| replica.tail.last());
        if last.is_none_or(|last| last.index < committed.index) {
            return Err((done, JournalError::NoEntry { key, index: committed.index }));
        }
        self.stage(key, Frame::Committed(committed), done)?;
        let known = &mut self.replicas.entry(key).or_default().committed;
        if known.is_none_or(|known| known.index < committed.index) {
            *known = Some(committed);
        }
        Ok(())
    }

    /// Records a peer's last commit, and stages a hint with it unless one is staged. Does nothing without space.
    pub(in crate::journal) fn save_peer_commit(&mut self, disk: Incarnation, reported: PeerCommit) {
        let key = peers::key(disk);
        let vote = reported.to_vote();
        if self.check(key).is_err() || self.no_space.is_some() {
            return;
        }
        let replica = self.replicas.entry(key).or_default();
        replica.vote = Some(vote);
        // Each peer has at most one staged frame, however long nothing else is written.
        if !replica.is_report_staged {
            replica.is_report_staged = true;
            self.stage_unforced(key, Frame::Vote(vote), true);
        }
    }

    pub(in crate::journal) fn remove_peer(&mut self, disk: Incarnation) {
        let key = peers::key(disk);
        if self.check_writing(key).is_ok()
            && self.no_space.is_none()
            && let Some(replica) = self.replicas.get_mut(&key)
        {
            replica.retired = true;
            self.stage_unforced(key, Frame::Retire, false);
        }
    }

    pub(super) fn stage_hint(&mut self, key: ReplicaKey, committed: EntryId) {
        self.stage_unforced(key, Frame::Committed(committed), true);
    }

    /// Stages a frame that is written with the next commit, but causes none.
    fn stage_unforced(&mut self, key: ReplicaKey, frame: Frame, hint: bool) {
        let length = frame.length();
        let ticket = self.tickets.next();
        self.staged.push_back(StagedFrame { key, frame, hint, ticket, done: None });
        self.step(Event::Staged { length, forces: false });
    }

    pub(in crate::journal) fn retire(&mut self, key: ReplicaKey, done: Done) -> Result<(), Refused> {
        // A damaged replica accepts no writes, but can be retired.
        self.stage_even_if_damaged(key, Frame::Retire, done)?;
        self.may_free = true;
        self.has_purged_while_low = self.low_space.is_some();
        self.may_free_quietly = true;
        let replica = self.replicas.entry(key).or_default();
        self.cache.clear(&mut replica.tail);
        replica.retired = true;
        Ok(())
    }

    /// Stages a snapshot.
    pub(in crate::journal) fn save_snapshot(
        &mut self,
        key: ReplicaKey,
        at: EntryId,
        snapshot: Bytes,
        done: Done,
    ) -> Result<(), Refused> {
        let bytes = snapshot.len() as u64;
        if bytes > MAX_ENTRY_BYTES {
            return Err((done, JournalError::SnapshotTooLarge { bytes, bound: MAX_ENTRY_BYTES }));
        }
        self.stage(key, Frame::Snapshot { at, snapshot }, done)?;
        self.replicas.entry(key).or_default().staged_snapshots += 1;
        Ok(())
    }

    /// Stages copies of existing data, or damage records; `done` is called with the last
    /// frame. Returns false if there is no space for them, or if nothing is written any
    /// more. While space is low, only prepared segments count: free space may be gone when
    /// it is needed. `kept_bytes` of them must remain.
    pub(in crate::journal) fn try_stage(
        &mut self,
        frames: Vec<(ReplicaKey, Frame)>,
        kept_bytes: u64,
        done: Done,
    ) -> bool {
        let kept = Some(kept_bytes).filter(|bytes| *bytes > 0);
        let lengths: Vec<u64> = frames.iter().map(|(_, frame)| frame.length()).chain(kept).collect();
        let is_tight = self.low_space.is_some() || self.no_space.is_some();
        if !self.is_writing() || (is_tight && !self.committer.fits_prepared(&lengths)) {
            return false;
        }
        let mut done = Some(done);
        let last = frames.len().saturating_sub(1);
        for (ordinal, (key, frame)) in frames.into_iter().enumerate() {
            let ticket = self.tickets.next();
            let length = frame.length();
            let done = if ordinal == last { done.take() } else { None };
            self.staged.push_back(StagedFrame { key, frame, hint: false, ticket, done });
            self.step(Event::Staged { length, forces: true });
        }
        true
    }

    /// Stages one small frame.
    fn stage(&mut self, key: ReplicaKey, frame: Frame, done: Done) -> Result<(), Refused> {
        match self.check(key) {
            Ok(()) => self.stage_even_if_damaged(key, frame, done),
            Err(error) => Err((done, error)),
        }
    }

    /// Stages one frame of a replica, even if that is damaged.
    pub(in crate::journal) fn stage_even_if_damaged(
        &mut self,
        key: ReplicaKey,
        frame: Frame,
        done: Done,
    ) -> Result<(), Refused> {
        let length = frame.length();
        if let Err(error) = self.check_writing(key).and_then(|()| self.check_fits(&[length])) {
            return Err((done, error));
        }
        let ticket = self.tickets.next();
        self.staged.push_back(StagedFrame { key, frame, hint: false, ticket, done: Some(done) });
        self.step(Event::Staged { length, forces: true });
        Ok(())
    }

    /// Checks that the journal accepts writes for `key`, and that the replica is not
    /// damaged.
    fn check(&self, key: ReplicaKey) -> Result<(), JournalError> {
        self.check_writing(key)?;
        match self.replicas.get(&key).and_then(|replica| replica.damage_at_open) {
            Some(damage) => Err(JournalError::Damaged { key, damage }),
            None => Ok(()),
        }
    }

    /// Checks that the journal accepts writes for `key`.
    fn check_writing(&self, key: ReplicaKey) -> Result<(), JournalError> {
        if let Some(reason) = self.committer.stopped() {
            return Err(JournalError::Stopped { reason: reason.clone() });
        }
        if self.closing {
            return Err(JournalError::Closed);
        }
        match self.replicas.get(&key) {
            Some(replica) if replica.retired => Err(JournalError::Retired { key }),
            None if self.retired_keys.contains(&key) => Err(JournalError::Retired { key }),
            _ => Ok(()),
        }
    }

    /// While no segment can be prepared, accepts only frames that fit into the prepared
    /// ones. The same holds for frames that need a longer segment than usual while space
    /// is low: the reserve is not meant for them.
    fn check_fits(&self, lengths: &[u64]) -> Result<(), JournalError> {
        let is_long = lengths.iter().any(|length| segment_for(*length) > self.segment_bytes);
        let reason = match (&self.no_space, self.low_space.filter(|_| is_long)) {
            (Some(reason), _) => reason.clone(),
            (None, Some(LowSpace { free, bound })) => {
                format!("{free} bytes are free, but a longer segment requires {bound}").into()
            }
            (None, None) => return Ok(()),
        };
        if self.committer.fits_prepared(lengths) {
            return Ok(());
        }
        let needed = self.committer.waiting_bytes() + lengths.iter().sum::<u64>();
        let available = self.committer.available();
        Err(JournalError::NoSpace { needed, available, reason })
    }
}

/// Splits entries into frames of at most `bound` bytes, unless one entry alone is larger.
fn split(entries: Vec<Entry>, bound: u64) -> Vec<Frame> {
    let cost = |entry: &Entry| (entry.payload.len() + DESCRIPTOR) as u64;
    if entries.iter().map(cost).sum::<u64>() <= bound {
        return vec![Frame::Entries(entries)];
    }
    let mut frames = Vec::new();
    let mut next = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        if !next.is_empty() && bytes + cost(&entry) > bound {
            frames.push(Frame::Entries(std::mem::take(&mut next)));
            bytes = 0;
        }
        bytes += cost(&entry);
        next.push(entry);
    }
    frames.push(Frame::Entries(next));
    frames
}
