//! Changes the memberships of groups that this node leads, and reports moves and drains that are done.
//!
//! # Invariant
//! A leader never changes the voters back to an outdated plan, although its copy of the catalog may lag. Before it
//! changes the voting nodes, it updates that copy, and it proposes the change only in the term in which it did so.
//! Before it reports a move as done, it confirms that it still leads. So every later leader knows the reported revision
//! of the move, or a newer one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::{LogId, ReplicaId, Term};
use quipu_raft::group::Role;
use quipu_raft::peers::{EndpointError, LocalReplica};
use quipu_state::catalog;
use quipu_storage::journal::ReplicaKey;

use super::last_replica::LastReplicas;
use super::{PASS_INTERVAL, Scope};
use crate::catalog_client::CatalogClient;
use crate::chunks::ChunkReplication;
use crate::context::NodeContext;
use crate::errors::CatalogError;
use crate::leadership::Leadership;
use crate::membership_plan::{Step, depends_on_plan, is_settled, next_step, wanted_in_catalog, wanted_in_log};
use crate::reconcile_queue::ReconcileQueue;

/// Longest wait for one change. If it completes later, the next pass sees that in the group's status.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Groups whose membership may have to change.
#[derive(derive_new::new)]
pub(super) struct Memberships {
    context: Arc<NodeContext>,
    reconcile_queue: Arc<ReconcileQueue>,
    catalog: Arc<CatalogClient>,
    chunk_replication: Arc<ChunkReplication>,
    leadership: Arc<Leadership>,
    last_replicas: Arc<LastReplicas>,
    /// Groups whose membership may not be what it should be.
    #[new(default)]
    unsettled: Mutex<BTreeSet<LogId>>,
    /// Groups whose membership is being changed.
    #[new(default)]
    busy: Mutex<BTreeSet<LogId>>,
}

/// Next task of a group's leader.
#[derive(Clone, Debug, PartialEq)]
enum Work {
    /// Waits for a replica, or for a commit.
    Wait,
    Step(Step),
    /// Tells the catalog that a move or a drain is done.
    Report(Box<Command>),
}

/// The result of one task.
enum Progress {
    /// The next task can follow at once.
    Made,
    /// The task is repeated with the next pass of the reconciler, not at once: the cause may still exist.
    Postponed,
}

/// A task has failed, and is repeated with the next pass of the reconciler.
#[derive(Debug, thiserror::Error)]
enum WorkError {
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// The group did not accept a change, or did not confirm its leader.
    #[error(transparent)]
    Group(#[from] EndpointError),
}

impl Memberships {
    /// Makes the next change in each group that this node leads: in those of `scope`, and in
    /// those that were not finished before.
    pub(super) fn advance(self: &Arc<Self>, scope: &Scope) {
        let mut unsettled = self.unsettled.lock();
        match scope {
            Scope::All => unsettled.extend(self.context.peers().registry().all().into_iter().map(|(group, _)| group)),
            Scope::Groups(groups) => unsettled.extend(groups),
        }
        if self.catalog.view(|catalog| catalog.emptied_nodes().next()).flatten().is_some() {
            unsettled.insert(LogId::CATALOG);
        }
        for group in std::mem::take(&mut *unsettled) {
            if self.change_next(group) {
                unsettled.insert(group);
            }
        }
    }

    /// Makes the next change in `group` if this node leads it. Returns true if more changes may
    /// follow.
    fn change_next(self: &Arc<Self>, group: LogId) -> bool {
        let Some(local) = self.context.peers().registry().get(group) else { return false };
        if self.busy.lock().contains(&group) {
            return true;
        }
        let Some((term, work)) = self.work_of(group, &local) else { return false };
        let was_idle = self.busy.lock().insert(group);
        assert!(was_idle, "group {group} changes its membership one step at a time");
        let this = Arc::clone(self);
        self.context.spawn("membership-step", async move {
            let outcome =
                this.context.clock().timeout(STEP_TIMEOUT, Box::pin(this.run(group, &local, term, work))).await;
            this.busy.lock().remove(&group);
            if let Ok(Err(_)) = outcome {
                quipu_protocol::point!("membership-step-failed", group = group.get());
            }
            match outcome {
                Ok(Ok(Progress::Made)) => this.reconcile_queue.request_pass(),
                Ok(Ok(Progress::Postponed)) => {
                    tracing::debug!(group = group.get(), "a change of a membership has to wait");
                }
                Ok(Err(error)) => {
                    tracing::warn!(group = group.get(), why = error.to_string(), "changing a membership failed");
                }
                Err(_) => tracing::warn!(group = group.get(), "changing a membership takes long"),
            }
        });
        true
    }

