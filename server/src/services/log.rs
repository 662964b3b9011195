//! A log that clients append to and change.
//!
//! Four types give access to a log's replica on this node:
//!
//! | type | the replica | is for |
//! |---|---|---|
//! | [`LogView`](quipu_state::LogView) | runs or sleeps | reads of the applied state, during one run or one sleep |
//! | [`LogReader`] | falls asleep and wakes up | reads that last longer: it takes the next view after each change |
//! | [`LogReplica`] | runs | proposals and barriers, without regard to the caller |
//! | [`Log`] | runs | one caller's proposals: it checks them, and converts the errors for the client |
//!
//! A stream of appends must not keep its logs in memory. Between requests it holds a [`WeakLog`], which relates to a
//! [`Log`] as a [`WeakReplica`] does to a [`LogReplica`], and a `Weak` to an `Arc`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quipu_formats::stored;
use quipu_node::LogReader;
use quipu_protocol::batch::{self, BatchHeader, BatchKind, BatchLimits, Inspected, KafkaBatch};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::{
    CursorName, LogConfig, LogId, LogName, OffsetRange, QueueName, Resolution, UserName, Writers, v1,
};
use quipu_raft::{BarrierError, CursorAnswer};
use quipu_state::{
    AppendConditions, AppendError, Appended, BatchRefusal, CommandError, CursorAction, LogReplica, Newcomers,
    QueueError, Timestamps, WeakReplica, WriterCommandError, check_batch, limits_timestamps,
};

use super::permit::{LogRef, Permit};
use super::traced_append::TracedAppend;
use super::{SharedNode, error_mapping, shutting_down};

/// Outcome of a proposed append.
pub(crate) type PendingAppend = BoxFuture<'static, Result<Appended, v1::Error>>;

/// A running replica that a caller has opened with a [`Permit`]. This node probably leads the log.
#[derive(Clone)]
pub(super) struct Log {
    name: LogName,
    replica: LogReplica,
    shared: SharedNode,
    /// The caller; `None` without access control.
    user: Option<UserName>,
}

/// A weak reference to a [`Log`] that a connection has used before. The log may fall asleep meanwhile.
pub(super) struct WeakLog {
    pub(super) id: LogId,
    name: LogName,
    replica: WeakReplica,
    user: Option<UserName>,
}

impl WeakLog {
    pub(super) fn lacks_majority(&self) -> bool {
        self.replica.lacks_majority()
    }

    /// Returns the log if its replica still runs and, where the request names an `id`, has that id. After `None`, the
    /// caller has to look the log up again.
    pub(super) fn upgrade(&self, shared: &SharedNode, id: Option<LogId>) -> Option<Log> {
        let replica = self.replica.upgrade().filter(|_| id.is_none_or(|id| id == self.id))?;
        Some(Log { name: self.name.clone(), replica, shared: Arc::clone(shared), user: self.user.clone() })
    }
}

impl Log {
    /// Opens the log of `permit` for an operation of its leader. `id` is the request's field `log_id`.
    /// Waits a short time during an election.
    pub(super) async fn open(permit: &Permit, id: u64) -> Result<Self, v1::Error> {
        let log = Self::open_for_restore(permit, id).await?;
        if log.replica.settings().restoring.is_some() {
            check_is_restored(permit, log.id())?;
        }
        Ok(log)
    }

    /// Opens the log like [`open`](Self::open), but also while a restore fills the log.
    pub(super) async fn open_for_restore(permit: &Permit, id: u64) -> Result<Self, v1::Error> {
        let LogRef { name, id, lane } = permit.log(id);
        let replica = permit.node().log_in_lane(name, id, lane).await;
        let replica = replica.map_err(|error| error_mapping::of_lookup_for_leader(name, error))?;
        replica.wait_for_leader().await;
        Ok(Self {
            name: name.clone(),
            replica,
            shared: Arc::clone(permit.shared()),
            user: permit.caller().user().cloned(),
        })
    }

    /// Id of the log.
    pub(super) fn id(&self) -> LogId {
        self.replica.group().key().group
    }

    /// Keeps the log for later requests.
    pub(super) fn into_weak(self) -> WeakLog {
        WeakLog { id: self.id(), replica: self.replica.downgrade(), name: self.name, user: self.user }
    }

    /// Proposes `batch` after all batches that were proposed before, or rejects it. `client_span` is
    /// the client's span.
    pub(super) fn append(
        self,
        batch: Bytes,
        conditions: AppendConditions,
        client_span: Option<TraceContext>,
    ) -> Result<PendingAppend, v1::Error> {
        let inspected = batch::inspect(&batch, &self.limits())?;
        self.propose(batch, &inspected, conditions, client_span)
    }

    /// Proposes a batch of one of Kafka's clients, which is inspected already. Its records may carry further
    /// conditions.
    pub(super) fn append_for_kafka(
        self,
        batch: KafkaBatch,
        conditions: AppendConditions,
    ) -> Result<PendingAppend, v1::Error> {
        let KafkaBatch { bytes, inspected, expected_end, writer_epoch } = batch;
        self.propose(bytes, &inspected, AppendConditions { writer_epoch, expected_end, ..conditions }, None)
    }

