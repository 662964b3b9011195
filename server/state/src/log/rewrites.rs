//! The commands with which a leader rewrites its log's [archive](super::Archive). Each is proposed at once.

use quipu_formats::stored;
use quipu_formats::stored::archive_command::Action;
use quipu_formats::stored::log_command::Command;
use quipu_raft::group::ProposeError;
use quipu_raft::types::{self, RewriteId, RewriteRefusal};
use tokio::sync::MutexGuard;

use super::LogReplica;

impl LogReplica {
    /// Takes the lock that allows one rewrite of this log at a time, since a second rewrite would end the first.
    /// Returns `None` if another task has it.
    pub fn lock_for_rewrite(&self) -> Option<MutexGuard<'_, ()>> {
        self.inner.rewrite_lock.try_lock().ok()
    }

    /// Begins a rewrite, and ends the one that is running. The replicas keep the chunks that are pinned under its id.
    pub async fn begin_rewrite(&self, begin: stored::BeginRewrite) -> Result<RewriteId, ProposeError> {
        self.group().outcome_of(self.archive_command(Action::Begin(begin))).await
    }

    /// Replaces the archive with the result of the running rewrite, on all replicas. Each of them applies the command in
    /// `LogMachine::commit_rewrite`, which may refuse it. The outer error means that the proposal has failed.
    pub async fn commit_rewrite(
        &self,
        commit: stored::CommitRewrite,
    ) -> Result<Result<(), RewriteRefusal>, ProposeError> {
        self.group().outcome_of(self.archive_command(Action::Commit(commit))).await
    }

    /// Ends a rewrite without a result, so that the replicas remove its chunks. Does nothing if it has ended already.
    pub async fn abort_rewrite(&self, id: RewriteId) -> Result<(), ProposeError> {
        self.group().propose(self.archive_command(Action::Abort(id.get()))).await?;
        Ok(())
    }

    /// Records that the object store has no unused objects of the rewrites up to `id`.
    pub async fn mark_swept(&self, id: RewriteId) -> Result<(), ProposeError> {
        self.group().propose(self.archive_command(Action::Swept(id.get()))).await?;
        Ok(())
    }

    fn archive_command(&self, action: Action) -> types::Command {
        self.inner.commands.now(Command::Archive(stored::ArchiveCommand { action: Some(action) }))
    }
}
