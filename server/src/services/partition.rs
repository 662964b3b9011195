//! A partition of a topic. Only an append wakes its log.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quipu_node::LogReader;
use quipu_protocol::access::Action;
use quipu_protocol::batch::{BatchError, BatchHeader, BatchKind, BatchLimits, Compression, KafkaBatch};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogId, LogName, Offset, OffsetRange, ProducerId, Timestamp, UserName, v1};
use quipu_state::{
    AppendConditions, Appended, Awaited, ForgottenBatch, Isolation, LogRange, LogReplica, Newcomers, ProducerState,
    ReadResult,
};

use super::log::{Log, PendingAppend, in_memory, open_local};
use super::permit::Permit;
use super::read_ahead::ReadAhead;
use super::resumptions::{Stamping, first_timestamp_of};
use super::reused_sequences::Sent;
use super::{Shared, error_mapping, read, unless_disk_hangs};
use crate::security::Need;

/// Longest wait of an append for the election after a wake-up. A refusal would let later batches overtake it.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// Time after which an unanswered append checks that its node still leads.
const LEADER_CHECK_AFTER: Duration = Duration::from_secs(1);

/// Further time for which a batch without a producer id waits for a late majority. Its retry would be stored twice.
const PATIENCE_WITHOUT_IDEMPOTENCE: Duration = Duration::from_secs(5);

/// Time without a majority after which a leader refuses batches. After a mere timeout, librdkafka would send them to
/// the same node again.
const CUT_OFF_AFTER: Duration = Duration::from_secs(2);

/// Size of decompressed records that a thread of the runtime checks itself: a few milliseconds of work.
const INLINE_BYTES: usize = 4 << 20;

/// Reason to refuse a batch for good. After UNKNOWN_PRODUCER_ID, a client would send it again under a new epoch.
const MAY_BE_A_RETRY: &str = "it may be stored already: the partition has so many producers that it forgets those that \
                              are idle for 5 minutes, and its timestamps are like theirs. Continue with a new producer";

/// A partition whose offsets the caller may see. Appends and reads check their own permissions.
pub(crate) struct Partition {
    permit: Permit,
    id: LogId,
    /// Only producers with a lower id may resume at any sequence.
    resumes_below: ProducerId,
    isolation: Isolation,
    /// The lock that the partitions of one request share.
    turn: Arc<tokio::sync::Mutex<()>>,
    last_read: Mutex<Option<Box<LastRead>>>,
}

/// The state that a read leaves for the next one.
struct LastRead {
    /// Offset at which the consumer is expected to continue.
    next: Offset,
    /// The batches from `next` on.
    ahead: ReadAhead,
}

/// Position of a batch among those of its producer that are not known to be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// A forgotten producer may resume with it.
    Oldest,
    /// It is the oldest one, and the connection has received it before.
    Repeated,
    /// An earlier batch of its producer is not known to be stored.
    Later,
}

/// The reasons why a log cannot judge a batch by its table of producers.
#[derive(Clone, Copy)]
struct Doubts {
    /// True if the log does not know the producer, and would let it resume at the sequence of this batch.
    resumes: bool,
    /// True if the batch may be stored although the log has forgotten its producer.
    may_be_forgotten: bool,
}

/// A batch that a replica has accepted.
struct Proposed {
    /// Start of the log.
    start: Offset,
    replica: LogReplica,
    outcome: PendingAppend,
}

impl Partition {
    pub(super) fn new(permit: Permit, id: LogId, resumes_below: ProducerId, turn: Arc<tokio::sync::Mutex<()>>) -> Self {
        Self { permit, id, resumes_below, turn, isolation: Isolation::Committed, last_read: Mutex::default() }
    }

    /// Sets the records that reads return. Default: committed ones.
    pub(crate) fn with_isolation(self, isolation: Isolation) -> Self {
        Self { isolation, ..self }
    }

    pub(crate) fn id(&self) -> LogId {
        self.id
    }

    pub(crate) fn name(&self) -> &LogName {
        self.permit.log(0).name
    }

