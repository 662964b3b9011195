//! State of a running journal.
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
mod staging;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::Incarnation;

pub(in crate::journal) use self::replica::{Liveness, Replica};
use super::committer::{Command, Committer, Event};
use super::space::LowSpace;
use super::stall::Progress;
use super::tail_cache::{self, TailCache, Ticket};
use super::zero_ahead::ZeroAhead;
use crate::disk::AlignedBuffer;
use crate::journal::config::JournalConfig;
use crate::journal::entry::{EntryId, ReplicaKey};
use crate::journal::error::JournalError;
use crate::journal::frame::Frame;
use crate::journal::index::{FileReplica, SealedSegment, StateBytes};
use crate::journal::manifest::Segment;
use crate::journal::peers::{self, PeerCommit};
use crate::journal::segment::SegmentFile;
use crate::journal::{Counters, Done, Footprint};

/// Number of deleted replicas whose keys are remembered. Their writes are refused, in
/// case one of their tasks still runs.
const MAX_RETIRED_KEYS: usize = 4096;

/// A staged frame.
pub(in crate::journal) struct StagedFrame {
    pub(in crate::journal) key: ReplicaKey,
    pub(in crate::journal) frame: Frame,
    /// True if the frame is a hint: a committed entry or a peer's commit that no caller waits for. A hint may be
    /// updated to a newer value when it is written.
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
    /// Usual size of a segment, in bytes.
    segment_bytes: u64,
    /// Size limit of a frame with several entries, in bytes.
    max_frame_bytes: u64,
    pub(in crate::journal) commands: VecDeque<Command>,
    /// True while a thread executes commands.
    pub(in crate::journal) driving: bool,
    /// Frames that wait for a commit, in order.
    staged: VecDeque<StagedFrame>,
    /// Frames of the commit that is being written.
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
    /// Last ticket that was given to a staged frame.
    tickets: Ticket,
    /// Ticket of the last frame on stable storage.
    pub(in crate::journal) synced: Ticket,
    /// Full segments that the index does not cover yet, oldest first.
    pub(in crate::journal) unindexed: VecDeque<SealedSegment>,
    /// True if another attempt to index them is queued on the background lane.
    pub(in crate::journal) retrying_index: bool,
    /// True if an attempt to recover the key-value store is queued on the background
    /// lane.
    pub(in crate::journal) reopening_store: bool,
    /// True while the index changes from a segment to its sorted one, or while the result of that is unknown.
    pub(in crate::journal) is_switching: bool,
    /// Length of the frames that the sorting keeps in memory, in bytes.
    pub(in crate::journal) sorting_bytes: u64,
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
    /// True while a task that prepares a segment is queued or running.
    pub(in crate::journal) preparing: bool,
    /// Numbers of the reads that are running.
    reads: BTreeSet<u64>,
    /// Number of the next read.
    pub(in crate::journal) next_read: u64,
    /// True if a segment can be reclaimed as soon as earlier reads are done.
    pub(in crate::journal) awaits_reads: bool,
    /// Reason why the last attempt to prepare a segment failed.
    pub(in crate::journal) no_space: Option<Arc<str>>,
    /// Set while the disk is nearly full.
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
    /// Callbacks that wait for the journal to close.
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
            is_switching: false,
            sorting_bytes: 0,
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

    /// The replicas with a frame in the open segment.
    pub(in crate::journal) fn touched_replicas(&self) -> impl Iterator<Item = (ReplicaKey, &Replica)> {
        self.touched.iter().filter_map(|key| Some((*key, self.replicas.get(key)?.as_ref())))
    }

    /// Passes an event to the committer.
    pub(in crate::journal) fn step(&mut self, event: Event) {
        self.committer.step(event, &mut self.commands);
    }

    pub(in crate::journal) fn peer_commits(&self) -> Vec<(Incarnation, PeerCommit)> {
        let kept = self.replicas.iter().filter(|(_, replica)| !replica.retired);
        kept.filter_map(|(key, replica)| Some((peers::disk(key)?, PeerCommit::from_vote(replica.vote?)?))).collect()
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

    pub(in crate::journal) fn footprint(&self) -> Footprint {
        Footprint {
            staged_bytes: self.committer.staged_bytes(),
            tail_cache_bytes: self.cache.used(),
            tail_cache_staged_bytes: self.cached_staged_bytes() + self.abandoned_bytes,
            sorting_bytes: self.sorting_bytes,
            ..Footprint::default()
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
