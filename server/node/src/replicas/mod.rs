//! Runs the replicas of a node: starts them, stops those of idle logs, and wakes them when they are needed.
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
//! # Invariants
//! - A sleeping replica that lacks committed entries has a check scheduled, or a replica that has them is awake or will
//!   compare its last entry with it. Nothing is stored for this: a node checks and compares all replicas after its start.
//! - Periodic work visits only the replicas that are awake.
//! - Wake-ups, elections and rounds of messages in progress are bounded on each node. Each place expires, so that logs
//!   without a majority block no others. The catalog and the coordinators need no place.

mod admission;
mod beat;
mod checks;
mod election_permits;
mod elections;
mod followers;
mod idle;
mod log_reader;
mod ranges;
mod restarts;
mod sorting;
mod space_watch;
mod start;
mod wake;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use admission::WakeAdmission;
use election_permits::ElectionPermit;
use quipu_formats::peer::Sleep;
use quipu_protocol::Term;
use quipu_protocol::environment::BoxFuture;
use quipu_raft::gauge::Gauge;
use quipu_raft::peers::SleepControl;
use quipu_state::RoundBudget;
use quipu_storage::journal::{EntryId, ReplicaKey};
use tokio::sync::OwnedSemaphorePermit;

use crate::archives::Archives;
use crate::catalog_client::CatalogClient;
use crate::chunks::Chunks;
use crate::comparisons::Comparisons;
use crate::context::NodeContext;
use crate::leadership::Leadership;
use crate::reconcile_queue::ReconcileQueue;
use crate::table::{CheckQueue, ReplicaTable, RunState};

pub(crate) use admission::QueueTimeout;
pub use admission::WakeLane;
pub use followers::ReadFrom;
pub use log_reader::LogReader;
pub use ranges::WaitEnd;
#[cfg(test)]
pub(crate) use start::FirstRole;
pub(crate) use start::prepare_start;

/// Longest wait of a request for a replica that is being started.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// Reason for the start of a replica.
enum Cause {
    /// A crash has left the replica with uncommitted entries. Both permits of its check last only until the log has a
    /// leader, because the log's clients will probably keep it awake.
    Interruption { permits: BackgroundPermits },
    /// The replica belongs to a coordinator, or the node keeps all logs awake.
    NeverSleeps,
    /// A client needs the replica.
    Request {
        /// Limits the number of elections for clients; `None` for a new log.
        permit: Option<ElectionPermit>,
    },
    /// Another replica has sent a message, and leads or is being elected.
    Message {
        /// Limits the number of starts that messages cause.
        permit: OwnedSemaphorePermit,
    },
    /// A check has found work.
    Work {
        permits: BackgroundPermits,
        /// True if this replica should lead: a trim is due by its node's clock.
        should_lead: bool,
    },
}

/// The permits that a check passes on to the replica that it wakes.
struct BackgroundPermits {
    /// Limits the number of replicas that are awake for background work.
    work: OwnedSemaphorePermit,
    /// Limits the number of their elections. It ends with the election, so that slow work does not hold up the checks.
    election: ElectionPermit,
}

/// Starts and stops the replicas in the table.
#[derive(derive_new::new)]
pub(crate) struct Replicas {
    #[new(value = "archives.chunks()")]
    chunks: Arc<Chunks>,
    #[new(value = "WakeAdmission::new(context.config())")]
    wake_admission: WakeAdmission,
    context: Arc<NodeContext>,
    reconcile_queue: Arc<ReconcileQueue>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    archives: Arc<Archives>,
    comparisons: Arc<Comparisons>,
    leadership: Arc<Leadership>,
    /// Limits the rounds of messages about sleep and wake-ups that are in progress.
    #[new(default)]
    rounds: RoundBudget,
    #[new(default)]
    wake_ups: AtomicU64,
}

impl Replicas {
    pub(crate) fn comparisons(&self) -> &Arc<Comparisons> {
        &self.comparisons
    }

    pub(crate) fn archives(&self) -> &Arc<Archives> {
        &self.archives
    }

    /// Lets peers address replicas that do not run, also before the catalog is known.
    pub(crate) fn answer_peers(self: &Arc<Self>) {
        self.context.peers().registry().set_sleep_control(Arc::<Self>::downgrade(self));
    }

    /// Starts the task that checks sleeping replicas for work.
    pub(crate) fn spawn_checks(self: &Arc<Self>) {
        for queue in CheckQueue::ALL {
            self.context.spawn("sleep-checks", Arc::clone(self).run_checks(queue));
        }
    }

    /// Number of times that a sleeping replica was started.
    pub(crate) fn wake_ups(&self) -> u64 {
        self.wake_ups.load(Ordering::Relaxed)
    }

    pub(crate) fn gauges(&self) -> impl Iterator<Item = Gauge> {
        [self.rounds.gauge()].into_iter().chain(self.wake_admission.gauges())
    }

    /// The queue through which replicas ask for the reconciler.
    pub(crate) fn reconcile_queue(&self) -> &Arc<ReconcileQueue> {
        &self.reconcile_queue
    }
}

impl SleepControl for Replicas {
    fn wake_for_message(self: Arc<Self>, key: ReplicaKey, leader_term: Option<Term>) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.wake_unless_late(key, leader_term).await })
    }

    fn on_wake(self: Arc<Self>, key: ReplicaKey) -> BoxFuture<'static, bool> {
        Box::pin(async move { self.campaign_once(key).await })
    }

    fn on_sleep(self: Arc<Self>, key: ReplicaKey, request: Sleep) -> Option<bool> {
        self.answer_sleep(key, request)
    }

    fn accepts_candidate(&self, key: ReplicaKey, last: Option<EntryId>) -> Option<bool> {
        let journal = self.context.journal();
        let has_failed = matches!(self.table.state(key), Some(RunState::Failed { .. }));
        let can_lead = !has_failed && journal.damage(key).is_none() && journal.stalled().is_none();
        // A candidate is acceptable if its last entry is at least as new as everything that is durable here.
        journal.replica(key).filter(|_| can_lead).map(|own| own.durable.max(own.snapshot) <= last)
    }
}