    /// Proposes a batch after all that were proposed before. Returns the log's start, and the outcome, which is
    /// known or given up by the monotonic time `deadline`.
    pub(crate) async fn append(
        &self,
        batch: Bytes,
        position: Position,
        transaction: Option<v1::TransactionKey>,
        deadline: Duration,
    ) -> Result<(Offset, PendingAppend), v1::Error> {
        let shared = Arc::clone(self.permit.shared());
        let bytes = batch.len();
        let began = shared.environment.clock.monotonic();
        let is_idempotent = BatchHeader::parse(&batch).is_ok_and(|header| header.producer.is_some());
        let proposed = self.propose(batch, position, transaction, deadline).await;
        if let Err(error) = &proposed {
            shared.metrics.append_errors.add(error);
        }
        let Proposed { start, replica, outcome } = proposed?;

        let busy = shared.active_requests.token();
        let outcome = async move {
            let is_hopeless = wait_until_hopeless(&shared, &replica, is_idempotent, began..deadline);
            let outcome = tokio::select! {
                biased;
                outcome = outcome => outcome,
                () = is_hopeless => Err(v1::Error::outcome_unknown("no majority has confirmed the batch in time: it may be stored")),
            };
            shared.count_append(began, bytes, &outcome);
            drop(busy);
            outcome
        };
        Ok((start, outcome.boxed()))
    }

    /// Checks a batch, and proposes it.
    ///
    /// 1. The permission, the quota and the records are checked.
    /// 2. The log is opened, which wakes it.
    /// 3. If the log does not know the producer, the first attempt of the batch may be refused. If the log may have
    ///    forgotten the batch, it is searched for among the stored ones, and confirmed as a duplicate if it is there.
    /// 4. The batch is proposed. The outcome of a transactional one is checked for reused sequences.
    async fn propose(
        &self,
        batch: Bytes,
        position: Position,
        transaction: Option<v1::TransactionKey>,
        deadline: Duration,
    ) -> Result<Proposed, v1::Error> {
        let permit = self.permit.for_need(Need::Log(&[Action::Append], self.name().clone())).await?;
        permit.caller().store(self.name(), batch.len() as u64)?;
        let batch = self.inspect(batch).await?;

        let log = self.open_for_append(&permit, deadline).await?;
        let replica = log.replica()?.clone();
        let start = replica.range().start();

        let newcomers = match position {
            Position::Oldest | Position::Repeated => Newcomers::Resuming { below: self.resumes_below },
            Position::Later => Newcomers::Strict,
        };
        let transaction = transaction.map(Box::new);
        let mut conditions = AppendConditions { newcomers, transaction, ..AppendConditions::default() };
        let header = &batch.inspected.header;
        let doubts = Doubts {
            may_be_forgotten: position != Position::Later && replica.may_have_forgotten(header),
            resumes: position == Position::Oldest
                && header.producer.is_some_and(|producer| replica.would_resume(producer, newcomers)),
        };
        let sought = self.refuse_first_attempt(header, doubts)?;
        if doubts.may_be_forgotten {
            match self.search(&log, &sought, deadline).await? {
                ForgottenBatch::Stored(range) => {
                    let outcome = ready(Ok(Appended { range, duplicate: true })).boxed();
                    return Ok(Proposed { start, replica, outcome });
                }
                ForgottenBatch::AbsentAt(time) => conditions.absent_at = Some(time),
                ForgottenBatch::Unknown => return Err(v1::Error::invalid_argument("batch", MAY_BE_A_RETRY)),
            }
        }

        let outcome = match header.producer {
            Some(producer) if conditions.transaction.is_some() => {
                let shared = Arc::clone(permit.shared());
                let sent = Sent { shared, replica: replica.clone(), producer, batch: batch.bytes.clone() };
                let pending = log.append_for_kafka(batch, conditions)?;
                pending.then(|outcome| sent.check(outcome)).boxed()
            }
            _ => log.append_for_kafka(batch, conditions)?,
        };
        Ok(Proposed { start, replica, outcome })
    }

    /// Opens the log, and waits for the election after its wake-up. Fails if this node is cut off from the majority.
    async fn open_for_append(&self, permit: &Permit, deadline: Duration) -> Result<Log, v1::Error> {
        let clock = &permit.shared().environment.clock;
        let log = loop {
            match Log::open(permit, self.id.get()).await {
                Ok(log) => break log,
                // The wake-up has waited in vain for its turn, and joins the queue again.
                Err(v1::Error { kind: Some(Kind::Overloaded(_)), .. }) if clock.monotonic() < deadline => {}
                Err(error) => return Err(error),
            }
        };
        log.replica()?.wait_for_first_leader(ELECTION_WAIT).await;
        if log.replica()?.group().is_cut_off_for(CUT_OFF_AFTER) {
            return Err(v1::Error::unavailable("this node reaches no majority of the partition's replicas"));
        }
        Ok(log)
    }

