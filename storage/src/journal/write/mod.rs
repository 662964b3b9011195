//! Executes the committer's commands.
//!
//! ```text
//!   any call, any completion ──► State (under the lock) ──► commands
//!                                                             │ one thread at a time,
//!                                                             ▼ lock released for I/O and callbacks
//!                       encode, submit write + sync │ call Dones │ seal │ stop
//! ```
//!
//! A [`Done`](super::Done) may call the journal again. Commands are being executed then,
//! so the call only queues its own and returns.

pub(super) mod background;
pub(super) mod committer;
pub(super) mod packing;
pub(super) mod plug;
pub(super) mod reserve_files;
pub(super) mod space;
pub(super) mod stall;
pub(super) mod state;
pub(super) mod tail_cache;
mod zero_ahead;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use quipu_protocol::point;

use super::Shared;
use super::error::JournalError;
use super::frame::CommitEncoder;
use super::index::{Indexed, SealedSegment};
use super::segment::{self, SegmentFile};
use crate::disk::{AlignedBuffer, Lane, Operation, Outcome};
use committer::{Command, Commit, Event};
use state::{JournalState, StagedFrame};

/// A commit buffer larger than this is not kept for the next commit.
const KEPT_BUFFER_BYTES: usize = 8 * 1024 * 1024;

impl Shared {
    /// Executes commands until there are none, unless another thread does.
    pub(super) fn drive(self: &Arc<Self>) {
        let mut state = self.lock();
        if state.driving {
            return;
        }
        state.driving = true;
        loop {
            if let Some(command) = state.commands.pop_front() {
                state = self.execute(command, state);
            } else if self.wants_spare(&state) {
                state.preparing = true;
                drop(state);
                self.submit_preparation();
                state = self.lock();
            } else {
                break;
            }
        }
        state.driving = false;
    }

    fn execute<'a>(
        self: &'a Arc<Self>,
        command: Command,
        mut state: MutexGuard<'a, JournalState>,
    ) -> MutexGuard<'a, JournalState> {
        match command {
            Command::Commit(commit) => {
                self.commit(commit, state);
            }
            Command::Complete { wants_mark } => {
                let dones = state.completed();
                // Stored before any callback reports that data is durable.
                self.last_commit.store(state.committer.last_synced(), Ordering::Release);
                drop(state);
                for done in dones {
                    self.run_callback(|| done(Ok(())));
                }
                if let Some(hook) = self.hooks.activity.get().filter(|_| wants_mark) {
                    self.run_callback(|| hook());
                }
            }
            Command::Seal { segment, end, sequence } => {
                let (replicas, entry_bytes) = state.seal(segment);
                let state_bytes = state.state_bytes.clone();
                let nonce = state.segments.get(&segment).map_or(0, |segment| segment.nonce);
                let indexed = Indexed { segment, nonce, end, sequence, entry_bytes };
                state.unindexed.push_back(SealedSegment { indexed, replicas, state_bytes });
                drop(state);
                // If the lane is full, the segment is indexed with the next one.
                self.submit_task(Self::index_segments, move |_, error| {
                    tracing::warn!(%error, segment, "cannot index a journal segment now; retrying with the next one");
                });
            }
            Command::Stop { reason } => {
                point!("journal-stopped");
                let dones = state.abandoned();
                drop(state);
                tracing::error!(%reason, "the journal has stopped");
                for done in dones {
                    self.run_callback(|| done(Err(JournalError::Stopped { reason: reason.clone() })));
                }
                if let Some(hook) = self.hooks.failed.get() {
                    self.run_callback(|| hook(&reason));
                }
            }
            Command::Closed => {
                drop(state);
                self.submit_task(Self::flush_and_close, |shared, _| shared.closed());
            }
        }
        self.lock()
    }

    /// Runs a callback. If it panics, the state of its owner is unknown: the journal
    /// stops, and all waiting writes fail.
    pub(super) fn run_callback(self: &Arc<Self>, callback: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(callback)).is_err() {
            self.failed("a callback panicked");
        }
    }

    /// Encodes a commit and submits its write and its sync.
    fn commit(self: &Arc<Self>, commit: Commit, mut state: MutexGuard<'_, JournalState>) {
        let items = state.take(&commit);
        let buffer = std::mem::take(&mut state.buffer);
        let file = state.writable.get(&commit.place.segment).cloned().expect("a segment that is written to is open");
        drop(state);
        let (mut buffer, places) = encode(buffer, &commit, &items, file.segment.nonce);
        assert!(commit.place.byte + buffer.len() as u64 <= file.segment.bytes, "a commit lies within its segment");
        assert!(commit.mark <= commit.place, "a commit overwrites nothing that is synced");
        let mut state = self.lock();
        state.placed(commit.place.segment, &items, &places);
        state.in_flight = items;
        state.counters.commits += 1;
        state.counters.fsyncs += 1;
        state.counters.written_bytes += buffer.len() as u64;
        let zeros = state.zero_ahead.after_commit(&file.segment, commit.place.byte, buffer.len() as u64);
        state.counters.prepared_bytes += zeros as u64;
        drop(state);
        if zeros > 0 {
            point!("zeroed-ahead");
            buffer.resize(buffer.len() + zeros);
        }
        point!("journal-commit");
        self.reads.on_commit_began();
        let write = self.clone();
        let sync = self.clone();
        let id = file.id();
        let segment = commit.place.segment;
        let operation = Operation::Write { file: id, offset: commit.place.byte, buffer };
        self.disk.submit(Lane::Commit, operation, Box::new(move |result| write.written(segment, result)));
        // Keeps the file open until its sync is done, even if the segment is sealed.
        let synced = Box::new(move |result| sync.synced(&file, result));
        self.disk.submit(Lane::Commit, Operation::Sync { file: id }, synced);
    }

    fn written(self: &Arc<Self>, segment: u64, result: io::Result<Outcome>) {
        match result {
            Ok(Outcome::Written(mut buffer)) => {
                point!("journal-written");
                if buffer.capacity() <= KEPT_BUFFER_BYTES {
                    buffer.clear();
                    self.lock().buffer = buffer;
                }
            }
            Ok(_) => {}
            Err(error) => self.failed(&format!("cannot write to {}: {error}", segment::path(segment))),
        }
    }

    fn synced(self: &Arc<Self>, file: &SegmentFile, result: io::Result<Outcome>) {
        match result {
            Ok(_) => {
                point!("journal-synced");
                self.on_commit_ended();
                self.lock().step(Event::Synced);
                self.drive();
            }
            Err(error) => self.failed(&format!("cannot sync {}: {error}", segment::path(file.segment.id))),
        }
    }

    fn failed(self: &Arc<Self>, reason: &str) {
        self.lock().step(Event::Failed { reason: reason.into() });
        self.drive();
    }
}

/// Encodes a commit. Returns its bytes, and the offset and length of each frame in the
/// segment.
fn encode(
    buffer: AlignedBuffer,
    commit: &Commit,
    items: &[StagedFrame],
    nonce: u64,
) -> (AlignedBuffer, Vec<(u64, u32)>) {
    let frames = u32::try_from(items.len()).expect("a commit's frames are bounded by its bytes");
    let mut encoder = CommitEncoder::new(buffer, nonce, commit.place.byte, commit.sequence, frames);
    let mut places = Vec::with_capacity(items.len());
    for item in items {
        places.push(encoder.push(item.key, &item.frame));
    }
    (encoder.finish(commit.mark), places)
}
