//! Reads a log in large portions ahead of its answers, for background reads and for Kafka's consumers.
//!
//! The journal reads whole frames, which may be much larger than an answer. While one portion is sent, the disk reads
//! the next one. So a reader needs memory for two portions, and the number of such readers is limited. A reader that
//! gets no slot reads each answer directly from the log.
//!
//! A reader may stop for any time without saying so, as a consumer does that pauses a partition. So it keeps its slot
//! only until it is [idle](IDLE_AFTER) and another reader needs one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{MaybeDone, maybe_done};
use parking_lot::Mutex;
use quipu_node::LogReader;
use quipu_protocol::Offset;
use quipu_protocol::batch::PlacedBatch;
use quipu_protocol::environment::{BoxFuture, Clock};
use quipu_raft::Gauge;
use quipu_state::{ReadError, ReadResult};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Size of a portion in bytes, unless one entry is larger.
const FULL_PORTION_BYTES: u64 = 4 << 20;
/// Size of a portion for a background read on a busy node. Appends may have to wait while the disk reads a portion,
/// and while its entries are decoded. That takes about as long as an append.
const BUSY_PORTION_BYTES: u64 = 128 << 10;

/// Maximum number of readers of a node that read ahead.
const MAX_READERS: usize = 8;

/// Time without a read after which a reader loses its slot, if another reader needs one.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// The readers of a node that read ahead.
pub(crate) struct ReadAheadSlots {
    clock: Arc<dyn Clock>,
    free: Arc<Semaphore>,
    /// The source of the keys in `parked`.
    last_reader: AtomicU64,
    /// The portions of the readers that are between two reads. They are kept here so that others can free them.
    parked: Mutex<BTreeMap<u64, Parked>>,
}

/// The portions of a reader that is between two reads.
struct Parked {
    /// Monotonic time of the last read.
    since: Duration,
    portions: Portions,
}

impl ReadAheadSlots {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let free = Arc::new(Semaphore::new(MAX_READERS));
        Arc::new(Self { clock, free, last_reader: AtomicU64::new(0), parked: Mutex::default() })
    }

    pub(crate) fn footprint(&self, name: &'static str) -> Gauge {
        let value = (MAX_READERS - self.free.available_permits()) as u64;
        Gauge { name, value, bound: MAX_READERS as u64 }
    }

    /// Takes a slot, with no portions yet. If none is free, the idle readers lose theirs first.
    fn acquire(&self) -> Option<Portions> {
        if self.free.available_permits() == 0 {
            let now = self.clock.monotonic();
            self.parked.lock().retain(|_, parked| now < parked.since + IDLE_AFTER);
        }
        let slot = Arc::clone(&self.free).try_acquire_owned().ok()?;
        Some(Portions { _slot: slot, rest: None, next: None })
    }

    fn park(&self, reader: u64, portions: Portions) {
        let since = self.clock.monotonic();
        self.parked.lock().insert(reader, Parked { since, portions });
    }

    /// Returns the portions of `reader`; `None` if it had no slot, or has lost it.
    fn unpark(&self, reader: u64) -> Option<Portions> {
        let parked = self.parked.lock().remove(&reader)?;
        Some(parked.portions)
    }
}

/// One reader that reads ahead whenever it has a slot.
pub(super) struct ReadAhead {
    /// Selects the smaller [`BUSY_PORTION_BYTES`].
    pub(super) is_node_busy: bool,
    slots: Arc<ReadAheadSlots>,
    /// The key of this reader's parked portions.
    reader: u64,
}

impl ReadAhead {
    pub(super) fn new(slots: Arc<ReadAheadSlots>) -> Self {
        let reader = slots.last_reader.fetch_add(1, Ordering::Relaxed);
        Self { is_node_busy: false, slots, reader }
    }

    /// Reads like [`LogReader::read`], but from the buffered portion. `from` must be the `next` offset of the previous
    /// result.
    pub(super) async fn read(
        &self,
        log: &mut LogReader,
        from: Offset,
        max_bytes: u64,
    ) -> Result<ReadResult, ReadError> {
        let Some(mut portions) = self.slots.unpark(self.reader).or_else(|| self.slots.acquire()) else {
            return log.read(from, max_bytes).await;
        };
        let portion_bytes = if self.is_node_busy { BUSY_PORTION_BYTES } else { FULL_PORTION_BYTES };
        let mut answer = match portions.rest.take() {
            Some(rest) => rest,
            None => portions.next_portion(log, from, portion_bytes).await?,
        };
        let count = count_fitting(&answer.batches, max_bytes);
        if let Some(Ok(next)) = answer.batches.get(count).map(PlacedBatch::base_offset) {
            portions.rest = Some(ReadResult { batches: answer.batches.split_off(count), ..answer });
            answer.next = next;
        }
        if portions.rest.is_some() || portions.next.is_some() {
            self.slots.park(self.reader, portions);
        }
        Ok(answer)
    }

    /// Takes back the last result, so that the next read returns the same batches. A reader without a slot drops them,
    /// and reads them from the log again.
    pub(super) fn put_back(&self, mut read: ReadResult) {
        let Some(mut portions) = self.slots.unpark(self.reader) else { return };
        if let Some(rest) = portions.rest.take() {
            read.batches.extend(rest.batches);
            read.next = rest.next;
        }
        portions.rest = Some(read);
        self.slots.park(self.reader, portions);
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        drop(self.slots.unpark(self.reader));
    }
}

/// The batches after the last answer of one reader, and the slot that allows it to keep them.
struct Portions {
    _slot: OwnedSemaphorePermit,
    /// The rest of the present portion.
    rest: Option<ReadResult>,
    /// The running read of the next portion. It yields `None` if it fails.
    next: Option<MaybeDone<BoxFuture<'static, Option<ReadResult>>>>,
}

impl Portions {
    /// Returns the portion of about `bytes` that begins at `from`, and starts the read of the one after it.
    async fn next_portion(&mut self, log: &mut LogReader, from: Offset, bytes: u64) -> Result<ReadResult, ReadError> {
        let read_ahead = match self.next.take() {
            Some(MaybeDone::Future(read)) => read.await,
            Some(MaybeDone::Done(portion)) => portion,
            Some(MaybeDone::Gone) | None => None,
        };
        let portion = match read_ahead {
            Some(portion) => portion,
            // Nothing was read ahead, or that read has failed. Reading through `log` succeeds if the replica has merely
            // fallen asleep or woken up, and reports any other error.
            None => log.read(from, bytes).await?,
        };
        if portion.next < portion.range.end_for(log.isolation) {
            let view = log.view().clone();
            let next = portion.next;
            let isolation = log.isolation;
            let mut read = maybe_done(async move { view.read_as(isolation, next, bytes).await.ok() }.boxed());
            // The first poll submits it to the disk.
            (&mut read).now_or_never();
            self.next = Some(read);
        }
        Ok(portion)
    }
}

/// Returns the number of leading `batches` that fit into `max_bytes`. The first one always counts.
fn count_fitting(batches: &[PlacedBatch], max_bytes: u64) -> usize {
    let mut bytes = 0;
    for (count, batch) in batches.iter().enumerate() {
        bytes += batch.len() as u64;
        if bytes > max_bytes {
            return count.max(1);
        }
    }
    batches.len()
}