    /// Returns the term in which `local` leads, and its next task. `None` if it does not lead, or has nothing to do. If
    /// it becomes the leader later, the group is checked again.
    fn work_of(&self, group: LogId, local: &LocalReplica) -> Option<(Term, Work)> {
        self.work_with(group, local, &self.leadership.following(local))
    }

    /// Like [`work_of`](Self::work_of), but assumes that exactly the replicas in `following` answer the leader.
    fn work_with(&self, group: LogId, local: &LocalReplica, following: &BTreeSet<ReplicaId>) -> Option<(Term, Work)> {
        let status = local.endpoint.status();
        if status.role != Role::Leader {
            return None;
        }
        let work = self.catalog.view(|catalog| {
            let log = catalog.logs().get(&group).map(Box::as_ref);
            let (wanted, report) = match group {
                LogId::CATALOG => {
                    (wanted_in_catalog(catalog.nodes()), catalog.emptied_nodes().next().map(catalog::finish_drain))
                }
                _ => (
                    wanted_in_log(log?, catalog.nodes()),
                    log?.moving.as_ref().map(|moving| catalog::finish_move(group, moving.revision)),
                ),
            };
            let is_unreliable = |node| self.context.peers().reliability().is_unreliable(node);
            match next_step(&wanted, log, &status, following, &is_unreliable) {
                Some(step) => Some(Work::Step(step)),
                None if is_settled(&wanted, &status) => report.map(Box::new).map(Work::Report),
                None => Some(Work::Wait),
            }
        });
        Some((status.term, work.flatten()?))
    }

    /// Sends heartbeats, and returns true once enough replicas have answered them that `task` is still the next one.
    /// Earlier answers do not count: those replicas may have died since, and a set of voters without a majority cannot
    /// undo the change.
    async fn followers_confirm(&self, group: LogId, local: &LocalReplica, task: (Term, Work)) -> bool {
        let clock = self.context.clock();
        let began = clock.monotonic();
        local.endpoint.send_heartbeats();
        let confirmed = async {
            loop {
                let changes = local.endpoint.status_changes();
                let ages = local.endpoint.follower_ages();
                let waited = clock.monotonic().saturating_sub(began);
                let following = ages.into_iter().filter(|(_, age)| *age <= waited).map(|(replica, _)| replica);
                if self.work_with(group, local, &following.chain([local.replica]).collect()).as_ref() == Some(&task) {
                    return;
                }
                changes.await;
            }
        };
        clock.timeout(self.context.config().group.election_max, confirmed).await.is_ok()
    }

    /// Does `work`, as the leader of `term`.
    async fn run(&self, group: LogId, local: &LocalReplica, term: Term, work: Work) -> Result<Progress, WorkError> {
        let is_still_due = || self.work_of(group, local) == Some((term, work.clone()));
        match &work {
            Work::Wait => {
                let has_ended = async {
                    loop {
                        let changes = local.endpoint.status_changes();
                        if !is_still_due() {
                            return;
                        }
                        changes.await;
                    }
                };
                if self.context.clock().timeout(PASS_INTERVAL, has_ended).await.is_err() {
                    return Ok(Progress::Postponed);
                }
            }
            Work::Step(Step::HandOver(to)) => {
                if !self.leadership.transfer(group, local, *to).await {
                    return Ok(Progress::Postponed);
                }
            }
            Work::Step(Step::Change(change)) => {
                if depends_on_plan(change, &local.endpoint.status().membership) {
                    self.catalog.refresh().await?;
                    if !is_still_due() || !self.followers_confirm(group, local, (term, work.clone())).await {
                        return Ok(Progress::Postponed);
                    }
                }
                let Ok(_lock) = self.chunk_replication.admit_voters(group, change).await else {
                    return Ok(Progress::Postponed);
                };
                let key = ReplicaKey { group, replica: local.replica };
                if !self.last_replicas.allows(key, change) {
                    return Ok(Progress::Postponed);
                }
                tracing::info!(group = group.get(), step = ?change, "changing a membership");
                quipu_protocol::point!("membership-step");
                local.endpoint.change_membership(change.clone(), term).await?;
            }
            Work::Report(report) => {
                local.endpoint.confirm_leadership().await?;
                if !is_still_due() {
                    return Ok(Progress::Postponed);
                }
                self.catalog.change_and_wait(Command::clone(report)).await?;
            }
        }
        Ok(Progress::Made)
    }
}
