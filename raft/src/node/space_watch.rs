//! Keeps the journal's view of the free space up to date, and acts on it.
//!
//! ```text
//!   space is low ─► garbage collection continues; leaderships go to nodes with space
//!   space is back ─► a segment is prepared ─► the journal reports it ─► failed replicas start
//! ```
//!
//! A full node still stands for elections: if all nodes are full, one of them has to propose the trim.

use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use quipu_protocol::{ReplicaId, point};
use quipu_storage::journal::ReplicaKey;
use tokio::sync::Notify;

use super::Inner;
use super::restarts::Restarts;
use crate::group::GroupStatus;

/// Checks are this many times as frequent while space is low. Each continues the garbage collection.
const FASTER_WHILE_LOW: u32 = 5;

/// Watches the space while the node runs.
pub(super) async fn run(node: Weak<Inner>) {
    let is_back = Arc::new(Notify::new());
    if let Some(node) = node.upgrade() {
        let hook = Arc::clone(&is_back);
        node.journal.set_space_hook(Box::new(move || hook.notify_one()));
    }
    let mut was_low = false;
    let mut restarts = Restarts::default();
    loop {
        let Some(node) = node.upgrade() else { return };
        // The space may have run out and come back since the last check.
        was_low |= node.journal.low_space().is_some();
        if let Err(error) = node.journal.check_space() {
            tracing::warn!(%error, "cannot read the free space of the file system");
        }
        let (clock, mut interval) = (Arc::clone(&node.environment.clock), node.config.space_check_interval);
        if node.journal.low_space().is_some() {
            // Only a running replica learns of the trim that frees its space.
            restarts.run(&node, false).await;
            // The transfers continue without this task.
            let _ = clock.timeout(interval, node.hand_over_to_nodes_with_space()).await;
            (was_low, interval) = (true, interval / FASTER_WHILE_LOW);
        } else {
            // Replicas whose entries are not durable yet are retried with the next check.
            was_low = !restarts.run(&node, was_low).await && was_low;
        }
        drop(node);
        let _ = clock.timeout(interval, is_back.notified()).await;
    }
}

impl Inner {
    async fn hand_over_to_nodes_with_space(&self) {
        let handed = self.peers.registry().all().into_iter().map(|(group, local)| async move {
            let status = local.endpoint.status();
            let can_follow = status.matched.keys().any(|replica| self.is_ready_with_space(&status, *replica));
            if can_follow && self.hand_over_one(group, &local).await {
                point!("handed-over-for-space");
            }
        });
        join_all(handed).await;
    }

    /// True if `replica` is another voter that has all committed entries, and space for further ones.
    pub(super) fn is_ready_with_space(&self, status: &GroupStatus, replica: ReplicaId) -> bool {
        let has_space =
            status.membership.replicas.get(&replica).is_some_and(|node| self.peers.space().has_space(*node));
        let has_entries = status.matched.get(&replica).is_some_and(|matched| *matched >= status.committed);
        has_space && has_entries && status.membership.is_voter(replica)
    }

    /// True if this disk is nearly full, and that of another replica of the log may not be.
    pub(super) fn should_leave_lead_to_others(&self, key: ReplicaKey) -> bool {
        let may_have_space = |node| !self.is_me(node) && self.peers.space().low_space(node).is_none();
        self.journal.low_space().is_some()
            && self.catalog_log(key.group).is_some_and(|log| log.wanted.iter().any(|place| may_have_space(place.node)))
    }
}
