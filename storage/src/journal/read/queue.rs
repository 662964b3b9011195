//! Reads that wait for the disk.
//!
//! ```text
//!   internal: replication, apply, repair, scrub ──┐
//!                                                 ├─► at most DISK_READS at once ──► Lane::Read
//!   clients: bounded, then refused ───────────────┘
//! ```
//!
//! The read lane refuses operations beyond its bound. This queue keeps the lane nearly
//! empty, so that no read fails because many wait. Internal reads go first and are never
//! refused. Each class has a slot that the other one cannot take: neither starves.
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

use parking_lot::{Mutex, MutexGuard};

use crate::disk::{Lane, Operation, Outcome};
use crate::journal::Shared;
use crate::journal::error::ReadError;

/// Reads that are submitted to the disk at a time: enough to keep the lane's
/// threads busy, and few for a replica to wait behind.
const DISK_READS: usize = 4;

/// Of [`DISK_READS`], those that one class may take.
const DISK_READS_OF_CLASS: usize = DISK_READS - 1;

/// Reads of clients that may wait for the disk; a further one is refused.
pub const MAX_WAITING_CLIENT_READS: usize = 8192;

const _: () = assert!(DISK_READS < Lane::Read.queue_bound(), "the read lane refuses nothing");

/// The order in which reads get to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) enum ReadClass {
    /// Reads that the node itself needs. They go first.
    Internal,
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
    client: Class,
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

impl Reads {
    fn class(&mut self, class: ReadClass) -> &mut Class {
        match class {
            ReadClass::Internal => &mut self.internal,
            ReadClass::Client => &mut self.client,
        }
    }

    /// The next read that has a slot; takes that slot.
    fn next(&mut self) -> Option<Start> {
        if self.internal.submitted + self.client.submitted >= DISK_READS {
            return None;
        }
        let classes = [&mut self.internal, &mut self.client].into_iter();
        let class =
            classes.filter(|class| class.submitted < DISK_READS_OF_CLASS).find(|class| !class.waiting.is_empty())?;
        let (_, start) = class.waiting.pop_first()?;
        class.submitted += 1;
        Some(start)
    }
}

impl ReadQueue {
    /// Locks the queue. No code that may panic runs under this lock.
    fn lock(&self) -> MutexGuard<'_, Reads> {
        self.0.lock()
    }

    pub(in crate::journal) fn waiting(&self) -> WaitingReads {
        let reads = self.lock();
        WaitingReads { internal: reads.internal.waiting.len() as u64, client: reads.client.waiting.len() as u64 }
    }

    /// Drops a read that has not begun.
    pub(in crate::journal) fn cancel(&self, ticket: ReadTicket) {
        let cancelled = self.lock().class(ticket.class).waiting.remove(&ticket.number);
        // Dropped without the lock, since dropping a callback may run any code.
        drop(cancelled);
    }
}

impl Shared {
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
            ended.reads.lock().class(class).submitted -= 1;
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