    /// Refuses a batch with `doubts`, unless it is a retry. Returns the header to search for: its timestamp is not
    /// after that of any earlier attempt.
    fn refuse_first_attempt(&self, header: &BatchHeader, doubts: Doubts) -> Result<BatchHeader, v1::Error> {
        let Some(producer) = header.producer else { return Ok(*header) };
        let resumptions = &self.permit.shared().resumptions;
        let user = self.user_name();
        // An earlier batch may be on its way to a former leader. A client repeats its batches in their order.
        let may_overtake = doubts.resumes && !resumptions.is_retry(self.id, producer, user);
        let stamping = if doubts.may_be_forgotten && header.kind == BatchKind::Plain {
            resumptions.stamping(self.id, producer, header.max_timestamp, user)
        } else {
            Some(Stamping::Kept)
        };
        match stamping {
            Some(Stamping::Kept) if !may_overtake => Ok(*header),
            Some(Stamping::Renewed) if !may_overtake => {
                let now = self.permit.shared().environment.clock.wall();
                let max_timestamp = first_timestamp_of(producer.id, header.max_timestamp, now);
                Ok(BatchHeader { max_timestamp, ..*header })
            }
            _ => Err(v1::Error::outcome_unknown(
                "the partition does not know this producer: send its oldest batch again",
            )),
        }
    }

    /// Searches the stored batches for one that the log may have forgotten.
    async fn search(&self, log: &Log, sought: &BatchHeader, deadline: Duration) -> Result<ForgottenBatch, v1::Error> {
        let _turn = self.turn().await;
        if self.permit.shared().environment.clock.monotonic() >= deadline {
            return Err(v1::Error::outcome_unknown("the request has no time left to search for this batch"));
        }
        let found = Box::pin(log.replica()?.find_forgotten(sought, self.user_name())).await;
        found.map_err(v1::Error::unavailable)
    }

    /// Returns the name of the caller, which is empty without access control.
    fn user_name(&self) -> &str {
        self.permit.caller().user().map_or("", UserName::as_str)
    }

    /// Checks the records of a batch. Its log checks its size later.
    ///
    /// Records that expand beyond [`INLINE_BYTES`] are checked on a thread of their own, one batch at a time on each
    /// node.
    async fn inspect(&self, batch: Bytes) -> Result<KafkaBatch, v1::Error> {
        let shared = self.permit.shared();
        let most = in_memory(shared.settings.max_decompressed_bytes);
        let up_to = |max_decompressed_bytes| BatchLimits {
            max_batch_bytes: usize::MAX,
            max_decompressed_bytes,
            check_records: true,
        };
        let is_compressed = BatchHeader::parse(&batch).is_ok_and(|header| header.compression != Compression::None);
        if !is_compressed {
            return Ok(KafkaBatch::inspect(batch, &up_to(most))?);
        }
        let _turn = self.turn().await;
        match KafkaBatch::inspect(batch.clone(), &up_to(most.min(INLINE_BYTES))) {
            Err(BatchError::TooLarge { .. }) if most > INLINE_BYTES => {}
            inspected => return Ok(inspected?),
        }
        let _alone = shared.expanding.lock().await;
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let inspect = move || {
            let inspected = KafkaBatch::inspect(batch, &up_to(most));
            // The receiver is gone if the request was cancelled.
            let _ = sender.send(inspected);
        };
        shared.environment.tasks.spawn_blocking("inspect", Box::new(inspect));
        let inspected = receiver.await.map_err(|_| super::shutting_down())?;
        Ok(inspected?)
    }

