//! Memory for the answers to all readers of a node, from their read until they are sent.
//!
//! ```text
//!   reserve ─▶ read ─▶ shrink to the answer ─▶ the connection sends it ─▶ free
//!   (in the order of arrival)                       │ no progress for 1 s
//!                                                   ▼
//!                                                stalled
//! ```
//!
//! Memory is *short* while more than half of it is used. Answers are then kept small, and stalled readers together may
//! hold at most a quarter of the memory. If they hold more, the connections of the readers that have stalled longest
//! are closed, because HTTP/2 offers no other way to free an unsent answer. The SDK continues on a new connection.
//!
//! Invariant: The memory of an answer is reserved before its records are read, and stays reserved until the connection
//! has sent it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::AbortHandle;
use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_raft::Gauge;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Size of an answer while memory is short, unless one batch is larger. Progress is measured in such steps.
pub(crate) const SMALL_ANSWER_BYTES: usize = 64 << 10;
/// Time without progress after which a reader with unsent answers is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Interval between two searches for stalled readers, while memory is short.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The memory of all readers.
pub(crate) struct ReadBuffers {
    clock: Arc<dyn Clock>,
    limit: usize,
    /// One permit for each free byte.
    free: Arc<Semaphore>,
    /// The source of the keys in `readers`.
    last_reader: AtomicU64,
    readers: Mutex<BTreeMap<u64, Weak<SendQueue>>>,
    /// Wakes [`run`](Self::run) when memory becomes short.
    on_shortage: Notify,
}

/// Memory for one answer.
pub(crate) struct Buffer(OwnedSemaphorePermit);

/// The unsent answers of one reader.
pub(crate) struct SendQueue {
    buffers: Arc<ReadBuffers>,
    number: u64,
    /// Closes the reader's connection.
    connection: AbortHandle,
    /// Total size of the unsent answers.
    bytes: AtomicU64,
    /// Monotonic time at which the connection last accepted data, in ms.
    progress_ms: AtomicU64,
}

/// An encoded answer, which has its memory until the connection drops it.
pub(crate) struct Unsent {
    data: Vec<u8>,
    bytes: u64,
    queue: Arc<SendQueue>,
    _buffer: Buffer,
}

/// A reader whose connection accepts no data.
struct Stalled<'a> {
    /// Monotonic time of its last progress.
    since: Duration,
    /// Size of its unsent answers.
    bytes: u64,
    connection: &'a AbortHandle,
}

impl ReadBuffers {
    pub(crate) fn new(clock: Arc<dyn Clock>, limit_bytes: u64) -> Arc<Self> {
        let limit = usize::try_from(limit_bytes).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let free = Arc::new(Semaphore::new(limit));
        let last_reader = AtomicU64::new(0);
        Arc::new(Self { clock, limit, free, last_reader, readers: Mutex::default(), on_shortage: Notify::new() })
    }

    /// True while more than half of the memory is used, or a reader waits for it.
    pub(crate) fn is_short(&self) -> bool {
        self.free.available_permits() < self.limit / 2
    }

    /// Waits for memory for an answer of `bytes`.
    pub(crate) async fn reserve(&self, bytes: u64) -> Buffer {
        let permits = self.permits_for(bytes);
        if self.free.available_permits() < self.limit / 2 + permits as usize {
            self.on_shortage.notify_one();
        }
        Buffer(Arc::clone(&self.free).acquire_many_owned(permits).await.expect("the semaphore is never closed"))
    }

    /// Shrinks or grows a buffer to `bytes`. If not enough memory is free, releases the buffer and returns `None`.
    pub(crate) fn resize(&self, Buffer(mut held): Buffer, bytes: u64) -> Option<Buffer> {
        let permits = self.permits_for(bytes);
        if let Some(kept) = held.split(permits as usize) {
            return Some(Buffer(kept));
        }
        self.on_shortage.notify_one();
        let missing = permits - u32::try_from(held.num_permits()).ok()?;
        held.merge(Arc::clone(&self.free).try_acquire_many_owned(missing).ok()?);
        Some(Buffer(held))
    }

