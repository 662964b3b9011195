//! Checks if a disk may replace another one of the same node.
//!
//! A node that lost its disk comes back with an empty one, and the catalog gives it new
//! replicas in place of the lost ones. The same request comes from a second process that was
//! started with the number of a running node, and from nodes whose list of peers names another
//! cluster by mistake, and from a node whose volume is not mounted. Their replicas would replace healthy ones, log by log.
//!
//! ```text
//!   a new disk ───▶ does the old disk answer? ─────────── yes ─▶ refuse
//!                        │ no
//!                        ▼
//!                   has it been silent for 4 election
//!                   timeouts, and for 3 s? ────────────── no ──▶ refuse for now
//!                        │ yes
//!                        ▼
//!                   would a log be left without a
//!                   majority that answers and votes? ──── yes ─▶ wait for an operator
//!                        │ no
//!                        ▼
//!                   are the replicas of the node whose disk
//!                   was replaced last voters again? ───── no ──▶ refuse for now
//!                        │ yes, or it is the same node
//!                        ▼
//!                     replace
//! ```
//!
//! The silence counts from the disk's last message, and not from the first request of the new disk. So a disk that was
//! lost some time ago is replaced at once.
//!
//! The catalog's leader checks this before it proposes the command. It checks one disk at a time, because nodes that
//! lost their disks together also ask together. The next check waits until the outcome of the previous one is in the
//! catalog. An operator can override the last two checks (`quipu node confirm-loss`), but not the others. A
//! confirmation is for one empty disk that waits at that moment, so that it cannot cover a later mistake.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::peer::{Refusal, refusal as refused};
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::v1::waiting_node::Need;
use quipu_protocol::{BootCount, Incarnation, NodeId, v1};
use quipu_raft::peers::refusal;
use quipu_state::catalog::{Catalog, CatalogNode};
use tokio::sync::{OwnedMutexGuard, oneshot};

use super::Members;
use super::silence::{CHECK_INTERVAL, Check, SilentNodes};
use crate::catalog_client::unexpected;
use crate::errors::PlacementError;
use crate::readiness::{MAX_NAMED, problem};

/// Longest wait for an answer from an old disk.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// A disk counts as lost once its node has been silent for this many of the longest election
/// timeouts, and for [`MIN_SILENCE`].
const SILENT_TIMEOUTS: u32 = 4;
/// Number of heartbeat intervals in which a running node is expected to answer the catalog's leader.
const HEARTBEATS_TO_WAIT: u32 = 2;
/// Shortest silence after which a disk counts as lost. It exceeds the usual pauses of a busy node, or of a virtual
/// machine that is migrated.
const MIN_SILENCE: Duration = Duration::from_secs(3);

impl Members {
    /// Records the silences of all disks, for as long as no other node leads the catalog.
    pub(crate) async fn watch_silences(&self) {
        let clock = self.context.clock();
        loop {
            clock.sleep(CHECK_INTERVAL).await;
            let now = clock.monotonic();
            let Some(catalog) = self.catalog.replica() else { continue };
            let has_other_leader = catalog.status().leader.is_some_and(|(_, node)| !self.context.is_me(node));
            if has_other_leader {
                // The disks may answer that leader, and never send anything to this node.
                *self.silent_nodes.lock() = SilentNodes::default();
                continue;
            }
            let disks: Vec<(NodeId, Incarnation)> =
                catalog.view(|catalog| catalog.nodes().iter().map(|(id, node)| (*id, node.incarnation)).collect());
            for (node, disk) in disks {
                self.record_silence(node, disk, now);
            }
        }
    }

    /// Checks a registration that would replace a node's disk.
    ///
    /// 1. The old disk must not answer.
    /// 2. The old disk must have been silent for long enough.
    /// 3. Unless an operator has confirmed the loss, the replacement must not endanger a log.
    pub(super) async fn check_replacement(&self, new: &stored::RegisterNode) -> Result<(), Refusal> {
        let node = NodeId::new(new.id);
        // Without a running catalog nothing is replaced, since the command cannot be proposed either.
        let replaced = self.catalog.view(|catalog| replaced_by(catalog, new)).flatten();
        let Some(former) = replaced else { return Ok(()) };
        self.check_old_disk_is_lost(node, &former).await?;
        let is_confirmed_by_operator = new.replaces_disk;
        if is_confirmed_by_operator {
            return Ok(());
        }
        self.check_no_log_is_lost(node, &former).await?;
        self.check_last_replacement_is_complete(node).await
    }

