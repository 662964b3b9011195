//! State of a running journal, and the effect of each call on it.
//!
//! Each replica has two views: that of its callers, with everything staged, and that of
//! the file, with everything written (see [`crate::journal::index`]).
//!
//! ```text
//!   call ──► staged view changes at once ──► staged ──► in flight ──► Done
//!                                              │ encoded
//!                                              └──► file view changes
//! ```
//!
//! Everything here runs under the journal's only lock. The only I/O is a read of the
//! index, when a truncation reaches sealed segments and its caller does not pass the
//! entry before it.

mod commits;
mod queries;
mod replica;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::{Incarnation, Index};

pub(in crate::journal) use self::replica::Replica;
use self::replica::UnindexedTruncation;
use super::committer::{Command, Committer, Event};
use super::space::LowSpace;
use super::stall::Progress;
use super::tail_cache::{self, TailCache, Ticket};
use super::zero_ahead::ZeroAhead;
use crate::disk::AlignedBuffer;
use crate::journal::config::{JournalConfig, MAX_ENTRY_BYTES};
use crate::journal::entry::{Entry, EntryId, ReplicaKey, Vote};
use crate::journal::error::JournalError;
use crate::journal::format::{DESCRIPTOR, segment_for};
use crate::journal::frame::Frame;
use crate::journal::index::{FileReplica, SealedSegment, StateBytes};
use crate::journal::manifest::Segment;
use crate::journal::peers::{self, PeerCommit};
use crate::journal::segment::SegmentFile;
use crate::journal::{Counters, Done, Footprint};
use crate::kv::KvError;

/// Number of deleted replicas whose keys are remembered. Their writes are refused, in
/// case one of their tasks still runs.
const MAX_RETIRED_KEYS: usize = 4096;

/// A staged frame.
pub(in crate::journal) struct StagedFrame {
    pub(in crate::journal) key: ReplicaKey,
    pub(in crate::journal) frame: Frame,
    /// True if the frame may be updated to a newer value when it is written.
    hint: bool,
    ticket: Ticket,
    pub(in crate::journal) done: Option<Done>,
}

/// Location of an entry's id.
pub(in crate::journal) enum Located {
    Nowhere,
    Known(EntryId),
    /// In the index of sealed segments, if anywhere.
    Indexed,
}

