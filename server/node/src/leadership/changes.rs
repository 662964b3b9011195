//! Logs one line for each change of a group's leader that this node learns of.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quipu_protocol::{LogId, NodeId, Term};
use quipu_raft::group::Group;
use quipu_raft::machine::Machine;

use super::Leadership;

impl Leadership {
    /// Number of leader changes since the node started, of all groups with a replica here and
    /// of the catalog. A new term of the same leader counts as a change.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Reports the leaders of one group until its replica here stops. A log that has slept may
    /// elect its `last_leader` again, which is no change.
    pub(crate) fn watch_leaders<M: Machine>(self: &Arc<Self>, group: &Group<M>, mut last_leader: Option<NodeId>) {
        let mut roles = group.watch_roles();
        let id = group.key().group;
        let first_term = group.status().term;
        let leadership = Arc::downgrade(self);
        self.context.spawn("leader-watch", async move {
            let mut reported = None;
            loop {
                if let Some((term, leader)) = roles.leader().filter(|current| reported != Some(*current)) {
                    reported = Some((term, leader));
                    let Some(leadership) = leadership.upgrade() else { return };
                    leadership.on_leader(id, leader, term, last_leader);
                    if term > first_term {
                        last_leader = None;
                    }
                }
                if !roles.changed().await {
                    return;
                }
            }
        });
    }

    /// Handles the news that `leader` leads `group` in `term`. Counts and logs a change unless it is the `last_leader`.
    fn on_leader(&self, group: LogId, leader: NodeId, term: Term, last_leader: Option<NodeId>) {
        if self.context.is_me(leader) {
            // The leader is responsible for the group's membership.
            self.reconcile_queue.push(group);
        }
        if last_leader != Some(leader) {
            self.leader_changes.fetch_add(1, Ordering::Relaxed);
            let log = if group == LogId::CATALOG { "(catalog)".to_owned() } else { self.catalog.log_name(group) };
            tracing::info!(log, leader = leader.get(), term = term.get(), "leader changed");
        }
    }
}