    /// Refuses the replacement while the old disk of `node` answers, or has not been silent for long enough.
    async fn check_old_disk_is_lost(&self, node: NodeId, former: &CatalogNode) -> Result<(), Refusal> {
        let began = self.context.clock().monotonic();
        if let Some(address) = self.answering_address(node, former).await {
            let message = format!(
                "node {node} is running with another data directory, at {address}; stop it first, or give this node a \
                 number of its own"
            );
            return Err(refusal(refused::Reason::DiskInUse, message));
        }
        let lost_after = (self.context.config().group.election_max * SILENT_TIMEOUTS).max(MIN_SILENCE);
        if self.record_silence(node, former.incarnation, began) < lost_after {
            let message = format!(
                "node {node} has another data directory, which counts as lost once the node has not answered for \
                 {lost_after:?}"
            );
            return Err(refusal(refused::Reason::NotNow, message));
        }
        Ok(())
    }

    /// Refuses a replacement that would lose a log. An empty directory does not prove that the former one is gone: a
    /// wrong mount or a mistyped id gives the same evidence.
    async fn check_no_log_is_lost(&self, node: NodeId, former: &CatalogNode) -> Result<(), Refusal> {
        let endangered = self.logs_that_need(node).await;
        let Some(v1::GroupProblem { name: log, .. }) = endangered.first.first() else { return Ok(()) };
        let message = format!(
            "the data directory is empty, and {log} has no majority without the one that node {node} had at {}. Mount that \
             directory, or give this node a number of its own. If it is gone for good, run `quipu node confirm-loss \
             {node}`",
            former.address
        );
        Err(refusal(refused::Reason::LossNotConfirmed, message))
    }

    /// Replaces the disk of `node` by the empty one that waits for a confirmation, if that is `disk`. Without a `disk`,
    /// only returns the waiting one and the logs that would be lost.
    pub(crate) async fn confirm_disk_loss(
        &self,
        node: NodeId,
        disk: Option<Incarnation>,
    ) -> Result<v1::ConfirmDiskLossResponse, PlacementError> {
        let refused = |reason: String| PlacementError::Refused(v1::Error::invalid_argument("node", reason));
        self.catalog.refresh().await?;
        if let Some(disk) = disk
            && self.catalog.view(|catalog| catalog.has_disk(node, disk)) == Some(true)
        {
            return Ok(v1::ConfirmDiskLossResponse { disk: disk.get(), lost: None });
        }
        let mut waiting = self.reports.cluster_status().await.waiting_nodes;
        waiting.retain(|waiting| waiting.id == node.get() && waiting.need() == Need::Confirmation);
        let waiting = match waiting.as_slice() {
            [only] if disk.is_none_or(|disk| disk.get() == only.disk) => only,
            [] => {
                return Err(refused(format!(
                    "node {node} does not wait for a confirmation. Start it with an empty data directory. If it runs \
                     already, try again in a few seconds: the cluster first makes sure that its former disk is silent"
                )));
            }
            _ => return Err(refused(format!("node {node} has just had another empty data directory: try again soon"))),
        };
        let lost = self.logs_that_need(node).await;
        if disk.is_some() {
            self.register_waiting(waiting).await?;
            tracing::warn!(node = node.get(), lost_logs = lost.count, "an operator has confirmed the loss of a disk");
        }
        Ok(v1::ConfirmDiskLossResponse { disk: waiting.disk, lost: Some(lost) })
    }

