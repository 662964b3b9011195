//! Requests to a log's leader about the log's [writer](super::writer).

use std::time::Duration;

use bytes::Bytes;
use quipu_formats::stored;
use quipu_formats::stored::log_command::Command;
use quipu_protocol::{OffsetRange, WriterEpoch};
use quipu_raft::group::{BarrierError, ProposeError, Role};
use quipu_raft::types::{Acquired, EpochMismatch, LogReply, Outcome};

use super::{LogMachine, LogReplica, WriterCommandError, WriterStatus};

impl LogReplica {
    /// Raises the log's writer epoch, and fences writers with older epochs. A repeated request id
    /// gets the same answer while it is among the last
    /// [`REMEMBERED_ACQUISITIONS`](quipu_protocol::REMEMBERED_ACQUISITIONS).
    ///
    /// # Errors
    /// After an unknown outcome, try again with the same request id.
    pub async fn acquire_writer(
        &self,
        request: stored::AcquireWriter,
    ) -> Result<Result<Acquired, EpochMismatch>, ProposeError> {
        self.inner.group.outcome_of(self.inner.commands.now(Command::AcquireWriter(request))).await
    }

    /// Proposes `command`. If there is an `epoch`, the log applies the command only while that is its writer epoch.
    pub(super) async fn run_as_writer<T: Outcome<LogReply>>(
        &self,
        epoch: Option<WriterEpoch>,
        command: Command,
    ) -> Result<T, WriterCommandError> {
        let reply = self.inner.group.propose(self.inner.commands.now_as_writer(epoch, command)).await?;
        match reply {
            LogReply::EpochMismatch(EpochMismatch { current, .. }) if epoch > Some(current) => {
                Err(WriterCommandError::EpochAhead { current })
            }
            LogReply::EpochMismatch(EpochMismatch { current, holder }) => {
                Err(WriterCommandError::Fenced { current, holder })
            }
            reply => Ok(T::of(reply)),
        }
    }

    /// Fails if this replica has applied a newer writer epoch than `epoch`. A success proves nothing, since the replica
    /// may be behind.
    pub fn check_not_fenced(&self, epoch: WriterEpoch) -> Result<(), WriterCommandError> {
        let WriterStatus { epoch: current, holder, .. } = self.inner.group.view(LogMachine::writer);
        if current > epoch {
            return Err(WriterCommandError::Fenced { current, holder });
        }
        Ok(())
    }

    /// Ends the log's lease, if the request with this id has acquired it.
    ///
    /// # Errors
    /// Releasing again is harmless, whatever the outcome of the first attempt.
    pub async fn release_writer(&self, request_id: Bytes) -> Result<(), ProposeError> {
        let command = self.inner.commands.now(Command::ReleaseWriter(stored::ReleaseWriter { request_id }));
        self.inner.group.propose(command).await.map(drop)
    }

    /// Current writer and range of the log. Both include everything that was acknowledged before
    /// the call. Only the leader can answer.
    pub async fn writer(&self) -> Result<(WriterStatus, OffsetRange), BarrierError> {
        self.writer_unless(|_| false, Duration::ZERO).await
    }

    /// Like [`writer`](Self::writer), but waits for a change: for at most `wait`, as long as `is_known` is true for the
    /// current writer and this replica leads. The log stays awake meanwhile.
    pub async fn writer_unless(
        &self,
        is_known: impl Fn(&WriterStatus) -> bool,
        wait: Duration,
    ) -> Result<(WriterStatus, OffsetRange), BarrierError> {
        let group = &self.inner.group;
        let _awake = self.inner.activity.keep_awake();
        self.barrier().await?;
        let mut applied = group.applied();
        let changed = async {
            while is_known(&group.view(LogMachine::writer))
                && group.status().role == Role::Leader
                && applied.changed().await.is_ok()
            {}
        };
        if !wait.is_zero() {
            let _ = self.inner.environment.clock.timeout(wait, changed).await;
        }
        Ok(group.view(|log| (log.writer(), log.range())))
    }
}