    /// Lets other tasks run before each decompression or search of one request. A megabyte of it can expand to gigabytes.
    async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let turn = self.turn.lock().await;
        tokio::task::yield_now().await;
        turn
    }

    /// Range that includes everything that was acknowledged before the call. The future may be paused.
    pub(crate) fn confirmed_range(&self) -> BoxFuture<'static, Result<LogRange, v1::Error>> {
        let shared = Arc::clone(self.permit.shared());
        let id = self.id;
        async move { shared.node.confirmed_range(id).await.ok_or_else(|| error_mapping::not_leader(None, Vec::new())) }
            .boxed()
    }

    /// Range of the local replica, unless another node is known to lead.
    pub(crate) async fn served_range(&self) -> Option<LogRange> {
        self.permit.node().served_range(self.id).await
    }

    /// Returns true once the record at `offset` can be read or the range is no longer `known`, and false if the range
    /// has to be confirmed again. The future may be paused.
    pub(crate) fn wait_for_change(&self, offset: Offset, known: LogRange) -> BoxFuture<'static, bool> {
        let shared = Arc::clone(self.permit.shared());
        let id = self.id;
        let awaited = Awaited { offset, isolation: self.isolation, known_range: Some(known) };
        async move { shared.node.wait_for(id, awaited).await }.boxed()
    }

    /// Size of the batches from `offset` on; `None` if it is unknown.
    pub(crate) async fn bytes_from(&self, offset: Offset) -> Option<u64> {
        let replica = self.open().await.ok()?;
        let view = replica.view();
        let end = view.log_range().end_for(self.isolation);
        view.bytes_of(OffsetRange::new(offset, end.max(offset))).ok()
    }

    /// Reads about `max_bytes` from `offset` on, and at least one batch. `None` if that has more than `limit` bytes.
    ///
    /// A consumer asks for more only after it has received everything. So the disk reads ahead for one that
    /// continues after its last read.
    pub(crate) async fn read(
        &self,
        offset: Offset,
        max_bytes: u64,
        limit: u64,
    ) -> Result<Option<ReadResult>, v1::Error> {
        let shared = self.permit.shared();
        let last_read = self.last_read.lock().take();
        let mut ahead = last_read.filter(|last| last.next == offset).map(|last| last.ahead);
        let read = unless_disk_hangs(shared, async {
            self.permit.for_need(Need::Log(&[Action::Read], self.name().clone())).await?;
            let mut replica = self.open().await?;
            replica.isolation = self.isolation;
            let read = match &mut ahead {
                Some(ahead) => ahead.read(&mut replica, offset, max_bytes).await,
                None => replica.read(offset, max_bytes).await,
            };
            read.map_err(|error| read::refusal(shared, self.name(), &replica, offset, error))
        });
        let read = match Box::pin(read).await {
            Ok(read) => read,
            Err(error) => {
                shared.metrics.read_errors.add(&error);
                return Err(error);
            }
        };
        let mut ahead = ahead.unwrap_or_else(|| ReadAhead::new(shared.fetch_ahead.clone()));
        let bytes = read.batches.iter().map(|batch| batch.len() as u64).sum();
        if bytes > limit {
            ahead.put_back(read);
            *self.last_read.lock() = Some(Box::new(LastRead { next: offset, ahead }));
            return Ok(None);
        }
        shared.metrics.read_batches.add(read.batches.len() as u64);
        shared.metrics.read_bytes.add(bytes);
        *self.last_read.lock() = Some(Box::new(LastRead { next: read.next, ahead }));
        Ok(Some(read))
    }

    /// Returns the first record of the local replica at or after a time.
    pub(crate) async fn seek(&self, at: Timestamp) -> Result<Option<(Offset, Timestamp)>, v1::Error> {
        let _turn = self.turn().await;
        let shared = self.permit.shared();
        let mut replica = self.open().await?;
        let most = in_memory(shared.settings.max_decompressed_bytes);
        let sought = Box::pin(replica.seek(at, most)).await;
        sought
            .map(|sought| sought.record)
            .map_err(|error| read::refusal(shared, self.name(), &replica, Offset::ZERO, error))
    }

    /// Returns the offset before which the records are only in the object store.
    pub(crate) async fn tiered_end(&self) -> Result<Offset, v1::Error> {
        Ok(self.open().await?.view().tiered_end())
    }

    pub(crate) async fn producers(&self) -> Result<Vec<ProducerState>, v1::Error> {
        Ok(self.open().await?.view().producer_states())
    }

    async fn open(&self) -> Result<LogReader, v1::Error> {
        Box::pin(open_local(&self.permit, self.id.get())).await
    }
}

/// Completes when it is pointless to wait longer for the outcome of an append to `replica`. `time` runs from the
/// arrival of the append to its deadline.
///
/// That is the case at the deadline, or once the replica has lost its leadership. A batch that is not idempotent waits
/// on until the replica has lacked a majority for [`PATIENCE_WITHOUT_IDEMPOTENCE`].
async fn wait_until_hopeless(shared: &Shared, replica: &LogReplica, is_idempotent: bool, time: Range<Duration>) {
    let clock = &shared.environment.clock;
    // The delay counts from the arrival: this future runs only once the earlier requests of its connection are
    // answered.
    let first_check = time.start + LEADER_CHECK_AFTER;
    clock.sleep(first_check.saturating_sub(clock.monotonic())).await;
    let is_cut_off = async {
        loop {
            shared.node.leadership().wait_for_loss(replica.group()).await;
            if is_idempotent {
                return;
            }
            clock.sleep(PATIENCE_WITHOUT_IDEMPOTENCE).await;
            if replica.group().is_cut_off_for(PATIENCE_WITHOUT_IDEMPOTENCE) {
                return;
            }
        }
    };
    let left = time.end.saturating_sub(clock.monotonic());
    let _ = clock.timeout(left, Box::pin(is_cut_off)).await;
}