    /// Names the logs that have no majority without the disk of `node`. Replicas on nodes that are silent, or that still
    /// copy their logs, do not count: those nodes may have lost their disks too.
    async fn logs_that_need(&self, node: NodeId) -> v1::GroupProblems {
        let members: Vec<NodeId> =
            self.catalog.view(|catalog| catalog.nodes().keys().copied().collect()).unwrap_or_default();
        let others = members.into_iter().filter(|other| *other != node);
        let checks = others.map(|other| async move { self.votes_again(other).await.then_some(other) });
        let voting: BTreeSet<NodeId> = futures_util::future::join_all(checks).await.into_iter().flatten().collect();
        let endangered = self.catalog.view(|catalog| {
            let mut endangered = v1::GroupProblems::default();
            for (group, log) in catalog.logs() {
                // After a recovery, logs continue without the nodes that have not joined again.
                let replicas: Vec<NodeId> = log.established().filter(|holder| !catalog.lacks_disk(*holder)).collect();
                let left = replicas.iter().filter(|holder| voting.contains(holder)).count();
                if !replicas.contains(&node) || 2 * left > replicas.len() {
                    continue;
                }
                endangered.count += 1;
                if endangered.first.len() < MAX_NAMED {
                    let reason = format!("{left} of {} replicas would be left", replicas.len());
                    endangered
                        .first
                        .push(v1::GroupProblem { name: catalog.group_name(*group), ..problem(*group, reason) });
                }
            }
            endangered
        });
        endangered.unwrap_or_default()
    }

