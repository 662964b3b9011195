//! Changes the memberships of groups that this node leads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::LogId;

use super::Scope;
use crate::catalog::Catalog;
use crate::group::{Group, Role};
use crate::node::checkpoints::Checkpoints;
use crate::node::context::NodeContext;
use crate::node::membership_plan::{is_settled, next_change, wanted_in_catalog, wanted_in_log};
use crate::node::reconcile_queue::ReconcileQueue;

/// Longest wait for one change. Its effect is visible in any case.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Groups whose membership may have to change.
pub(super) struct Memberships {
    context: Arc<NodeContext>,
    reconcile_queue: Arc<ReconcileQueue>,
    checkpoints: Arc<Checkpoints>,
    /// Groups whose membership may not be what it should be.
    unsettled: BTreeSet<LogId>,
    /// Groups whose membership is being changed.
    busy: Arc<Mutex<BTreeSet<LogId>>>,
}

impl Memberships {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        reconcile_queue: &Arc<ReconcileQueue>,
        checkpoints: &Arc<Checkpoints>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            reconcile_queue: Arc::clone(reconcile_queue),
            checkpoints: Arc::clone(checkpoints),
            unsettled: BTreeSet::new(),
            busy: Arc::default(),
        }
    }

    /// Makes the next change in each group that this node leads: in those of `scope`, and in
    /// those that were not finished before.
    pub(super) fn advance(&mut self, catalog: &Group<Catalog>, scope: &Scope) {
        match scope {
            Scope::All => {
                self.unsettled.extend(self.context.peers().registry().all().into_iter().map(|(group, _)| group));
            }
            Scope::Groups(groups) => self.unsettled.extend(groups),
        }
        let mut unsettled = std::mem::take(&mut self.unsettled);
        unsettled.retain(|group| self.change_next(catalog, *group));
        self.unsettled = unsettled;
    }

    /// Makes the next change in `group` if this node leads it. Returns true if more changes may
    /// follow.
    fn change_next(&self, catalog: &Group<Catalog>, group: LogId) -> bool {
        let Some(local) = self.context.peers().registry().get(group) else { return false };
        if self.busy.lock().contains(&group) {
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
        self.busy.lock().insert(group);
        let Self { context, reconcile_queue, checkpoints, busy, .. } = self;
        let context = context.clone();
        let reconcile_queue = reconcile_queue.clone();
        let checkpoints = checkpoints.clone();
        let busy = busy.clone();
        self.context.spawn("membership-step", async move {
            let take = async {
                let Ok(_lock) = checkpoints.admit_voters(group, &step).await else { return Ok(false) };
                tracing::info!(group = group.get(), ?step, "changing a membership");
                quipu_protocol::point!("membership-step");
                local.endpoint.change_membership(step).await.map(|()| true)
            };
            let taken = context.clock().timeout(STEP_TIMEOUT, take).await;
            busy.lock().remove(&group);
            match taken {
                Ok(Ok(true)) => reconcile_queue.request_pass(),
                // Retried with the next pass, not at once: the cause may still exist.
                Ok(Ok(false)) => tracing::debug!(group = group.get(), "a new voter lacks chunks of checkpoints"),
                Ok(Err(why)) => tracing::warn!(group = group.get(), why, "changing a membership failed"),
                Err(_) => tracing::warn!(group = group.get(), "changing a membership takes long"),
            }
        });
        true
    }
}
