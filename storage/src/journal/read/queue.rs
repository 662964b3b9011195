//! Reads that wait for the disk.
//!
//! ```text
//!   internal: voters, apply, repair ─────────────────────────┐
//!   background: copies to new replicas ──┐                   ├─► at most DISK_READS at once ──► Lane::Read
//!   clients: bounded, then refused ──────┴─ yield to commits ┘
//! ```
//!
//! The read lane refuses operations beyond its bound. This queue keeps the lane nearly
//! empty, so that no read fails because many wait. Internal reads go first and are never
//! refused. The other two classes are the *reads of history*: they start in the order of their
//! arrival, and [pause](super::yielding) while they delay commits. Internal reads and reads of
//! history each have a slot that the others cannot take: neither starves.
//!
//! # Invariants
//! - `submitted <= DISK_READS`, which is less than the lane's own bound.
//! - The callback of a read is called exactly once, or dropped by
//!   [`Journal::cancel_read`](crate::journal::Journal::cancel_read) before the read begins.
//! - A waiting read holds no reference to the journal.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_protocol::environment::Clock;
use quipu_protocol::point;

use super::yielding::CommitDelays;
use crate::disk::{Lane, Operation, Outcome, READS_AT_ONCE};
use crate::journal::Shared;
use crate::journal::config::MAX_FRAME_BYTES;
use crate::journal::error::ReadError;

/// Reads that are submitted to the disk at a time. Each of them runs at once, so that a read with a slot waits for no
/// other one.
const DISK_READS: usize = READS_AT_ONCE;

/// Of [`DISK_READS`], those that the internal reads may take, and those that the reads of history may take.
const DISK_READS_OF_CLASS: usize = DISK_READS - 1;

/// Reads of clients that may wait for the disk; a further one is refused.
pub const MAX_WAITING_CLIENT_READS: usize = 8192;

const _: () = assert!(DISK_READS < Lane::Read.queue_bound(), "the read lane refuses nothing");

/// The order in which reads get to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) enum ReadClass {
    /// Reads that the node itself needs. They go first.
    Internal,
    /// Reads of the node itself that no commit depends on.
    Background,
    /// Reads that clients wait for.
    Client,
}

/// Identifies a read that may still wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadTicket {
    class: ReadClass,
    number: u64,
}

/// Number of reads that wait for the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitingReads {
    /// Reads of the node itself.
    pub internal: u64,
    /// Reads of clients; at most [`MAX_WAITING_CLIENT_READS`].
    pub client: u64,
}

/// Submits one read to the disk.
type Start = Box<dyn FnOnce(&Arc<Shared>) + Send>;

/// The reads of a journal that wait for the disk, or are submitted to it.
#[derive(Default)]
pub(in crate::journal) struct ReadQueue(Mutex<Reads>);

#[derive(Default)]
struct Reads {
    internal: Class,
    background: Class,
    client: Class,
    /// `None` while reads do not yield to commits.
    yielding: Option<Yielding>,
    /// Number of the next read.
    next: u64,
    /// True while a thread is submitting reads.
    starting: bool,
}

#[derive(Default)]
struct Class {
    /// Waiting reads by number, which is the order in which they arrived.
    waiting: BTreeMap<u64, Start>,
    submitted: usize,
}

struct Yielding {
    clock: Arc<dyn Clock>,
    delays: CommitDelays,
}

impl Reads {
    fn class(&mut self, class: ReadClass) -> &mut Class {
        match class {
            ReadClass::Internal => &mut self.internal,
            ReadClass::Background => &mut self.background,
            ReadClass::Client => &mut self.client,
        }
    }

    /// The next read that has a slot; takes that slot.
    fn next(&mut self) -> Option<Start> {
        let class = self.next_class()?;
        let (_, start) = self.class(class).waiting.pop_first()?;
        self.class(class).submitted += 1;
        if class != ReadClass::Internal
            && let Some(yielding) = &mut self.yielding
        {
            yielding.delays.on_read_began();
        }
        Some(start)
    }

