//! Stops the replicas of idle logs, and starts them again when they are needed.
//!
//! ```text
//!   a request in its turn, a message ────┐
//!                                        ▼
//!   comparison ─▶ checks, N at a time ─▶ wake ─▶ election ─▶ … ─▶ idle ─▶ asleep
//!       ▲            ▲                                                     │
//!       │            └──────────── now, and when retention is due ─────────┤
//!       └────────────── a member may lack entries; a start of the node ────┘
//! ```
//!
//! For Raft, a sleep is a clean stop and a wake-up is a restart: the replica comes back as a
//! follower, with the vote and the entries in its journal. Every leader wins an election in a new
//! term. So a lost, late or repeated message of this module costs time, but never safety.
//!
//! # Invariant
//! A sleeping replica that lacks committed entries has a check scheduled, or a replica that has
//! them is awake or will compare its last entry with it. Nothing is stored for this: a node
//! checks and compares all replicas after its start.

mod admission;
mod checks;
mod comparison;
mod idle;
mod newest;
mod wake;

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::Term;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::peer::Sleep;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::OwnedSemaphorePermit;

use super::Inner;
use crate::peers::SleepControl;

pub use admission::WakeLane;
pub(super) use admission::{QueueTimeout, WakeAdmission};
pub(super) use comparison::Uncompared;
pub(super) use newest::NewestChecks;

/// Longest wait of a request for a replica that is being started.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(2);

/// Reason for the start of a replica.
pub(super) enum Cause {
    /// It belongs to a coordinator, or the node keeps all logs awake.
    NeverSleeps,
    /// A client needs it.
    Request {
        /// Limits the number of elections for clients; `None` for a new log.
        permit: Option<OwnedSemaphorePermit>,
    },
    /// Another replica has sent a message, and leads or is being elected.
    Message {
        /// Limits the number of such starts.
        permit: OwnedSemaphorePermit,
    },
    /// A check has found work.
    Work {
        /// Limits the number of such replicas.
        permit: OwnedSemaphorePermit,
        /// True if this replica should lead: a trim is due by its node's clock.
        should_lead: bool,
    },
}

/// Starts the tasks that look after sleeping replicas.
pub(super) fn spawn_tasks(node: &Arc<Inner>) {
    node.peers.registry().set_sleep_control(Arc::<Inner>::downgrade(node));
    node.spawn("sleep-checks", checks::run(Arc::clone(node)));
    node.spawn("sleep-comparison", comparison::run(Arc::clone(node)));
    node.spawn("newest-checks", newest::run(Arc::clone(node)));
}

impl Inner {
    /// Time within which a reachable majority elects a leader, even after split votes.
    pub(super) fn election_limit(&self) -> Duration {
        self.config.group.election_max * 4
    }
}

impl SleepControl for Inner {
    fn wake_for_message(self: Arc<Self>, key: ReplicaKey, leader_term: Option<Term>) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.wake_unless_late(key, leader_term).await })
    }

    fn on_wake(self: Arc<Self>, key: ReplicaKey) -> BoxFuture<'static, bool> {
        Box::pin(async move { self.campaign_once(key).await })
    }

    fn on_sleep(self: Arc<Self>, key: ReplicaKey, request: Sleep) -> Option<bool> {
        self.answer_sleep(key, request)
    }
}