    /// Checks an inspected batch and its conditions against the log's settings, and proposes it.
    fn propose(
        self,
        batch: Bytes,
        inspected: &Inspected,
        mut conditions: AppendConditions,
        client_span: Option<TraceContext>,
    ) -> Result<PendingAppend, v1::Error> {
        if self.shared.shutdown.is_cancelled() {
            return Err(shutting_down());
        }
        let settings = self.replica.settings();
        self.check_accepts_batch(&settings, inspected)?;
        conditions.timestamps = timestamps_under(&settings, conditions.timestamps)?;
        self.check_transaction(&inspected.header, &conditions)?;
        for carried in &mut conditions.cursors {
            if let Some(commit) = carried.commit.take() {
                carried.commit = Some(self.check_commit(commit)?);
            }
        }

        let producer = inspected.header.producer;
        // The log entry names the user only if the append may create something that has an owner: a producer, a
        // transaction or a cursor. Most batches continue a known producer, and save those bytes.
        let may_add_producer =
            producer.is_some_and(|producer| producer.sequence.get() == 0 || conditions.newcomers != Newcomers::Strict);
        if may_add_producer || conditions.transaction.is_some() || !conditions.cursors.is_empty() {
            conditions.user.clone_from(&self.user);
        }
        let traced = TracedAppend::start(&self.shared, client_span);
        let bytes = batch.len();
        let outcome = self.replica.append_for(batch, conditions, traced.as_ref().map(TracedAppend::context));
        let Self { name, shared, user, .. } = self;
        Ok(async move {
            let outcome = outcome.await;
            if let Err(error @ AppendError::TooManyProducers { .. }) = &outcome {
                // Kafka's clients retry this error and finally report only a timeout. So the node logs the real reason.
                let user = user.as_ref().map(UserName::as_str);
                shared.warnings.lock().warn(|| tracing::warn!(log = %name, user, %error, "refusing a producer"));
            }
            let outcome = outcome.map_err(|error| error_mapping::of_append(&shared.node, &name, producer, error));
            if let Some(traced) = traced {
                traced.finish(&shared, &name, bytes, &outcome);
            }
            outcome
        }
        .boxed())
    }

    /// Checks the codec, the timestamps and the keys of a batch against the log's settings.
    fn check_accepts_batch(&self, settings: &LogConfig, inspected: &Inspected) -> Result<(), v1::Error> {
        let now = self.shared.environment.clock.wall();
        if let Err(refusal) = check_batch(settings, &inspected.header, inspected.oldest, now) {
            return Err(v1::Error::not_accepted(refusal.setting(), refusal));
        }
        if inspected.lacks_key && settings.is_compacted() {
            return Err(v1::Error::not_accepted(BatchRefusal::NoKey.setting(), BatchRefusal::NoKey));
        }
        Ok(())
    }

    /// Checks that a batch is transactional exactly if its request is, and that both name the same producer.
    fn check_transaction(&self, header: &BatchHeader, conditions: &AppendConditions) -> Result<(), v1::Error> {
        match (header.kind, &conditions.transaction) {
            (BatchKind::Plain, None) => Ok(()),
            (BatchKind::Transactional, Some(key)) if key.producer == header.producer.map(Into::into) => {
                self.check_accepts_transactions()
            }
            _ => Err(v1::Error::invalid_argument(
                "batch",
                "its transactional attribute or its producer contradicts its request",
            )),
        }
    }

    /// Determines for good whether an append was stored. `append` names its producer and its first sequence number.
    pub(super) async fn resolve(&self, append: batch::Producer) -> Result<Resolution, v1::Error> {
        let resolved = self.replica()?.resolve(append, self.user_name()).await;
        resolved.map_err(|error| error_mapping::of_append(&self.shared.node, &self.name, Some(append), error))
    }

