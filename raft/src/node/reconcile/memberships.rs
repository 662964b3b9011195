//! Changes the memberships of groups that this node leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_protocol::{LogId, NodeId, ReplicaId};

use super::Scope;
use super::membership_plan::{WantedMembership, is_settled, next_change};
use crate::catalog::{Catalog, CatalogLog, CatalogNode};
use crate::group::{Group, GroupStatus, Role};
use crate::node::Inner;

/// Longest wait for one change. Its effect is visible in any case.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

const POISONED: &str = "a holder of this lock panicked";

/// Groups whose membership may have to change.
#[derive(Default)]
pub(super) struct Memberships {
    /// Groups whose membership may not be what it should be.
    unsettled: BTreeSet<LogId>,
    /// Groups whose membership is being changed.
    busy: Arc<Mutex<BTreeSet<LogId>>>,
}

impl Memberships {
    /// Makes the next change in each group that this node leads: in those of `scope`, and in
    /// those that were not finished before.
    pub(super) fn advance(&mut self, node: &Arc<Inner>, catalog: &Group<Catalog>, scope: &Scope) {
        match scope {
            Scope::All => self.unsettled.extend(node.peers().registry().all().into_iter().map(|(group, _)| group)),
            Scope::Groups(groups) => self.unsettled.extend(groups),
        }
        let busy = &self.busy;
        self.unsettled.retain(|group| change_next(node, catalog, busy, *group));
    }
}

/// Makes the next change in `group` if this node leads it. Returns true if more changes may
/// follow.
fn change_next(node: &Arc<Inner>, catalog: &Group<Catalog>, busy: &Arc<Mutex<BTreeSet<LogId>>>, group: LogId) -> bool {
    let Some(local) = node.peers().registry().get(group) else { return false };
    if busy.lock().expect(POISONED).contains(&group) {
        return true;
    }
    let status = local.endpoint.status();
    if status.role != Role::Leader {
        // If this replica becomes the leader, the group is checked again.
        return false;
    }
    let wanted = catalog.view(|catalog| match group {
        LogId::CATALOG => Some(wanted_in_catalog(catalog.nodes())),
        log => catalog.logs().get(&log).map(|log| wanted_in_log(log)),
    });
    let Some(wanted) = wanted else { return false };
    let Some(step) = next_change(&wanted, &status) else { return !is_settled(&wanted, &status) };
    busy.lock().expect(POISONED).insert(group);
    let (busy, of_task) = (Arc::clone(busy), Arc::clone(node));
    node.spawn("membership-step", async move {
        let node = of_task;
        let take = async {
            let Ok(_lock) = node.admit_voters(group, &step).await else { return Ok(false) };
            tracing::info!(group = group.get(), ?step, "changing a membership");
            quipu_protocol::point!("membership-step");
            local.endpoint.change_membership(step).await.map(|()| true)
        };
        let taken = node.environment().clock.timeout(STEP_TIMEOUT, take).await;
        busy.lock().expect(POISONED).remove(&group);
        match taken {
            Ok(Ok(true)) => node.nudge().notify_one(),
            // Retried with the next pass, not at once: the cause may still exist.
            Ok(Ok(false)) => tracing::debug!(group = group.get(), "a new voter lacks chunks of checkpoints"),
            Ok(Err(why)) => tracing::warn!(group = group.get(), why, "changing a membership failed"),
            Err(_) => tracing::warn!(group = group.get(), "changing a membership takes long"),
        }
    });
    true
}

impl Inner {
    /// True if the leader of `log` with this `status` can change its membership now, or is doing so.
    pub(in crate::node) fn has_membership_change(&self, log: LogId, status: &GroupStatus) -> bool {
        let next = self.catalog_log(log).and_then(|log| next_change(&wanted_in_log(&log), status));
        next.is_some() || !status.membership_committed
    }
}

fn wanted_in_log(log: &CatalogLog) -> WantedMembership {
    let voters = log.wanted.iter().map(|place| (place.replica, place.node)).collect();
    WantedMembership { voters, learners: BTreeMap::new() }
}

fn wanted_in_catalog(nodes: &BTreeMap<NodeId, CatalogNode>) -> WantedMembership {
    let replicas = |voter: bool| -> BTreeMap<ReplicaId, NodeId> {
        let chosen = nodes.iter().filter(|(_, node)| node.catalog_voter == voter);
        chosen.map(|(id, node)| (node.catalog_replica, *id)).collect()
    };
    WantedMembership { voters: replicas(true), learners: replicas(false) }
}
