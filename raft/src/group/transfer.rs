//! Transfers a leadership, and repeats the request until another replica leads.
//!
//! Once a transfer has begun, openraft's leader accepts no commands and sends no heartbeats. If the request to the
//! successor is lost, idle followers go to sleep instead of campaigning, and only a repeated request wakes them.

use futures_util::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver;
use quipu_protocol::{ReplicaId, point};
use tokio::task::coop::unconstrained;

use super::{Group, StopReason, stop_reason};
use crate::machine::Machine;

/// The last transfer that a replica has begun.
pub(super) struct Transfer {
    term: u64,
    to: ReplicaId,
    /// Number of beats since the transfer began.
    beats: u64,
}

impl<M: Machine> Group<M> {
    /// Begins to transfer the leadership to `to`. It cannot be taken back.
    pub(crate) async fn begin_transfer(&self, to: ReplicaId) -> Result<(), StopReason> {
        let term = self.term_of_vote();
        *self.inner.transfer.lock() = Some(Transfer { term, to, beats: 0 });
        self.inner.spare.release();
        self.scope(self.inner.raft.trigger().transfer_leader(to.get())).await.map_err(|fatal| stop_reason(&fatal))
    }

    pub(super) fn is_transferring(&self) -> bool {
        let transfer = self.inner.transfer.lock();
        transfer.as_ref().is_some_and(|transfer| transfer.term == self.term_of_vote())
    }

    fn term_of_vote(&self) -> u64 {
        self.inner.server_metrics.borrow_watched().vote.leader_id.term
    }

    /// Counts a beat of a leader, and repeats its transfer once in each election timeout.
    pub(super) fn continue_transfer(&self) {
        let mut transfer = self.inner.transfer.lock();
        if transfer.as_ref().is_some_and(|transfer| transfer.term != self.term_of_vote()) {
            *transfer = None;
        }
        let Some(Transfer { to, beats, .. }) = transfer.as_mut() else { return };
        *beats += 1;
        if beats.is_multiple_of(self.inner.beats_until_election) {
            point!("transfer-repeated");
            let _ = unconstrained(self.inner.raft.trigger().transfer_leader(to.get())).now_or_never();
        }
    }
}
