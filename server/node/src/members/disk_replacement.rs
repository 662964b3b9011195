//! Checks if a disk may replace another one of the same node.
//!
//! A node that lost its disk comes back with an empty one, and the catalog gives it new
//! replicas in place of the lost ones. The same request comes from a second process that was
//! started with the number of a running node, and from nodes whose list of peers names another
//! cluster by mistake. Their replicas would replace healthy ones, log by log.
//!
//! ```text
//!   another disk ─▶ does the former one answer? ───────── yes ─▶ refuse
//!                        │ no
//!                        ▼
//!                   has it been silent for 4 election
//!                   timeouts, and for 3 s? ────────────── no ──▶ refuse for now
//!                        │ yes
//!                        ▼
//!                   has the new one another address, and
//!                   would a log be lost? ──────────────── yes ─▶ refuse for now
//!                        │ no
//!                        ▼
//!                   do the replicas of the node whose disk
//!                   was replaced last vote again? ─────── no ──▶ refuse for now
//!                        │ yes, or it is the same node
//!                        ▼
//!                     replace
//! ```
//!
//! The catalog's leader checks this before it proposes the command. It checks one disk at a
//! time, because nodes that lost their disks together also ask together. The next check waits
//! until the outcome of the previous one is in the catalog. An operator can override the last
//! two checks (`storage.replaces_lost_disk`), but not the others.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_formats::peer::{Refusal, refusal as refused};
use quipu_formats::stored;
use quipu_protocol::{BootCount, Incarnation, NodeId, Term};
use quipu_raft::peers::refusal;
use quipu_state::catalog::{Catalog, CatalogNode};
use tokio::sync::{OwnedMutexGuard, oneshot};

use super::Members;

/// Longest wait for an answer from a former disk.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// A disk counts as lost once its node has been silent for this many of the longest election
/// timeouts, and for [`MIN_SILENCE`].
const SILENT_TIMEOUTS: u32 = 4;
/// Longer than the usual pauses of a busy node, or of a virtual machine that is moved.
const MIN_SILENCE: Duration = Duration::from_secs(3);

/// Nodes that were silent when another disk asked to replace theirs.
#[derive(Debug, Default)]
pub(super) struct SilentNodes(BTreeMap<NodeId, Silence>);

#[derive(Debug)]
struct Silence {
    disk: Incarnation,
    /// Term during which this node has led the catalog and sent heartbeats without
    /// interruption.
    term: Term,
    since: Duration,
}

impl SilentNodes {
    /// Records that `node` was silent in a check that began at `began`. Returns the length of
    /// its silence until then.
    fn note(
        &mut self,
        node: NodeId,
        disk: Incarnation,
        term: Term,
        began: Duration,
        was_active_since: impl FnOnce(Duration) -> bool,
    ) -> Duration {
        let silence = self.0.entry(node).or_insert(Silence { disk, term, since: began });
        if silence.disk != disk || silence.term != term || was_active_since(silence.since) {
            *silence = Silence { disk, term, since: began };
        }
        began.saturating_sub(silence.since)
    }
}

impl Members {
    /// Checks a registration that would replace a node's disk.
    ///
    /// 1. The former disk must not answer.
    /// 2. It must have been silent for long enough.
    /// 3. Unless an operator has confirmed the loss, the replacement must not endanger a log.
    pub(super) async fn check_replacement(&self, new: &stored::RegisterNode) -> Result<(), Refusal> {
        let node = NodeId::new(new.id);
        let Some(former) = self.catalog.view(|catalog| replaced_by(catalog, new)).flatten() else { return Ok(()) };
        let began = self.context.clock().monotonic();
        if let Some(address) = self.answering_address(node, &former).await {
            let message = format!(
                "node {node} is running with another data directory, at {address}; stop it first, or give this node a \
                 number of its own"
            );
            return Err(refusal(refused::Reason::DiskInUse, message));
        }
        let lost_after = (self.context.config().group.election_max * SILENT_TIMEOUTS).max(MIN_SILENCE);
        if self.silence(node, &former, began) < lost_after {
            let message = format!(
                "node {node} has another data directory, which counts as lost once the node has not answered for \
                 {lost_after:?}"
            );
            return Err(refusal(refused::Reason::NotNow, message));
        }
        if new.replaces_disk {
            return Ok(());
        }
        self.check_no_log_is_endangered(new, &former).await
    }

