//! Logs one line for each change of a group's leader that this node learns of.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::async_runtime::watch::WatchReceiver;
use quipu_protocol::{LogId, NodeId};

use super::Inner;
use crate::group::Group;
use crate::machine::Machine;

impl Inner {
    /// Reports the leaders of one group until its replica here stops. A log that has slept may
    /// elect its `last_leader` again, which is no change.
    pub(crate) fn watch_leaders<M: Machine>(self: &Arc<Self>, group: &Group<M>, mut last_leader: Option<NodeId>) {
        // The handle would keep the replica running.
        let mut metrics = group.raft().server_metrics();
        let (id, node) = (group.key().group, Arc::downgrade(self));
        let first_term = group.status().term.get();
        self.spawn("leader-watch", async move {
            let mut reported = None;
            loop {
                let found = {
                    let metrics = metrics.borrow_watched();
                    let member = |leader| metrics.membership_config.membership().get_node(leader);
                    let leader = metrics.current_leader.as_ref().and_then(member);
                    leader.map(|member| (metrics.vote.leader_id.term, member.node))
                };
                if let Some((term, leader)) = found.filter(|found| reported != Some(*found)) {
                    reported = found;
                    let Some(node) = node.upgrade() else { return };
                    if node.is_me(leader) {
                        // The leader is responsible for the group's membership.
                        node.check_again(id);
                    }
                    if last_leader != Some(leader) {
                        report(&node, id, leader, term);
                    }
                    last_leader.take_if(|_| term > first_term);
                }
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        });
    }
}

fn report(node: &Inner, group: LogId, leader: NodeId, term: u64) {
    node.leader_changes.fetch_add(1, Ordering::Relaxed);
    let log = match group {
        LogId::CATALOG => "(catalog)".to_owned(),
        _ => node.log_name(group),
    };
    tracing::info!(log, leader = leader.get(), term, "leader changed");
}