    fn next_class(&self) -> Option<ReadClass> {
        if self.internal.submitted + self.submitted_of_history() >= DISK_READS {
            return None;
        }
        if self.internal.submitted < DISK_READS_OF_CLASS && !self.internal.waiting.is_empty() {
            return Some(ReadClass::Internal);
        }
        let class = self.oldest_of_history()?;
        let slots = if self.is_contended() { 1 } else { DISK_READS_OF_CLASS };
        (self.submitted_of_history() < slots && self.pause().is_none()).then_some(class)
    }

    /// Frees the slot of a read that has ended.
    fn end(&mut self, class: ReadClass) {
        self.class(class).submitted -= 1;
        if class != ReadClass::Internal
            && let Some(Yielding { clock, delays }) = &mut self.yielding
        {
            delays.on_read_ended(clock.monotonic());
        }
    }

    fn submitted_of_history(&self) -> usize {
        self.background.submitted + self.client.submitted
    }

    /// Class of the read of history that has waited longest.
    fn oldest_of_history(&self) -> Option<ReadClass> {
        match (self.background.waiting.keys().next(), self.client.waiting.keys().next()) {
            (None, None) => None,
            (Some(background), Some(client)) if client < background => Some(ReadClass::Client),
            (Some(_), _) => Some(ReadClass::Background),
            (None, Some(_)) => Some(ReadClass::Client),
        }
    }

    /// Time for which the waiting reads of history have to pause; `None` if there are none, or they may start.
    fn pause(&self) -> Option<Duration> {
        self.oldest_of_history()?;
        let Yielding { clock, delays } = self.yielding.as_ref()?;
        delays.pause(clock.monotonic())
    }

    fn is_contended(&self) -> bool {
        self.yielding.as_ref().is_some_and(|yielding| yielding.delays.is_contended(yielding.clock.monotonic()))
    }
}

impl ReadQueue {
    /// Locks the queue. No code that may panic runs under this lock.
    fn lock(&self) -> MutexGuard<'_, Reads> {
        self.0.lock()
    }

    pub(in crate::journal) fn waiting(&self) -> WaitingReads {
        let reads = self.lock();
        let internal = reads.internal.waiting.len() + reads.background.waiting.len();
        WaitingReads { internal: internal as u64, client: reads.client.waiting.len() as u64 }
    }

    /// Returns the size limit of a read that starts now, and has asked for `max_bytes`. A commit may have to wait for
    /// a whole read, so reads of history are small on a contended disk. Less than a frame would save nothing.
    pub(super) fn limit_bytes(&self, class: ReadClass, max_bytes: u64) -> u64 {
        let is_limited = class != ReadClass::Internal && self.lock().is_contended();
        if is_limited { max_bytes.min(MAX_FRAME_BYTES) } else { max_bytes }
    }

    /// Records that a commit is submitted to the disk.
    pub(in crate::journal) fn on_commit_began(&self) {
        let mut reads = self.lock();
        let is_disturbed = reads.submitted_of_history() > 0;
        if let Some(Yielding { clock, delays }) = &mut reads.yielding {
            delays.on_commit_began(clock.monotonic(), is_disturbed);
        }
    }

    /// Drops a read that has not begun.
    pub(in crate::journal) fn cancel(&self, ticket: ReadTicket) {
        let cancelled = self.lock().class(ticket.class).waiting.remove(&ticket.number);
        // Dropped without the lock, since dropping a callback may run any code.
        drop(cancelled);
    }
}

impl Shared {
    /// Lets reads of history yield to commits, which `clock` times. `None` ends that.
    pub(in crate::journal) fn set_yielding(self: &Arc<Self>, clock: Option<Arc<dyn Clock>>) {
        self.reads.lock().yielding = clock.map(|clock| Yielding { clock, delays: CommitDelays::default() });
        self.start_reads();
    }

    /// See [`Journal::resume_reads`](crate::journal::Journal::resume_reads).
    pub(in crate::journal) fn resume_reads(self: &Arc<Self>) -> Option<Duration> {
        self.start_reads();
        self.reads.lock().pause()
    }

