//! Holds requests for a short time while a group elects its leader.
//!
//! A refused client backs off, often for longer than the election takes. The time limit applies once to each term,
//! not to each request. A replica without a majority therefore soon refuses at once, and clients try other nodes.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{RaftMetrics, ServerState};
use quipu_protocol::{NodeId, Term};

use super::Group;
use crate::machine::{Machine, Raft};
use crate::types::TypeConfig;

/// Longest time for which requests are held in one term.
const MAX_WAIT: Duration = Duration::from_millis(250);

/// The time for which a replica still holds requests that find no leader.
#[derive(Default)]
pub(super) struct LeaderWait {
    /// Term whose leader's process has ended.
    lost: Option<u64>,
    /// Last term in which a request was held, and the time until which requests are held in it.
    deadline: Option<(u64, Duration)>,
}

impl LeaderWait {
    /// Returns the time for which a request that finds no leader in `term` may still wait. The first call in a term
    /// starts that term's time limit.
    fn time_left(&mut self, term: u64, now: Duration) -> Duration {
        let until = match self.deadline {
            Some((held_in, until)) if held_in >= term => until,
            _ => {
                self.deadline = Some((term, now + MAX_WAIT));
                now + MAX_WAIT
            }
        };
        until.saturating_sub(now)
    }
}

impl<M: Machine> Group<M> {
    /// Waits until this replica accepts commands or knows another leader, for at most 250 ms.
    /// Returns false if neither is the case then.
    pub async fn wait_for_leader(&self) -> bool {
        let mut metrics = self.inner.raft.metrics();
        if self.knows_leader(&metrics.borrow_and_update()) {
            return true;
        }
        let clock = &self.inner.environment.clock;
        let term = metrics.borrow_watched().current_term;
        let left = self.inner.leader_wait.lock().time_left(term, clock.monotonic());
        if left.is_zero() {
            return false;
        }
        // Without a leader, the caller's request is refused as usual.
        clock.timeout(left, self.leader_known()).await.is_ok()
    }

    /// Waits until this replica accepts commands, knows another leader, or has stopped.
    pub async fn leader_known(&self) {
        let mut metrics = self.inner.raft.metrics();
        while !self.knows_leader(&metrics.borrow_and_update()) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns a watch of this replica's role and leader. It does not keep the replica running.
    pub fn watch_roles(&self) -> RoleWatch {
        RoleWatch(self.inner.raft.server_metrics())
    }

    /// Records that the process of the leader of `term` has ended.
    pub fn on_leader_lost(&self, term: Term) {
        let deadline = Some((term.get(), self.inner.environment.clock.monotonic() + MAX_WAIT));
        *self.inner.leader_wait.lock() = LeaderWait { lost: Some(term.get()), deadline };
    }

    fn knows_leader(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let term = metrics.current_term;
        match metrics.state {
            // A new leader refuses commands until a majority has acknowledged it.
            ServerState::Leader => metrics.local_committed.is_some_and(|entry| entry.leader_id.term == term),
            _ => metrics.current_leader.is_some() && self.inner.leader_wait.lock().lost != Some(term),
        }
    }
}

/// Makes openraft's server metrics wake their watchers only when the vote, the role, the leader or the membership
/// changes. The metrics also hold the time of the leader's last message, which changes with each append.
pub(super) fn wake_for_roles_only(raft: &Raft) {
    let mut last = None;
    raft.server_metrics().wake_only_if(move |metrics| {
        let memberships =
            [&metrics.membership_config, &metrics.committed_membership_config].map(|members| *members.log_id());
        let roles = (metrics.vote, metrics.state, metrics.current_leader, memberships);
        let before = last.replace(roles);
        before != Some(roles)
    });
}

/// Follows the role and the leader of a replica. Does not keep the replica running.
pub struct RoleWatch(WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>);

impl RoleWatch {
    /// Term and node of the leader, if one is known.
    pub fn leader(&self) -> Option<(Term, NodeId)> {
        let metrics = self.0.borrow_watched();
        let member = metrics.membership_config.membership().get_node(metrics.current_leader.as_ref()?)?;
        Some((Term::new(metrics.vote.leader_id.term), member.node))
    }

    /// Waits for a change. Returns false once the replica has stopped.
    pub async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_a_term_share_one_deadline() {
        let mut wait = LeaderWait::default();
        let mut left = |term, now| wait.time_left(term, Duration::from_millis(now)).as_millis();
        assert_eq!([left(3, 1000), left(3, 1100), left(3, 5000), left(4, 5000)], [250, 150, 0, 250]);
    }
}
