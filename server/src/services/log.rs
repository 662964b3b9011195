//! A log that clients append to and change.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quipu_protocol::batch::{self, BatchHeader, BatchLimits};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::{CursorName, LogId, LogName, v1};
use quipu_raft::group::BarrierError;
use quipu_raft::{
    AppendConditions, Appended, CommandError, CursorAction, CursorAnswer, LogReplica, WakeLane, WeakReplica,
    check_batch, limits_timestamps,
};

use super::traced_append::TracedAppend;
use super::{SharedNode, cursors, error_mapping, shutting_down};

/// Log in a request.
#[derive(Clone, Debug)]
pub(crate) struct LogRef {
    pub(crate) name: LogName,
    /// Id, if no other log of that name is meant.
    pub(crate) id: Option<LogId>,
    /// Queue in which the request waits if the log sleeps; `None` for that of all other requests.
    pub(crate) lane: Option<WakeLane>,
}

impl LogRef {
    pub(crate) const fn new(name: LogName, id: Option<LogId>) -> Self {
        Self { name, id, lane: None }
    }

    /// For requests that a client may send to thousands of logs at once.
    pub(crate) fn in_lane(self, lane: Option<WakeLane>) -> Self {
        Self { lane, ..self }
    }
}

/// Outcome of a proposed append.
pub(crate) type PendingAppend = BoxFuture<'static, Result<Appended, v1::Error>>;

/// A log with a replica on this node, which probably leads it.
#[derive(Clone)]
pub(crate) struct Log {
    name: LogName,
    replica: LogReplica,
    shared: SharedNode,
}

/// A log that a connection has used before. It may fall asleep meanwhile.
pub(crate) struct CachedLog {
    pub(crate) id: LogId,
    name: LogName,
    replica: WeakReplica,
}

impl CachedLog {
    /// Returns the log for a request that means the log `id`, or any of that name. `None` if it has
    /// to be found again.
    pub(crate) fn reuse(&self, shared: &SharedNode, id: Option<LogId>) -> Option<Log> {
        let replica = self.replica.reuse().filter(|_| id.is_none_or(|id| id == self.id))?;
        Some(Log { name: self.name.clone(), replica, shared: Arc::clone(shared) })
    }
}

impl Log {
    /// Finds a log for an operation of its leader. Waits a short time during an election.
    pub(crate) async fn find(shared: &SharedNode, log: LogRef) -> Result<Self, v1::Error> {
        let LogRef { name, id, lane } = log;
        let found = shared.node.log_in_lane(&name, id, lane.as_ref()).await;
        let replica = found.map_err(|error| error_mapping::of_lookup_for_leader(&name, error))?;
        replica.wait_for_leader().await;
        Ok(Self { name, replica, shared: Arc::clone(shared) })
    }

    /// Id of the log.
    pub(crate) fn id(&self) -> LogId {
        self.replica.group().key().group
    }

    /// Keeps the log for later requests.
    pub(crate) fn into_cached(self) -> CachedLog {
        CachedLog { id: self.id(), replica: self.replica.downgrade(), name: self.name }
    }

    /// Proposes `batch` after all batches that were proposed before, or rejects it. `client_span` is
    /// the client's span.
    pub(crate) fn append(
        self,
        batch: Bytes,
        mut conditions: AppendConditions,
        client_span: Option<TraceContext>,
    ) -> Result<PendingAppend, v1::Error> {
        if self.shared.shutdown.is_cancelled() {
            return Err(shutting_down());
        }
        let producer = self.check(&batch)?.producer;
        for carried in &mut conditions.cursors {
            carried.commit = carried.commit.take().map(|commit| cursors::for_log(commit, &self)).transpose()?;
        }
        let (traced, bytes) = (TracedAppend::start(&self.shared, client_span), batch.len());
        let outcome = self.replica.append_for(batch, conditions, traced.as_ref().map(TracedAppend::context));
        let Self { name, shared, .. } = self;
        Ok(async move {
            let refused = |error| error_mapping::of_append(&shared.node, &name, producer, error);
            let outcome = outcome.await.map_err(refused);
            if let Some(traced) = traced {
                traced.finish(&shared, &name, bytes, &outcome);
            }
            outcome
        }
        .boxed())
    }

    /// Checks `batch`, also against the present configuration of the log.
    fn check(&self, batch: &[u8]) -> Result<BatchHeader, v1::Error> {
        let (settings, log) = (&self.shared.settings, self.replica.settings());
        let limits = BatchLimits {
            max_batch_bytes: in_memory(self.replica.max_batch_bytes()),
            max_decompressed_bytes: in_memory(settings.max_decompressed_bytes),
            check_records: settings.check_records == 1 || limits_timestamps(&log),
        };
        let found = batch::inspect(batch, &limits)?;
        let taken = check_batch(&log, &found.header, found.oldest, self.shared.environment.clock.wall());
        taken.map_err(|refused| v1::Error::not_accepted(refused.setting(), refused))?;
        Ok(found.header)
    }

    /// Replica of the log on this node. Fails during a shutdown.
    pub(super) fn replica(&self) -> Result<&LogReplica, v1::Error> {
        if self.shared.shutdown.is_cancelled() { Err(shutting_down()) } else { Ok(&self.replica) }
    }

    /// Converts the error of a command to the log.
    pub(super) fn refused(&self, error: impl Into<CommandError>) -> v1::Error {
        error_mapping::of_command(&self.shared.node, &self.name, error.into())
    }

    /// Converts the error of a request that the log's leader has to confirm.
    pub(super) fn unanswered(&self, error: BarrierError) -> v1::Error {
        error_mapping::of_range(&self.shared.node, &self.name, error)
    }

    /// Executes a command on a cursor.
    pub(super) async fn run_cursor(
        &self,
        cursor: &CursorName,
        action: CursorAction,
    ) -> Result<CursorAnswer, v1::Error> {
        let ran = self.replica()?.run_cursor(cursor.to_string(), action).await;
        ran.map_err(|error| error_mapping::of_cursor(&self.shared.node, &self.name, cursor, error))
    }
}

/// Converts a limit in bytes, for machines that cannot address as many.
fn in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
