//! A coordinator's part in a [cut](crate::cut). Each step reports the leader's term and the number of commits.
//!
//! A cut has three steps: `pause_for_cut`, `offsets_for_cut` and `resume_after_cut`. The first step begins with a
//! barrier, and the last one ends with a barrier. If both report the same term, this replica has led all the time in
//! between. Its state then had everything that was acknowledged, so no barrier is needed during the pause.

use std::time::Duration;

use quipu_formats::peer::TransactReply;
use quipu_protocol::v1::TransactionCut;

use super::{CoordinatorError, CoordinatorReplica};
use crate::coordinator::GroupCoordinator;

impl CoordinatorReplica {
    /// Pauses commits for at most `limit`, and returns this coordinator's part of the cut.
    pub async fn pause_for_cut(&self, limit: Duration) -> Result<TransactReply, CoordinatorError> {
        let term = self.confirmed_term().await?;
        self.inner.shared.commit_pause.begin(limit).await;
        let with_cut =
            |state: &GroupCoordinator| TransactReply { cut: Some(state.transactions.cut()), ..reply(term, state) };
        Ok(self.group().view(with_cut))
    }

    /// Returns the offsets of the consumer groups as of `cut`.
    pub fn offsets_for_cut(&self, cut: &TransactionCut) -> Result<TransactReply, CoordinatorError> {
        let term = self.inner.shared.leads()?.get();
        Ok(self.group().view(|state| TransactReply { groups: state.consumers.offsets_at(cut), ..reply(term, state) }))
    }

    /// Ends the pause. The reply has the number of commits at its end, so that the caller can check that none happened
    /// during the cut.
    pub async fn resume_after_cut(&self) -> Result<TransactReply, CoordinatorError> {
        let commits = self.group().view(|state| state.transactions.commits);
        self.inner.shared.commit_pause.end();
        let term = self.confirmed_term().await?;
        Ok(TransactReply { term, commits, ..TransactReply::default() })
    }

    /// Returns the term in which a majority has confirmed this replica as its leader since the call.
    async fn confirmed_term(&self) -> Result<u64, CoordinatorError> {
        self.group().wait_for_leader().await;
        let term = self.inner.shared.leads()?;
        self.confirmed(|_| ()).await?;
        if self.inner.shared.leads()? != term {
            return Err(CoordinatorError::NotLeader { leader: None });
        }
        Ok(term.get())
    }
}

fn reply(term: u64, state: &GroupCoordinator) -> TransactReply {
    TransactReply { term, commits: state.transactions.commits, ..TransactReply::default() }
}