    /// Records that the commit in flight is durable, and starts the reads that have waited only for that.
    pub(in crate::journal) fn on_commit_ended(self: &Arc<Self>) {
        let mut reads = self.reads.lock();
        let Some(Yielding { clock, delays }) = &mut reads.yielding else { return };
        let begins_pause = delays.on_commit_ended(clock.monotonic());
        let has_waiting = reads.oldest_of_history().is_some();
        drop(reads);
        if begins_pause {
            point!("reads-paused");
            self.lock().counters.read_pauses += 1;
        }
        if has_waiting {
            self.start_reads();
        }
    }

    /// Runs `work` on the disk's read lane when its turn comes, and calls `done` with the
    /// result. Until then no segment is reclaimed that it may use. If too many client
    /// reads wait, a further one is refused at once, without a ticket.
    pub(in crate::journal) fn queue_read<T, E>(
        self: &Arc<Self>,
        class: ReadClass,
        work: impl FnOnce(&Arc<Self>) -> Result<T, E> + Send + 'static,
        done: impl FnOnce(&Arc<Self>, Result<T, E>) + Send + 'static,
    ) -> Option<ReadTicket>
    where
        T: Send + 'static,
        E: From<ReadError> + Send + 'static,
    {
        let mut reads = self.reads.lock();
        if class == ReadClass::Client && reads.client.waiting.len() >= MAX_WAITING_CLIENT_READS {
            drop(reads);
            let limit = MAX_WAITING_CLIENT_READS as u64;
            done(self, Err(ReadError::Overloaded { bound: "waiting_client_reads", limit }.into()));
            return None;
        }
        let start: Start = Box::new(move |shared: &Arc<Self>| shared.submit_read(class, work, done));
        let number = reads.next;
        reads.next += 1;
        reads.class(class).waiting.insert(number, start);
        drop(reads);
        self.start_reads();
        Some(ReadTicket { class, number })
    }

    /// Submits reads while there are free slots, unless another call does. A closed lane
    /// calls back before `submit` returns; that callback leaves the next read to this
    /// loop, so that nothing recurses.
    fn start_reads(self: &Arc<Self>) {
        if std::mem::replace(&mut self.reads.lock().starting, true) {
            return;
        }
        let _starting = Starting(&self.reads);
        loop {
            let mut reads = self.reads.lock();
            let Some(start) = reads.next() else {
                // The flag is cleared under the same lock as the check that no read is due, so that no new read is
                // overlooked.
                reads.starting = false;
                // The end of a running read leads here again. Without one, only the node can start the next read.
                let needs_timer = reads.oldest_of_history().is_some() && reads.submitted_of_history() == 0;
                drop(reads);
                if needs_timer && let Some(hook) = self.hooks.read_pause.get() {
                    hook();
                }
                return;
            };
            drop(reads);
            start(self);
        }
    }

    fn submit_read<T, E>(
        self: &Arc<Self>,
        class: ReadClass,
        work: impl FnOnce(&Arc<Self>) -> Result<T, E> + Send + 'static,
        done: impl FnOnce(&Arc<Self>, Result<T, E>) + Send + 'static,
    ) where
        T: Send + 'static,
        E: From<ReadError> + Send + 'static,
    {
        let read = self.lock().read_began();
        let reader = self.clone();
        let ended = self.clone();
        // Passes the result from the task to the completion, which runs even if the task
        // did not.
        let (send, receive) = sync_channel(1);
        let task = Operation::Task(Box::new(move || {
            let _ = send.send(work(&reader));
        }));
        let completion = Box::new(move |ran: io::Result<Outcome>| {
            ended.read_ended(read);
            ended.reads.lock().end(class);
            ended.start_reads();
            let given_up = || ReadError::Disk(Arc::new(io::Error::other("the read was aborted")));
            let result = match ran {
                Err(error) => Err(ReadError::Disk(Arc::new(error)).into()),
                Ok(_) => receive.recv().unwrap_or_else(|_| Err(given_up().into())),
            };
            done(&ended, result);
        });
        self.disk.submit(Lane::Read, task, completion);
    }
}

/// Clears `starting` if a callback panics.
struct Starting<'a>(&'a ReadQueue);

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.lock().starting = false;
        }
    }
}
