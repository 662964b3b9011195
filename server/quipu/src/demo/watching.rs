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

/// The result of one check of the log's state.
enum Seen<T> {
    Reached(T),
    /// The wait goes on. Its time limit starts again whenever `progress` changes.
    Waiting {
        progress: u64,
    },
}

impl Watcher<'_> {
    /// Polls the log's description until `seen` returns [`Seen::Reached`]. Fails after [`PROGRESS_TIMEOUT`] without
    /// progress. `what` describes the goal in that error.
    async fn until<T>(&self, what: &str, mut seen: impl FnMut(&LogDescription) -> Seen<T>) -> Result<T, Failure> {
        let clock = &self.environment.clock;
        let mut progress = 0;
        let mut since = clock.monotonic();
        loop {
            // Right after a crash, no node may respond.
            if let Ok(description) = self.client.describe_log(self.log).await {
                match seen(&description) {
                    Seen::Reached(found) => return Ok(found),
                    Seen::Waiting { progress: now } if now != progress => {
                        progress = now;
                        since = clock.monotonic();
                    }
                    Seen::Waiting { .. } => {}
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
            Some(leader) if Some(leader) != lost => Seen::Reached((leader, description.term.get())),
            _ => Seen::Waiting { progress: 0 },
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
        let seen = |description: &LogDescription| match on(description, node) {
            Some(replica) => Seen::Reached(replica.replica),
            None => Seen::Waiting { progress: 0 },
        };
        self.until("the node has a replica", seen).await
    }

    /// Waits until the replica on `node` has all records.
    pub(super) async fn caught_up(&self, node: NodeId) -> Result<(), Failure> {
        let seen = |description: &LogDescription| match on(description, node) {
            Some(replica) if votes(replica) && replica.end == description.range.end() => Seen::Reached(()),
            Some(replica) => Seen::Waiting { progress: replica.end.get() },
            None => Seen::Waiting { progress: 0 },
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
                return Seen::Waiting { progress: 0 };
            };
            let stage = if replica.end != description.range.end() {
                Resync::Learns
            } else if votes(replica) {
                Resync::Votes
            } else {
                Resync::CaughtUp
            };
            bar.set_length(description.range.end().get());
            bar.set_position(replica.end.get());
            if reported < Some(stage) {
                reported = Some(stage);
                on_stage(stage, replica.replica);
            }
            let lost_is_gone = description.replicas.iter().all(|replica| replica.replica != lost);
            if stage == Resync::Votes && lost_is_gone {
                return Seen::Reached(());
            }
            // The 1 makes the appearance of the new replica count as progress, even while it has no records.
            Seen::Waiting { progress: replica.end.get() + 1 }
        };
        self.until("the node has resynced", seen).await
    }
}

/// Stage of a replica that started without data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resync {
    /// The replica exists, and receives the log.
    Learns,
    /// The replica has all records, but does not vote yet.
    CaughtUp,
    /// The replica has all records, and votes.
    Votes,
}

/// Returns the newest replica on `node`.
fn on(description: &LogDescription, node: NodeId) -> Option<&ReplicaDescription> {
    description.replicas.iter().filter(|replica| replica.node == node).max_by_key(|replica| replica.replica)
}

fn votes(replica: &ReplicaDescription) -> bool {
    replica.state.is_healthy() && matches!(replica.role, Some(ReplicaRole::Leader | ReplicaRole::Follower))
}