/// All state of a running journal that is behind its lock.
pub(in crate::journal) struct JournalState {
    pub(in crate::journal) committer: Committer,
    /// Usual size of a segment, and size limit of a frame with several entries, in bytes.
    segment_bytes: u64,
    max_frame_bytes: u64,
    pub(in crate::journal) commands: VecDeque<Command>,
    /// True while a thread executes commands.
    pub(in crate::journal) driving: bool,
    staged: VecDeque<StagedFrame>,
    pub(in crate::journal) in_flight: Vec<StagedFrame>,
    /// Memory that entries of abandoned frames use in the cache, in bytes.
    abandoned_bytes: u64,
    /// Retired replicas stay until the index covers their retirement: at most as many as
    /// fit into one segment. Boxed, because ascending keys leave half of a tree's slots empty.
    pub(in crate::journal) replicas: BTreeMap<ReplicaKey, Box<Replica>>,
    /// Bytes of hard state and snapshots in each segment. Counts frames that were placed
    /// but may not be durable yet, except when a segment is being sealed.
    pub(in crate::journal) state_bytes: StateBytes,
    /// Those of `replicas` that have had damage since the journal was opened.
    pub(in crate::journal) once_damaged: BTreeSet<ReplicaKey>,
    /// Keys of retired replicas that are no longer in `replicas`, at most
    /// [`MAX_RETIRED_KEYS`] of them.
    retired_keys: VecDeque<ReplicaKey>,
    cache: TailCache,
    tickets: Ticket,
    pub(in crate::journal) synced: Ticket,
    /// Full segments that the index does not cover yet, oldest first.
    pub(in crate::journal) unindexed: VecDeque<SealedSegment>,
    /// True if another attempt to index them is queued on the background lane.
    pub(in crate::journal) retrying_index: bool,
    /// True if an attempt to recover the key-value store is queued on the background
    /// lane.
    pub(in crate::journal) reopening_store: bool,
    /// All segments.
    pub(in crate::journal) segments: BTreeMap<u64, Segment>,
    /// Segments that are, or will be, written to.
    pub(in crate::journal) writable: BTreeMap<u64, Arc<SegmentFile>>,
    /// Replicas with a frame in the segment that is written to.
    touched: BTreeSet<ReplicaKey>,
    /// Bytes of the frames of entries in that segment.
    entry_bytes: u64,
    /// Buffer of the last commit, for the next one.
    pub(in crate::journal) buffer: AlignedBuffer,
    pub(in crate::journal) zero_ahead: ZeroAhead,
    pub(in crate::journal) preparing: bool,
    /// Numbers of the reads that are running.
    reads: BTreeSet<u64>,
    /// Number of the next read.
    pub(in crate::journal) next_read: u64,
    /// True if a segment can be reclaimed as soon as earlier reads are done.
    pub(in crate::journal) awaits_reads: bool,
    /// Reason why the last attempt to prepare a segment failed.
    pub(in crate::journal) no_space: Option<Arc<str>>,
    pub(in crate::journal) low_space: Option<LowSpace>,
    /// Size of all segments at which space is low, as of the last check, in bytes; `None` if it is unknown.
    pub(in crate::journal) capacity: Option<u64>,
    /// True if the reserve files exist, or a task creates them.
    pub(in crate::journal) has_reserve_files: bool,
    /// True if entries were purged, or a replica was retired, since space became low.
    pub(in crate::journal) has_purged_while_low: bool,
    /// True if an emergency round may be worthwhile: since the last one was considered,
    /// entries were purged, a replica was retired or repaired, or the journal was opened.
    pub(in crate::journal) may_free: bool,
    /// True if a round may be worthwhile while space is not low, for the reasons of `may_free`.
    pub(in crate::journal) may_free_quietly: bool,
    /// True if an emergency collection is queued on the background lane.
    pub(in crate::journal) emergency_gc_queued: bool,
    pub(in crate::journal) progress: Progress,
    closing: bool,
    pub(in crate::journal) closers: Vec<Done>,
    pub(in crate::journal) counters: Counters,
}

/// Callback and error of a refused call.
pub(in crate::journal) type Refused = (Done, JournalError);

impl JournalState {
    /// State of a recovered journal. `touched` are the replicas with frames in the open
    /// segment, `entry_bytes` is the size of its frames with entries.
    pub(in crate::journal) fn new(
        committer: Committer,
        replicas: BTreeMap<ReplicaKey, FileReplica>,
        touched: BTreeSet<ReplicaKey>,
        entry_bytes: u64,
        config: &JournalConfig,
    ) -> Self {
        Self {
            committer,
            segment_bytes: config.segment_bytes,
            max_frame_bytes: config.max_frame_bytes(),
            commands: VecDeque::new(),
            driving: false,
            staged: VecDeque::new(),
            in_flight: Vec::new(),
            abandoned_bytes: 0,
            touched,
            entry_bytes,
            once_damaged: replicas.iter().filter(|(_, file)| file.damage.is_some()).map(|(key, _)| *key).collect(),
            state_bytes: replicas.values().collect(),
            replicas: replicas.into_iter().map(|(key, file)| (key, Box::new(Replica::recovered(file)))).collect(),
            retired_keys: VecDeque::new(),
            cache: TailCache::new(config.tail_cache_bytes),
            tickets: Ticket::default(),
            synced: Ticket::default(),
            unindexed: VecDeque::new(),
            retrying_index: false,
            reopening_store: false,
            segments: BTreeMap::new(),
            writable: BTreeMap::new(),
            buffer: AlignedBuffer::new(),
            zero_ahead: ZeroAhead::default(),
            preparing: false,
            reads: BTreeSet::new(),
            next_read: 0,
            awaits_reads: false,
            no_space: None,
            low_space: None,
            capacity: None,
            has_reserve_files: false,
            has_purged_while_low: false,
            may_free: true,
            may_free_quietly: true,
            emergency_gc_queued: false,
            progress: Progress::default(),
            closing: false,
            closers: Vec::new(),
            counters: Counters::default(),
        }
    }