    /// Registers the disk of a `waiting` node on its behalf. Its next request to join then finds it registered.
    async fn register_waiting(&self, waiting: &v1::WaitingNode) -> Result<(), PlacementError> {
        let zone_of_node = |catalog: &Catalog| Some(catalog.nodes().get(&NodeId::new(waiting.id))?.zone.clone());
        let registration = stored::RegisterNode {
            id: waiting.id,
            address: waiting.address.clone(),
            incarnation: waiting.disk,
            // The node registers its true start when it joins.
            boot_count: 1,
            zone: self.catalog.view(zone_of_node).flatten().unwrap_or_default(),
            replaces_disk: true,
            ..stored::RegisterNode::default()
        };
        match self.change_checked(Command::RegisterNode(registration)).await? {
            Outcome::Joined(_) => Ok(()),
            Outcome::Refusal(refusal) if refusal.reason() == refused::Reason::NotNow => {
                Err(PlacementError::Refused(v1::Error::unavailable(refusal.message)))
            }
            Outcome::Refusal(refusal) => {
                Err(PlacementError::Refused(v1::Error::invalid_argument("node", refusal.message)))
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// Refuses to replace the disk of `node` until the replicas of the previously replaced disk are voters again.
    async fn check_last_replacement_is_complete(&self, node: NodeId) -> Result<(), Refusal> {
        let last = self.catalog.view(|catalog| last_replaced(catalog, node)).flatten();
        if let Some(other) = last
            && !self.votes_again(other).await
        {
            let message = format!(
                "the replicas of node {other}, whose disk was replaced last, do not vote yet, and replacing node \
                 {node}'s as well could leave logs without a majority; wait for node {other}, or run `quipu \
                 node confirm-loss {node}` if node {node}'s former data directory is gone for good"
            );
            return Err(refusal(refused::Reason::LossNotConfirmed, message));
        }
        Ok(())
    }

    /// Returns true if the registration `new` would replace a node's disk.
    pub(crate) fn would_replace_disk(&self, new: &stored::RegisterNode) -> bool {
        self.catalog.view(|catalog| replaced_by(catalog, new).is_some()) == Some(true)
    }

    /// Looks for a running process on the old disk of `node`, which `former` describes. Returns the text that names its
    /// address in an error message, or `None` if it is silent. The text is "an unknown address" if the process only
    /// answers heartbeats.
    async fn answering_address(&self, node: NodeId, former: &CatalogNode) -> Option<String> {
        // The node may not reach its own address, and it sends itself no heartbeats.
        if self.context.is_me(node) && self.context.disk_incarnation() == former.incarnation {
            return Some(former.address.clone());
        }
        let clock = self.context.clock();
        let began = clock.monotonic();
        let mut addresses = vec![former.address.clone()];
        if let Some(address) = self.context.peers().address(node).filter(|address| *address != former.address) {
            addresses.push(address);
        }
        let calls = addresses.into_iter().map(|address| async move {
            let answer = self.context.peers().hello(node, &address, ANSWER_TIMEOUT).await.ok()?;
            // A recovered copy has the same incarnation as the original disk, so it has to be excluded.
            let is_copy = self.context.peers().cluster().is_some_and(|own| answer.recovered_from.contains(&own.get()));
            (Incarnation::new(answer.incarnation) == former.incarnation && !is_copy).then_some(address)
        });
        let answers = futures_util::future::join_all(calls).await;
        if let Some(address) = answers.into_iter().flatten().next() {
            return Some(address);
        }
        // The address may lead to the new process by now. But the catalog's leader sends heartbeats to every node, over
        // connections that still lead to the old process.
        let until = began + self.context.config().group.heartbeat * HEARTBEATS_TO_WAIT;
        clock.sleep(until.saturating_sub(clock.monotonic())).await;
        self.context.peers().was_active_since(former.incarnation, began).then(|| "an unknown address".to_owned())
    }

    /// Records a check of `disk` that started at `began`. Returns the length of its silence before that check.
    fn record_silence(&self, node: NodeId, disk: Incarnation, began: Duration) -> Duration {
        let catalog = self.catalog.replica().filter(|catalog| catalog.leads() && !catalog.lacks_majority());
        let check = Check { began, led_term: catalog.map(|catalog| catalog.status().term) };
        let was_active_since = |since| self.context.peers().was_active_since(disk, since);
        self.silent_nodes.lock().record(node, disk, check, was_active_since)
    }

    /// True if every replica on `node` is a voter, apart from those of lost logs.
    async fn votes_again(&self, node: NodeId) -> bool {
        let report = self.reports.report_of(node, &[], ANSWER_TIMEOUT).await;
        report.is_some_and(|report| !report.resyncing)
    }
}

/// The node in the catalog whose disk `new` would replace.
fn replaced_by(catalog: &Catalog, new: &stored::RegisterNode) -> Option<CatalogNode> {
    let incarnation = Incarnation::new(new.incarnation);
    let member = catalog.nodes().get(&NodeId::new(new.id))?;
    (member.incarnation != incarnation && !member.retired.contains(&incarnation)).then(|| member.clone())
}

/// Returns the node whose disk was replaced last, unless that is `node`. A new disk gets a new replica of the catalog,
/// and replica ids only grow, so the highest id marks the latest replacement. Disks that were never started do not
/// count: a [recovery](crate::recovery) registers such disks.
fn last_replaced(catalog: &Catalog, node: NodeId) -> Option<NodeId> {
    let was_started = |member: &CatalogNode| member.boot_count != BootCount::default();
    let replaced = catalog.nodes().iter().filter(|(_, member)| !member.retired.is_empty() && was_started(member));
    let (last, _) = replaced.max_by_key(|(_, member)| member.catalog_replica)?;
    (*last != node).then_some(*last)
}

/// Returns a task that runs `work` and then releases `lock`, and a receiver of the result. The spawned task keeps the
/// lock until `work` ends, even if the caller is cancelled.
pub(crate) fn run_with_lock<T: Send + 'static>(
    lock: OwnedMutexGuard<()>,
    work: impl Future<Output = T> + Send + 'static,
) -> (impl Future<Output = ()> + Send + 'static, oneshot::Receiver<T>) {
    let (sender, outcome) = oneshot::channel();
    let task = async move {
        let done = work.await;
        drop(lock);
        // The receiver may be gone.
        let _ = sender.send(done);
    };
    (task, outcome)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;
    use tokio::sync::Mutex;

    use super::*;

    #[test]
    fn next_replacement_waits_for_the_last_one_even_if_its_caller_gave_up() {
        let lock = Arc::new(Mutex::new(()));
        let (commit, committed) = oneshot::channel::<()>();
        let (task, outcome) = run_with_lock(Arc::clone(&lock).try_lock_owned().expect("it is free"), committed);
        let mut task = Box::pin(task);
        assert!((&mut task).now_or_never().is_none());
        drop(outcome);
        assert!(lock.try_lock().is_err());
        commit.send(()).expect("the task still waits");
        assert!(task.now_or_never().is_some());
        assert!(lock.try_lock().is_ok());
    }
}