    /// Returns the permits for an answer: at most half of all, so that a batch of any size fits beside the stalled
    /// readers.
    fn permits_for(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.min(self.limit as u64 / 2)).unwrap_or(u32::MAX)
    }

    /// Adds a reader on `connection`.
    pub(crate) fn send_queue(self: &Arc<Self>, connection: AbortHandle) -> Arc<SendQueue> {
        let number = self.last_reader.fetch_add(1, Ordering::Relaxed);
        let buffers = Arc::clone(self);
        let queue = Arc::new(SendQueue { buffers, number, connection, bytes: 0.into(), progress_ms: 0.into() });
        self.readers.lock().insert(number, Arc::downgrade(&queue));
        queue
    }

    pub(crate) fn footprint(&self) -> Gauge {
        let value = (self.limit - self.free.available_permits()) as u64;
        Gauge { name: "read-buffer-bytes", value, bound: self.limit as u64 }
    }

    /// Closes the connections of stalled readers while memory is short. Never ends.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.clock.sleep(STALL_CHECK_INTERVAL).await;
            if self.is_short() {
                self.close_stalled();
            } else {
                self.on_shortage.notified().await;
            }
        }
    }

    /// Closes the connections of the readers that have stalled longest, until the stalled ones keep at most a quarter
    /// of the memory.
    fn close_stalled(&self) {
        let Some(stalled_since) = self.clock.monotonic().checked_sub(STALLED_AFTER) else { return };
        let readers: Vec<Arc<SendQueue>> = self.readers.lock().values().filter_map(Weak::upgrade).collect();
        let mut stalled = Vec::new();
        for queue in &readers {
            let since = Duration::from_millis(queue.progress_ms.load(Ordering::Relaxed));
            let bytes = queue.bytes.load(Ordering::Relaxed);
            if bytes > 0 && since <= stalled_since && !queue.connection.is_aborted() {
                stalled.push(Stalled { since, bytes, connection: &queue.connection });
            }
        }
        stalled.sort_by_key(|reader| (reader.since, reader.bytes));

        let mut kept_bytes: u64 = stalled.iter().map(|reader| reader.bytes).sum();
        let mut closed = 0;
        for reader in stalled {
            if kept_bytes <= self.limit as u64 / 4 {
                break;
            }
            reader.connection.abort();
            kept_bytes -= reader.bytes;
            closed += 1;
        }
        if closed > 0 {
            let bound = "server.read_buffer_bytes";
            let limit = self.limit;
            tracing::warn!(readers = closed, bound, limit, "closing the connections of readers that receive nothing");
        }
    }
}

impl SendQueue {
    /// Adds an encoded answer. `buffer` is free once all parts of the result are dropped.
    pub(crate) fn add(self: &Arc<Self>, data: Vec<u8>, buffer: Buffer) -> Bytes {
        let mut unsent = self.track(data.len() as u64, buffer);
        unsent.data = data;
        Bytes::from_owner(unsent)
    }

    /// Counts `bytes` as unsent until the result is dropped. Unlike with [`add`](Self::add), the caller keeps the
    /// answer's data.
    pub(crate) fn track(self: &Arc<Self>, bytes: u64, buffer: Buffer) -> Unsent {
        self.on_progress();
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Unsent { data: Vec::new(), bytes, queue: Arc::clone(self), _buffer: buffer }
    }

    /// Removes and returns the part of `answer` to pass to the connection next.
    ///
    /// The connection asks for a part only after it has sent earlier data, so each call counts as progress. While
    /// memory is short, the parts are small, so that even a slow reader shows progress and is not taken for a stalled
    /// one.
    pub(crate) fn next_part(&self, answer: &mut Bytes) -> Bytes {
        self.on_progress();
        if self.buffers.is_short() && answer.len() > SMALL_ANSWER_BYTES {
            answer.split_to(SMALL_ANSWER_BYTES)
        } else {
            std::mem::take(answer)
        }
    }

    /// Records that the connection has accepted data.
    pub(crate) fn on_progress(&self) {
        let now = u64::try_from(self.buffers.clock.monotonic().as_millis()).unwrap_or(u64::MAX);
        self.progress_ms.store(now, Ordering::Relaxed);
    }
}

impl Drop for SendQueue {
    fn drop(&mut self) {
        self.buffers.readers.lock().remove(&self.number);
    }
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.queue.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// An answer, and the memory that it occupies until it is sent.
pub struct Buffered<M> {
    pub(crate) message: M,
    pub(crate) buffer: Buffer,
}

impl<M> std::ops::Deref for Buffered<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.message
    }
}