    /// Refuses a replacement that may be a mistake and would lose a log, or that follows another one too soon.
    async fn check_no_log_is_endangered(
        &self,
        new: &stored::RegisterNode,
        former: &CatalogNode,
    ) -> Result<(), Refusal> {
        let node = NodeId::new(new.id);
        // Another address may mean that a node was started with a mistyped number while the real node restarts.
        let is_doubtful = !former.lacks_disk() && former.address != new.address;
        if is_doubtful && let Some(log) = self.catalog.view(|catalog| log_lost_without(catalog, node)).flatten() {
            let message = format!(
                "node {node} was at {}, and {log} is lost without its data directory there; give this node a number \
                 of its own, or confirm with storage.replaces_lost_disk = true that node {node}'s former disk is lost",
                former.address
            );
            return Err(refusal(refused::Reason::NotNow, message));
        }
        let last = self.catalog.view(|catalog| last_replaced(catalog, node)).flatten();
        if let Some(other) = last
            && !self.votes_again(other).await
        {
            let message = format!(
                "the replicas of node {other}, whose disk was replaced last, do not vote yet, and replacing node \
                 {node}'s as well could leave logs without a majority; wait for node {other}, or confirm with \
                 storage.replaces_lost_disk = true that node {node}'s former disk is lost"
            );
            return Err(refusal(refused::Reason::NotNow, message));
        }
        Ok(())
    }

    /// True if `new` would replace a node's disk.
    pub(crate) fn replaces_disk(&self, new: &stored::RegisterNode) -> bool {
        self.catalog.view(|catalog| replaced_by(catalog, new).is_some()) == Some(true)
    }

    /// Address at which the process on the disk `former` answers, if it does.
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
        let asked = addresses.into_iter().map(|address| async move {
            let answer = self.context.peers().hello(node, &address, ANSWER_TIMEOUT).await.ok()?;
            // A recovered copy of the disk has its incarnation.
            let is_copy = self.context.peers().cluster().is_some_and(|own| answer.recovered_from.contains(&own.get()));
            (Incarnation::new(answer.incarnation) == former.incarnation && !is_copy).then_some(address)
        });
        let answers = futures_util::future::join_all(asked).await;
        if let Some(address) = answers.into_iter().flatten().next() {
            return Some(address);
        }
        // The address may lead to the new process by now. But the catalog's leader sends
        // heartbeats to every node, over connections that still lead to the former one.
        let until = began + self.context.config().group.heartbeat * 2;
        clock.sleep(until.saturating_sub(clock.monotonic())).await;
        self.context.peers().was_active_since(former.incarnation, began).then(|| "an unknown address".to_owned())
    }

    /// Length of the silence of the process on `former` until `began`, the start of a check in
    /// which it did not answer.
    fn silence(&self, node: NodeId, former: &CatalogNode, began: Duration) -> Duration {
        let term = self.catalog.replica().map(|catalog| catalog.status().term).unwrap_or_default();
        let was_active_since = |since| self.context.peers().was_active_since(former.incarnation, since);
        self.silent_nodes.lock().note(node, former.incarnation, term, began, was_active_since)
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

/// Name of a log that has no majority without the disk of `node`.
fn log_lost_without(catalog: &Catalog, node: NodeId) -> Option<String> {
    let mut small = catalog.logs().iter().filter(|(_, log)| log.established().count() <= 2);
    let (id, _) = small.find(|(_, log)| log.established().any(|established| established == node))?;
    Some(catalog.group_name(*id))
}

/// The node whose disk was replaced last, unless that is `node`. A new disk gets a new replica
/// of the catalog, and replica ids only grow. Disks that were never started do not count: a
/// [recovery](crate::recovery) registers such disks.
fn last_replaced(catalog: &Catalog, node: NodeId) -> Option<NodeId> {
    let was_started = |member: &CatalogNode| member.boot_count != BootCount::default();
    let replaced = catalog.nodes().iter().filter(|(_, member)| !member.retired.is_empty() && was_started(member));
    let (last, _) = replaced.max_by_key(|(_, member)| member.catalog_replica)?;
    (*last != node).then_some(*last)
}

/// Returns a task that does `work` and then releases `lock`, and a receiver of the result.
pub(crate) fn holding<T: Send + 'static>(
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
        let (task, outcome) = holding(Arc::clone(&lock).try_lock_owned().expect("it is free"), committed);
        let mut task = Box::pin(task);
        assert!((&mut task).now_or_never().is_none());
        drop(outcome);
        assert!(lock.try_lock().is_err());
        commit.send(()).expect("the task still waits");
        assert!(task.now_or_never().is_some());
        assert!(lock.try_lock().is_ok());
    }

    #[test]
    fn silence_of_a_node_counts_from_the_first_check_after_its_last_message() {
        let node = NodeId::new(2);
        let disk = Incarnation::new(10);
        let term = Term::new(3);
        let second = Duration::from_secs;
        let never = |_: Duration| false;
        let mut silent = SilentNodes::default();
        assert_eq!(silent.note(node, disk, term, second(1), never), second(0));
        assert_eq!(silent.note(node, disk, term, second(3), never), second(2));
        // The node was only paused, and sent a message between two checks.
        assert_eq!(silent.note(node, disk, term, second(6), |since| since <= second(5)), second(0));
        assert_eq!(silent.note(node, disk, term, second(8), never), second(2));
        // Another leader may not have sent it anything.
        assert_eq!(silent.note(node, disk, Term::new(4), second(9), never), second(0));
        assert_eq!(silent.note(node, Incarnation::new(11), Term::new(4), second(12), never), second(0));
    }
}
