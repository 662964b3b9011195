//! A partition of a topic, as Kafka's requests use it.
//!
//! An append wakes the partition's log if it sleeps. Reads normally do not, but they do if the sleeping replicas do not
//! confirm the range, or if the local one cannot be read in its sleep.

mod append;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quipu_node::{LogReader, ReadFrom, WaitEnd};
use quipu_protocol::access::Action;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{LogId, LogName, Offset, OffsetRange, ProducerId, Timestamp, v1};
use quipu_state::{Ancestry, Awaited, Isolation, LeaderEpoch, LogRange, ProducerState, ReadResult};

use super::log::{in_memory, open_local};
use super::permit::Permit;
use super::read_ahead::ReadAhead;
use super::{error_mapping, read, unless_disk_hangs};
use crate::security::Need;

pub(crate) use append::Position;

/// Time after which the next read of a partition is announced again. The journal follows the reader meanwhile.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(2);

/// A partition whose offsets the caller may see. Appends and reads check their own permissions.
pub(crate) struct Partition {
    permit: Permit,
    id: LogId,
    /// A producer that the log does not know may continue at any sequence number, but only if its id is below this one.
    resumes_below: ProducerId,
    isolation: Isolation,
    read_from: ReadFrom,
    /// The lock that the partitions of one request share.
    turn: Arc<tokio::sync::Mutex<()>>,
    last_read: Mutex<Option<Box<LastRead>>>,
    announcement: Mutex<Option<Announcement>>,
}

/// The last announcement of a read.
#[derive(Clone, Copy)]
struct Announcement {
    /// Its monotonic time.
    at: Duration,
    /// True if the journal may read the partition's entries along with those of others.
    is_accepted: bool,
}

/// The size limit of a read, in bytes.
#[derive(Clone, Copy)]
pub(crate) enum ReadLimit {
    /// The read returns at least one batch if there is one, even if that exceeds the limit.
    Soft(u64),
    /// The read returns no batch if its batches exceed the limit.
    Hard(u64),
}

/// The result of [`Partition::read`].
pub(crate) enum PartitionRead {
    Batches(ReadResult),
    /// The batches exceed a [hard](ReadLimit::Hard) limit.
    TooLarge,
}

/// The state that a read leaves for the next one.
struct LastRead {
    /// Offset at which the consumer is expected to continue.
    next: Offset,
    /// The batches from `next` on.
    ahead: ReadAhead,
}

impl Partition {
    pub(super) fn new(permit: Permit, id: LogId, resumes_below: ProducerId, turn: Arc<tokio::sync::Mutex<()>>) -> Self {
        Self {
            permit,
            id,
            resumes_below,
            turn,
            isolation: Isolation::Committed,
            read_from: ReadFrom::Leader,
            last_read: Mutex::default(),
            announcement: Mutex::default(),
        }
    }

    /// Sets the records that reads return. Default: committed ones.
    pub(crate) fn with_isolation(self, isolation: Isolation) -> Self {
        Self { isolation, ..self }
    }

    /// Sets the replicas that may serve a fetch. Default: the leader.
    pub(crate) fn with_read_from(self, read_from: ReadFrom) -> Self {
        Self { read_from, ..self }
    }

    /// The permit with which the partition was opened.
    pub(super) fn permit(&self) -> &Permit {
        &self.permit
    }

    pub(crate) fn id(&self) -> LogId {
        self.id
    }

    pub(crate) fn name(&self) -> &LogName {
        self.permit.log_name()
    }

