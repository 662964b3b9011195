//! Waits for states of the log while nodes fail and return.

use std::time::Duration;

use indicatif::ProgressBar;
use quipu_admin::failure::Failure;
use quipu_protocol::ReplicaId;
use quipu_sdk::{Client, Environment, LogDescription, LogName, NodeId, NodePhase, ReplicaDescription, ReplicaRole};

/// Pause between two requests.
const PAUSE: Duration = Duration::from_millis(20);
/// Maximum time without progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);

/// Polls the state of one log.
pub(super) struct Watcher<'a> {
    pub(super) client: &'a Client,
    pub(super) log: &'a LogName,
    pub(super) environment: &'a Environment,
}

impl Watcher<'_> {
    /// Polls the log until `seen` returns `Ok`. `Err` contains the progress: the time limit starts
    /// again whenever it changes.
    async fn until<T>(
        &self,
        what: &str,
        mut seen: impl FnMut(&LogDescription) -> Result<T, u64>,
    ) -> Result<T, Failure> {
        let clock = &self.environment.clock;
        let mut progress = 0;
        let mut since = clock.monotonic();
        loop {
            // Right after a crash, no node may respond.
            if let Ok(description) = self.client.describe_log(self.log).await {
                match seen(&description) {
                    Ok(found) => return Ok(found),
                    Err(now) if now != progress => {
                        progress = now;
                        since = clock.monotonic();
                    }
                    Err(_) => {}
                }
            }
            if clock.monotonic().saturating_sub(since) > PROGRESS_TIMEOUT {
                return Err(Failure::Unavailable(format!("no progress for {PROGRESS_TIMEOUT:?}: waited until {what}")));
            }
            clock.sleep(PAUSE).await;
        }
    }

    /// Waits for a leader that is not on `lost`. Returns its node and term.
    pub(super) async fn leader_other_than(&self, lost: Option<NodeId>) -> Result<(NodeId, u64), Failure> {
        let seen = |description: &LogDescription| match description.leader {
            Some(leader) if Some(leader) != lost => Ok((leader, description.term.get())),
            _ => Err(0),
        };
        self.until("the log has a leader", seen).await
    }

    /// Waits until `node` is in `phase`, or with `None` until it is removed.
    pub(super) async fn phase(&self, node: NodeId, phase: Option<NodePhase>) -> Result<(), Failure> {
        let clock = &self.environment.clock;
        let reached = async {
            loop {
                let nodes = self.client.placement().describe(None).await?.nodes;
                if nodes.iter().find(|placement| placement.id == node).map(|placement| placement.phase) == phase {
                    return Ok(());
                }
                clock.sleep(PAUSE).await;
            }
        };
        let late = |_| Failure::Unavailable(format!("node {node} has not left within {PROGRESS_TIMEOUT:?}"));
        clock.timeout(PROGRESS_TIMEOUT, reached).await.map_err(late)?
    }

    /// Returns the present replica on `node`.
    pub(super) async fn replica_on(&self, node: NodeId) -> Result<ReplicaId, Failure> {
        let seen = |description: &LogDescription| on(description, node).map(|replica| replica.replica).ok_or(0);
        self.until("the node has a replica", seen).await
    }

    /// Waits until the replica on `node` has all records.
    pub(super) async fn caught_up(&self, node: NodeId) -> Result<(), Failure> {
        let seen = |description: &LogDescription| {
            let replica = on(description, node).ok_or(0_u64)?;
            if votes(replica) && replica.end == description.range.end() { Ok(()) } else { Err(replica.end.get()) }
        };
        self.until("the node has caught up", seen).await
    }

    /// Waits until `node` has another replica than `lost` that votes and has all records, and until
    /// `lost` is removed. Calls `on_stage` once for each stage, and shows the progress on `bar`.
    pub(super) async fn resynced(
        &self,
        node: NodeId,
        lost: ReplicaId,
        bar: &ProgressBar,
        mut on_stage: impl FnMut(Resync, ReplicaId),
    ) -> Result<(), Failure> {
        let mut reported = None;
        let seen = |description: &LogDescription| {
            let Some(replica) = on(description, node).filter(|replica| replica.replica != lost) else {
                return Err(0);
            };
            let is_whole = replica.end == description.range.end();
            let stage = match (is_whole, votes(replica)) {
                (true, true) => Resync::Votes,
                (true, false) => Resync::CaughtUp,
                (false, _) => Resync::Learns,
            };
            bar.set_length(description.range.end().get());
            bar.set_position(replica.end.get());
            if reported < Some(stage) {
                reported = Some(stage);
                on_stage(stage, replica.replica);
            }
            let lost_is_gone = description.replicas.iter().all(|replica| replica.replica != lost);
            if stage == Resync::Votes && lost_is_gone { Ok(()) } else { Err(replica.end.get() + 1) }
        };
        self.until("the node has resynced", seen).await
    }
}

/// Stage of a replica that started without data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resync {
    /// It exists, and receives the log.
    Learns,
    /// It has all records.
    CaughtUp,
    /// It votes.
    Votes,
}

/// Returns the newest replica on `node`.
fn on(description: &LogDescription, node: NodeId) -> Option<&ReplicaDescription> {
    description.replicas.iter().filter(|replica| replica.node == node).max_by_key(|replica| replica.replica)
}

fn votes(replica: &ReplicaDescription) -> bool {
    replica.state.is_healthy() && matches!(replica.role, Some(ReplicaRole::Leader | ReplicaRole::Follower))
}
