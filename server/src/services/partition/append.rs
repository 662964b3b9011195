//! Appends of Kafka's clients to a partition: the checks of a batch, its proposal, and the wait for its outcome.
//!
//! A log detects retries with its table of producers, from which idle producers are dropped. Such a *forgotten*
//! producer may *resume*: it may continue at any sequence number. Its batch may also be the retry of a stored one,
//! which only a search of the stored batches can reveal.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quipu_protocol::access::Action;
use quipu_protocol::batch::{BatchError, BatchHeader, BatchKind, BatchLimits, Compression, KafkaBatch};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{Offset, UserName, v1};
use quipu_state::{AppendConditions, Appended, EXTRA_PATIENCE, ForgottenBatch, LogReplica, Newcomers};

use super::Partition;
use crate::security::Need;
use crate::services::log::{Log, PendingAppend, in_memory};
use crate::services::permit::Permit;
use crate::services::resumptions::{Stamping, first_timestamp_of};
use crate::services::reused_sequences::Sent;
use crate::services::{Shared, shutting_down};

/// Longest time that an append waits for a log that has just woken up to elect a leader. Refusing the batch instead
/// would let later batches overtake it.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// Time after which an unanswered append checks that its node still leads.
const LEADER_CHECK_AFTER: Duration = Duration::from_secs(1);

/// Time without a majority after which a leader refuses batches. A refusal makes librdkafka look for the new leader,
/// whereas after a timeout it would retry on this node.
const CUT_OFF_AFTER: Duration = Duration::from_secs(2);

/// Largest decompressed size that is checked directly on an async worker thread. That takes a few milliseconds.
const INLINE_BYTES: usize = 4 << 20;

/// Message for a batch that may be a duplicate, when a search cannot decide that. The error must be final: after
/// UNKNOWN_PRODUCER_ID, a client would send the batch again under a new epoch.
const MAY_BE_A_RETRY: &str = "it may be stored already: the partition has so many producers that it forgets those that \
                              are idle for 5 minutes, and its timestamps are like theirs. Continue with a new producer";

/// Position of a batch among those of its producer that are not known to be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// No earlier batch is outstanding, so a forgotten producer may resume with this one.
    Oldest,
    /// The batch is the oldest outstanding one, and the connection has received it before.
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
    /// Proposes a batch after all that were proposed before. Returns the log's start, and the outcome, which completes
    /// by the monotonic time `deadline` at the latest, if necessary with "outcome unknown".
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
            let mut outcome = tokio::select! {
                biased;
                outcome = outcome => outcome,
                () = is_hopeless => Err(v1::Error::outcome_unknown("no majority has confirmed the batch in time: it may be stored")),
            };
            // A retry gets the append time of its first attempt.
            if let Ok(appended) = &mut outcome
                && appended.duplicate
            {
                appended.append_time = Box::pin(replica.append_time_of(appended.range.start())).await;
            }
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

        // Without sequence numbers, nothing keeps the client's next batch from overtaking the retry of this one.
        let is_patient = batch.inspected.header.producer.is_none();
        let log = self.open_for_append(&permit, is_patient, deadline).await?;
        let replica = log.replica()?.clone();
        let start = replica.range().start();

        let newcomers = match position {
            Position::Oldest | Position::Repeated => Newcomers::Resuming { below: self.resumes_below },
            Position::Later => Newcomers::Strict,
        };
        let transaction = transaction.map(Box::new);
        let mut conditions = AppendConditions { newcomers, transaction, is_patient, ..AppendConditions::default() };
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
                    let outcome = ready(Ok(Appended { range, duplicate: true, append_time: None })).boxed();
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
    async fn open_for_append(&self, permit: &Permit, is_patient: bool, deadline: Duration) -> Result<Log, v1::Error> {
        let clock = &permit.shared().environment.clock;
        let log = loop {
            match Log::open(permit, self.id.get()).await {
                Ok(log) => break log,
                // Too many logs are waking up, and this one has not had its turn. It queues again.
                Err(v1::Error { kind: Some(Kind::Overloaded(_)), .. }) if clock.monotonic() < deadline => {}
                Err(error) => return Err(error),
            }
        };
        log.replica()?.wait_for_first_leader(ELECTION_WAIT).await;
        let group = log.replica()?.group();
        let is_cut_off =
            if is_patient { group.is_majority_lost(EXTRA_PATIENCE) } else { group.is_cut_off_for(CUT_OFF_AFTER) };
        if is_cut_off {
            return Err(v1::Error::unavailable("this node reaches no majority of the partition's replicas"));
        }
        Ok(log)
    }

    /// Refuses a batch about which there are `doubts`, unless the client is already repeating it.
    ///
    /// Returns the header with which to search for a stored copy. If the client sets new timestamps for each attempt,
    /// the header's timestamp is moved back to before the first attempt.
    fn refuse_first_attempt(&self, header: &BatchHeader, doubts: Doubts) -> Result<BatchHeader, v1::Error> {
        let Some(producer) = header.producer else { return Ok(*header) };
        let resumptions = &self.permit.shared().resumptions;
        let user = self.user_name();
        // The producer's previous batch may still be on its way to a former leader, and this one would overtake it. A
        // retry is safe, because a client repeats its batches in order.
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
        let max_bytes = in_memory(shared.settings.max_decompressed_bytes);
        let limits_with = |max_decompressed_bytes| BatchLimits {
            max_batch_bytes: usize::MAX,
            max_decompressed_bytes,
            check_records: true,
        };
        let is_compressed = BatchHeader::parse(&batch).is_ok_and(|header| header.compression != Compression::None);
        if !is_compressed {
            return Ok(KafkaBatch::inspect(batch, &limits_with(max_bytes))?);
        }
        let _turn = self.turn().await;
        match KafkaBatch::inspect(batch.clone(), &limits_with(max_bytes.min(INLINE_BYTES))) {
            Err(BatchError::TooLarge { .. }) if max_bytes > INLINE_BYTES => {}
            inspected => return Ok(inspected?),
        }
        let _alone = shared.expanding.lock().await;
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let inspect = move || {
            let inspected = KafkaBatch::inspect(batch, &limits_with(max_bytes));
            // The receiver is gone if the request was cancelled.
            let _ = sender.send(inspected);
        };
        shared.environment.tasks.spawn_blocking("inspect", Box::new(inspect));
        let inspected = receiver.await.map_err(|_| shutting_down())?;
        Ok(inspected?)
    }
}

/// Completes when it is pointless to wait longer for the outcome of an append to `replica`. `time` runs from the
/// arrival of the append to its deadline.
///
/// That is the case at the deadline, or once the replica has lost its leadership. A batch that is not idempotent keeps
/// waiting until the replica has lacked a majority for [`EXTRA_PATIENCE`], because its retry may be stored twice.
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
            // This wait counts from the majority's last answer, so it does not add up over a connection's requests.
            replica.group().wait_for_late_majority(EXTRA_PATIENCE).await;
            if replica.group().is_majority_lost(EXTRA_PATIENCE) {
                return;
            }
            clock.sleep(LEADER_CHECK_AFTER).await;
        }
    };
    let time_left = time.end.saturating_sub(clock.monotonic());
    let _ = clock.timeout(time_left, Box::pin(is_cut_off)).await;
}