    /// Waits until no other partition of this request is decompressing or searching, and then lets other tasks run
    /// once. One request must not occupy a thread for long: a megabyte of batches can expand to gigabytes.
    async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let turn = self.turn.lock().await;
        tokio::task::yield_now().await;
        turn
    }

    /// Returns the log's range, confirmed to include everything that was acknowledged before the call.
    ///
    /// A fetch session does not poll this future between two requests. That is safe, because the future then blocks
    /// nobody else.
    pub(crate) fn confirmed_range(&self) -> BoxFuture<'static, Result<LogRange, v1::Error>> {
        let shared = Arc::clone(self.permit.shared());
        let id = self.id;
        async move { shared.node.confirmed_range(id).await.ok_or_else(|| error_mapping::not_leader(None, Vec::new())) }
            .boxed()
    }

    /// Confirms the range for a fetch at `offset`, which a follower may also do. Returns `None` if the consumer has to
    /// ask another node. Like the future of [`confirmed_range`](Self::confirmed_range), this one may be left unpolled.
    pub(crate) fn range_for_fetch(&self, offset: Offset) -> BoxFuture<'static, Option<LogRange>> {
        let shared = Arc::clone(self.permit.shared());
        let id = self.id;
        let read_from = self.read_from;
        async move {
            match shared.node.confirmed_range(id).await {
                None if read_from == ReadFrom::CurrentReplica => Box::pin(shared.node.follower_range(id, offset)).await,
                confirmed => confirmed,
            }
        }
        .boxed()
    }

    /// Range of the local replica, unless the consumer has to ask another node.
    pub(crate) async fn served_range(&self) -> Option<LogRange> {
        self.permit.node().served_range(self.id, self.read_from).await
    }

    /// Waits until the record at `offset` can be read, the range is no longer `known`, or it has to be confirmed again.
    /// Like the future of [`confirmed_range`](Self::confirmed_range), this one may be left unpolled. The module
    /// `replicas::ranges` in `quipu-node` does the waiting.
    pub(crate) fn wait_for_change(&self, offset: Offset, known: LogRange) -> BoxFuture<'static, WaitEnd> {
        let shared = Arc::clone(self.permit.shared());
        let id = self.id;
        let awaited = Awaited { offset, isolation: self.isolation, known_range: Some(known) };
        let read_from = self.read_from;
        async move { shared.node.wait_for_change(id, awaited, read_from).await }.boxed()
    }

    /// Size of the batches from `offset` on; `None` if it is unknown.
    pub(crate) async fn bytes_from(&self, offset: Offset) -> Option<u64> {
        let replica = self.open().await.ok()?;
        let view = replica.view();
        let end = view.log_range().end_for(self.isolation);
        view.bytes_of(OffsetRange::new(offset, end.max(offset))).ok()
    }

    /// Announces a read from `offset` on, unless that was done recently. The reads of other partitions then fetch the
    /// scattered entries of this one along with their own.
    pub(crate) async fn announce_read(&self, offset: Offset) {
        let at = self.permit.shared().environment.clock.monotonic();
        if self.announcement.lock().is_some_and(|last| at < last.at + ANNOUNCEMENT_INTERVAL) {
            return;
        }
        // A request that gives up on this partition does not make the next one wait for it again.
        *self.announcement.lock() = Some(Announcement { at, is_accepted: false });
        // Loading the state of a sleeping log takes time, and a request may name thousands of them.
        tokio::task::yield_now().await;
        // The read itself reports a log that cannot be opened.
        let is_accepted = self.open().await.is_ok_and(|reader| reader.view().announce_read(self.isolation, offset));
        *self.announcement.lock() = Some(Announcement { at, is_accepted });
    }

    /// Returns true while the journal reads ahead for this partition, together with others.
    fn shares_reads(&self) -> bool {
        let is_announced = self.announcement.lock().is_some_and(|last| last.is_accepted);
        is_announced && self.permit.node().journal().has_scattered_reads()
    }

    /// Reads the batches from `offset` on.
    ///
    /// A consumer sends its next fetch only after it has received the previous response. To keep the disk busy
    /// meanwhile, the log is read ahead for a consumer that continues where its last read ended. A partition that
    /// shares its reads with others is not read ahead here, because it would leave them behind.
    pub(crate) async fn read(&self, offset: Offset, limit: ReadLimit) -> Result<PartitionRead, v1::Error> {
        let (ReadLimit::Soft(max_bytes) | ReadLimit::Hard(max_bytes)) = limit;
        let shared = self.permit.shared();
        let last_read = self.last_read.lock().take();
        let ahead = last_read.filter(|last| last.next == offset && !self.shares_reads()).map(|last| last.ahead);
        let read = unless_disk_hangs(shared, async {
            self.permit.for_need(Need::Log(&[Action::Read], self.name().clone())).await?;
            let mut reader = self.open().await?;
            reader.isolation = self.isolation;
            let read = match &ahead {
                Some(ahead) => ahead.read(&mut reader, offset, max_bytes).await,
                None => reader.read(offset, max_bytes).await,
            };
            read.map_err(|error| read::refusal(shared, self.name(), &reader, offset, error))
        });
        let read = match Box::pin(read).await {
            Ok(read) => read,
            Err(error) => {
                shared.metrics.read_errors.add(&error);
                return Err(error);
            }
        };
        let ahead = ahead.unwrap_or_else(|| ReadAhead::new(Arc::clone(&shared.fetch_ahead)));
        let bytes = read.batches.iter().map(|batch| batch.len() as u64).sum();
        if matches!(limit, ReadLimit::Hard(_)) && bytes > max_bytes {
            ahead.put_back(read);
            *self.last_read.lock() = Some(Box::new(LastRead { next: offset, ahead }));
            return Ok(PartitionRead::TooLarge);
        }
        shared.metrics.read_batches.add(read.batches.len() as u64);
        shared.metrics.read_bytes.add(bytes);
        *self.last_read.lock() = Some(Box::new(LastRead { next: read.next, ahead }));
        Ok(PartitionRead::Batches(read))
    }

    /// Returns the first record of the local replica at or after a time.
    pub(crate) async fn seek(&self, at: Timestamp) -> Result<Option<(Offset, Timestamp)>, v1::Error> {
        let _turn = self.turn().await;
        let shared = self.permit.shared();
        let mut replica = self.open().await?;
        let max_decompressed_bytes = in_memory(shared.settings.max_decompressed_bytes);
        let sought = Box::pin(replica.seek(at, max_decompressed_bytes)).await;
        sought
            .map(|sought| sought.record)
            .map_err(|error| read::refusal(shared, self.name(), &replica, Offset::ZERO, error))
    }

    /// Returns true if the partition's topic moves old records to the object store.
    pub(crate) fn is_tiered(&self) -> bool {
        self.permit.node().topic_of(self.id).is_some_and(|(topic, _)| topic.config.is_tiered())
    }

    /// Returns the offset before which the records are only in the object store.
    pub(crate) async fn tiered_end(&self) -> Result<Offset, v1::Error> {
        Ok(self.open().await?.view().tiered_end())
    }

    /// Returns the present leader epoch. Fails if the log was deleted after the partition was opened.
    pub(crate) fn leader_epoch(&self) -> Result<LeaderEpoch, v1::Error> {
        self.permit.node().leader_epoch(self.id).ok_or_else(|| v1::Error::unknown_log(self.name().as_str()))
    }

    /// Returns the end of the records that the log shares with the history of `epoch`; `None` for the present one.
    pub(crate) async fn shared_end(&self, epoch: LeaderEpoch) -> Result<Option<Offset>, v1::Error> {
        let ancestry = self.permit.node().ancestry(self.id, epoch);
        match ancestry.ok_or_else(|| v1::Error::unknown_log(self.name().as_str()))? {
            Ancestry::Present => Ok(None),
            Ancestry::Recovered { shared_end } => Ok(Some(shared_end)),
            Ancestry::EarlierLog { survived_end } => {
                // The first call fails while a restore runs. The confirmation then ensures that its end is applied here.
                self.open().await?;
                self.confirmed_range().await?;
                let restored_end = self.open().await?.view().restored_end();
                Ok(Some(survived_end.map_or(restored_end, |survived_end| restored_end.min(survived_end))))
            }
        }
    }

    /// Returns the transaction that `producer` has open here, as of a time after the call. Only the leader knows that.
    pub(crate) async fn transaction_of(&self, producer: i64) -> Result<Option<v1::TransactionKey>, v1::Error> {
        self.confirmed_range().await?;
        let open = self.open().await?.view().open_transactions();
        Ok(open.into_iter().find(|key| key.producer_id() == producer))
    }

    pub(crate) async fn producers(&self) -> Result<Vec<ProducerState>, v1::Error> {
        Ok(self.open().await?.view().producer_states())
    }

    async fn open(&self) -> Result<LogReader, v1::Error> {
        Box::pin(open_local(&self.permit, self.id.get())).await
    }
}