    /// Name of the caller; empty without access control.
    pub(super) fn user_name(&self) -> String {
        self.user.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    /// Fails unless the log accepts transactions. A topic's partition does so, and a plain log only if its setting
    /// `transactions` is on. A log with an exclusive writer never does.
    pub(super) fn check_accepts_transactions(&self) -> Result<(), v1::Error> {
        let settings = self.replica.settings();
        let name = &self.name;
        if settings.writers == Writers::Exclusive {
            let reason = format!("{name} has an exclusive writer, and so accepts no transactions");
            return Err(v1::Error::not_accepted("transactions", reason));
        }
        let is_partition = || self.shared.node.topic_of(self.id()).is_some_and(|(topic, _)| !topic.is_plain_log);
        if settings.transactions || is_partition() {
            return Ok(());
        }
        let reason = format!("{name} accepts no transactions: run `quipu log alter {name} --transactions on`");
        Err(v1::Error::not_accepted("transactions", reason))
    }

    /// Returns the limits for this log's batches. Records are decoded only if a setting of the node or the log needs
    /// that.
    fn limits(&self) -> BatchLimits {
        let settings = &self.shared.settings;
        let config = self.replica.settings();
        BatchLimits {
            max_batch_bytes: in_memory(self.replica.max_batch_bytes()),
            max_decompressed_bytes: in_memory(settings.max_decompressed_bytes),
            check_records: settings.check_records == 1 || limits_timestamps(&config) || config.is_compacted(),
        }
    }

    /// Replica of the log on this node. Fails during a shutdown.
    pub(super) fn replica(&self) -> Result<&LogReplica, v1::Error> {
        if self.shared.shutdown.is_cancelled() { Err(shutting_down()) } else { Ok(&self.replica) }
    }

    /// Converts the error of a command to the log.
    pub(super) fn refused(&self, error: impl Into<CommandError>) -> v1::Error {
        error_mapping::of_command(&self.shared.node, &self.name, error.into())
    }

    /// Converts the error of a command that may carry its caller's writer epoch.
    pub(super) fn refused_as_writer(&self, error: WriterCommandError) -> v1::Error {
        match error {
            WriterCommandError::Fenced { current, holder } => v1::Error::fenced(current, &holder),
            WriterCommandError::EpochAhead { current } => v1::Error::epoch_ahead(current),
            WriterCommandError::Propose(error) => self.refused(error),
        }
    }

    /// Converts the error of a request that the log's leader has to confirm.
    pub(super) fn unanswered(&self, error: BarrierError) -> v1::Error {
        error_mapping::of_range(&self.shared.node, &self.name, error)
    }

    /// Converts the error of a request to `queue`.
    pub(super) fn refused_by_queue(&self, queue: &QueueName, error: QueueError) -> v1::Error {
        match error {
            QueueError::Refused(refusal) => refusal.for_client(queue.as_str()),
            QueueError::Command(error) => self.refused(error),
            QueueError::Read(error) => error_mapping::of_read(self.shared.node_id, self.replica.range().start(), error),
            error @ QueueError::LevelTooLow => v1::Error::unavailable(error),
        }
    }

    /// Executes a command on a cursor.
    pub(super) async fn run_cursor(
        &self,
        cursor: &CursorName,
        action: CursorAction,
    ) -> Result<CursorAnswer, v1::Error> {
        let ran = self.replica()?.run_cursor(cursor.to_string(), action, self.user_name()).await;
        ran.map_err(|error| error_mapping::of_cursor(&self.shared.node, &self.name, cursor, error))
    }

    /// Checks the hold time of a cursor commit against the log's limit.
    ///
    /// `commit.of` is the id of the log that the position refers to, and 0 means this log. This log's own id is
    /// therefore replaced by 0, so that the position is checked against its range.
    pub(super) fn check_commit(&self, commit: stored::CommitCursor) -> Result<stored::CommitCursor, v1::Error> {
        if let Some(limit) = self.replica()?.settings().max_hold_ms
            && commit.hold_ms > limit
        {
            return Err(v1::Error::too_large("max_hold_ms", limit, commit.hold_ms));
        }
        Ok(if commit.of == self.id().get() { stored::CommitCursor { of: 0, ..commit } } else { commit })
    }

    /// Returns a reader, and the range that includes everything that was acknowledged before.
    pub(super) async fn into_reader(self) -> Result<(LogReader, OffsetRange), v1::Error> {
        let range = self.replica.linearizable_range().await.map_err(|error| self.unanswered(error))?;
        Ok((self.shared.node.reader_of(self.replica), range))
    }
}

/// Decides which timestamps the records of an append get, given the log's `settings` and the `requested` ones.
fn timestamps_under(settings: &LogConfig, requested: Timestamps) -> Result<Timestamps, v1::Error> {
    if !settings.append_time {
        return Ok(Timestamps::OfProducer);
    }
    if requested == Timestamps::OnlyOfProducer {
        let refusal = BatchRefusal::ReplacesTimestamps;
        return Err(v1::Error::not_accepted(refusal.setting(), refusal));
    }
    Ok(Timestamps::OfAppend)
}

/// Converts a limit in bytes to `usize`. A limit beyond the address space becomes `usize::MAX`.
pub(super) fn in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Opens this node's replica of the log of `permit`, for reads that do not wake it.
pub(super) async fn open_local(permit: &Permit, id: u64) -> Result<LogReader, v1::Error> {
    let LogRef { name, id, .. } = permit.log(id);
    let replica = permit.node().local_log(name, id).await;
    let replica = replica.map_err(|error| error_mapping::of_lookup_for_replica(permit.shared(), name, error))?;
    check_is_restored(permit, replica.view().key().group)?;
    Ok(replica)
}

/// Fails while `log` is being restored from a backup.
fn check_is_restored(permit: &Permit, log: LogId) -> Result<(), v1::Error> {
    match permit.node().restore_of(log) {
        Some(_) => Err(v1::Error::unavailable(
            "the log is being restored: wait for `quipu restore`, run it again, or delete the log",
        )),
        None => Ok(()),
    }
}