    pub(in crate::journal) fn check_progress(&mut self, now: Duration, prepare_writes: u64) -> Option<Duration> {
        // Without a segment no commit can complete: the disk is busy preparing one.
        let prepared = if self.committer.is_starved() { prepare_writes } else { 0 };
        self.progress.check(now, self.committer.awaits_disk(), self.committer.last_synced() + prepared)
    }

    pub(in crate::journal) fn awaits_disk(&self) -> bool {
        self.committer.awaits_disk()
    }

    /// Size of all segments, in bytes.
    pub(in crate::journal) fn used_bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.bytes).sum()
    }

    /// Passes an event to the committer.
    pub(in crate::journal) fn step(&mut self, event: Event) {
        self.committer.step(event, &mut self.commands);
    }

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
        // New entries in their place are written after a staged hint, which must not
        // cover them.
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

    pub(in crate::journal) fn peer_commits(&self) -> Vec<(Incarnation, PeerCommit)> {
        let kept = self.replicas.iter().filter(|(_, replica)| !replica.retired);
        kept.filter_map(|(key, replica)| Some((peers::disk(key)?, PeerCommit::from_vote(replica.vote?)?))).collect()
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

    fn stage_hint(&mut self, key: ReplicaKey, committed: EntryId) {
        self.stage_unforced(key, Frame::Committed(committed), true);
    }

    /// Stages a frame that rides with the next commit.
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

    /// Drops a retired replica that has no data left in segments or in the index.
    pub(in crate::journal) fn drop_retired(&mut self, key: ReplicaKey) {
        self.once_damaged.remove(&key);
        if self.replicas.remove(&key).is_some() {
            self.retired_keys.push_back(key);
        }
        if self.retired_keys.len() > MAX_RETIRED_KEYS {
            self.retired_keys.pop_front();
        }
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

    /// Registers a read from the disk. Returns its number.
    pub(in crate::journal) fn read_began(&mut self) -> u64 {
        let read = self.next_read;
        self.next_read += 1;
        self.reads.insert(read);
        read
    }

    /// Removes a read that is done.
    pub(in crate::journal) fn read_ended(&mut self, read: u64) {
        let was_running = self.reads.remove(&read);
        assert!(was_running, "read {read} ends once");
    }

    /// Returns whether a read with a number below `barrier` is running.
    pub(in crate::journal) fn reads_before(&self, barrier: u64) -> bool {
        self.reads.first().is_some_and(|read| *read < barrier)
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

    pub(in crate::journal) fn footprint(&self) -> Footprint {
        Footprint {
            staged_bytes: self.committer.staged_bytes(),
            tail_cache_bytes: self.cache.used(),
            tail_cache_staged_bytes: self.cached_staged_bytes() + self.abandoned_bytes,
        }
    }

    /// Memory that entries use in the cache because they are not durable yet, in bytes.
    fn cached_staged_bytes(&self) -> u64 {
        let staged = self.in_flight.iter().chain(&self.staged).filter_map(|item| match &item.frame {
            Frame::Entries(entries) => Some(tail_cache::cost_of(entries)),
            _ => None,
        });
        staged.sum()
    }

    /// Returns whether anything can be staged.
    pub(in crate::journal) fn is_writing(&self) -> bool {
        self.committer.stopped().is_none() && !self.closing
    }

    /// Returns whether the journal is closing, so that nothing is staged any more.
    pub(in crate::journal) fn is_closing(&self) -> bool {
        self.closing
    }

    /// Refuses all later writes; `done` is called when the earlier ones are durable.
    pub(in crate::journal) fn close(&mut self, done: Done) -> Result<(), Refused> {
        if let Some(reason) = self.committer.stopped() {
            let reason = reason.clone();
            return Err((done, JournalError::Stopped { reason }));
        }
        if self.closing {
            return Err((done, JournalError::Closed));
        }
        self.closing = true;
        self.closers.push(done);
        self.step(Event::Closing);
        Ok(())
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
