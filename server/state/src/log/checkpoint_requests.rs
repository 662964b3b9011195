//! Requests to a log's leader about the log's [checkpoints].

use quipu_formats::stored;
use quipu_formats::stored::log_command::Command as LogCommand;
use quipu_protocol::{Checkpoint, CheckpointId, OffsetRange, WriterEpoch};
use quipu_raft::group::{BarrierError, ProposeError};
use quipu_raft::types::{CheckpointAnswer, CheckpointRefusal, Outcome};

use super::{LogReplica, WriterCommandError, checkpoints};

impl LogReplica {
    /// Proposes a command to a checkpoint or an upload, without waiting to share an entry. Every such command may be
    /// repeated.
    pub async fn run_checkpoint<T: Outcome<CheckpointAnswer>>(
        &self,
        action: stored::checkpoint_command::Action,
    ) -> Result<Result<T, CheckpointRefusal>, ProposeError> {
        let command = LogCommand::Checkpoint(stored::CheckpointCommand { action: Some(action) });
        let answer: Result<CheckpointAnswer, _> = self.inner.group.outcome_of(self.inner.commands.now(command)).await?;
        Ok(answer.map(T::of))
    }

    /// Same as [`run_checkpoint`](Self::run_checkpoint), but refused if there is an `epoch`, and it is not the log's
    /// writer epoch.
    pub async fn run_checkpoint_as_writer<T: Outcome<CheckpointAnswer>>(
        &self,
        epoch: Option<WriterEpoch>,
        action: stored::checkpoint_command::Action,
    ) -> Result<Result<T, CheckpointRefusal>, WriterCommandError> {
        let command = LogCommand::Checkpoint(stored::CheckpointCommand { action: Some(action) });
        let answer: Result<CheckpointAnswer, _> = self.run_as_writer(epoch, command).await?;
        Ok(answer.map(T::of))
    }

    /// The log's checkpoints from the lowest offset to the highest, and its range. Both include
    /// everything that was acknowledged before the call. Only the leader can answer.
    pub async fn checkpoints(&self) -> Result<(Vec<Checkpoint>, OffsetRange), BarrierError> {
        self.barrier().await?;
        Ok(self.inner.group.view(|log| (log.checkpoints().kept().to_vec(), log.range())))
    }

    /// Returns true if `upload` is running, and has more than nine tenths of its lifetime left. It needs no renewal
    /// then.
    pub fn is_upload_fresh(&self, upload: CheckpointId) -> bool {
        let stamp = self.inner.commands.clock().stamp();
        let (until, now) = self.inner.group.view(|log| (log.checkpoints().expiry(upload), log.log_time().at(stamp)));
        until.is_some_and(|until| until.get().saturating_sub(now.get()) > checkpoints::UPLOAD_MS / 10 * 9)
    }
}
