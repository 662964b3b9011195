//! A running replica of a coordinator: the requests to its leader, and the leader's background work.
//!
//! | | requests | background work |
//! |---|---|---|
//! | reader groups | `readers` | `maintenance` |
//! | consumer groups | `consumers` | `consumer_expiry` |
//! | writer sessions | `sessions` | `sessions` |
//! | transactions | `transactions`, `cuts` | the node writes the markers |

mod commit_pause;
mod consumer_expiry;
mod consumers;
mod cuts;
mod issued_ids;
mod maintenance;
mod readers;
mod sessions;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::stored::coordinator_command::Command;
use quipu_protocol::environment::{Environment, Task};
use quipu_protocol::{NodeId, ReplicaId, Term};
use quipu_raft::clocks::NodeClock;
use quipu_raft::group::{BarrierError, Group, ProposeError, Resources, Role, StartError, StopReason, Transport};
use quipu_raft::machine::NodeLevel;
use quipu_raft::types::Outcome;

use super::timers::{ConsumerTimers, PerTerm, ReaderTimers, SessionTimers};
use super::{CoordinatorAnswer, GroupCoordinator, Refused, commands};
use crate::catalog::Catalog;

pub use commit_pause::REST_PER_PAUSE;
pub use consumers::{ClassicAssignment, ExpectedProtocol, JoinedGeneration, MemberMetadata, SyncedAssignment};
pub use readers::{JoinedMember, MemberAssignment};
pub use sessions::OpenedSession;

/// Longest wait for a commit of the coordinator. The client then looks for its leader again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

const NO_MAJORITY: &str = "no majority of the replicas responds";

/// A running replica of a coordinator; clones are handles to the same one.
#[derive(Clone)]
pub struct CoordinatorReplica {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Shared,
    _maintenance: Task,
}

/// State that the replica and its background task share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) group: Group<GroupCoordinator>,
    pub(super) catalog: Group<Catalog>,
    pub(super) environment: Environment,
    /// Clock for the time stamps of commands.
    stamps: NodeClock,
    level: NodeLevel,
    reader_timers: Arc<Mutex<PerTerm<ReaderTimers>>>,
    consumer_timers: Arc<Mutex<PerTerm<ConsumerTimers>>>,
    session_timers: Arc<Mutex<PerTerm<SessionTimers>>>,
    issued_ids: Arc<Mutex<issued_ids::IssuedIds>>,
    commit_pause: Arc<commit_pause::CommitPause>,
}

/// Errors of a coordinator's operations.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorError {
    /// Another replica leads. Nothing was changed.
    #[error("another replica leads: {leader:?}")]
    NotLeader {
        /// The leader, if it is known here.
        leader: Option<(ReplicaId, NodeId)>,
    },
    /// The command was proposed, and its outcome is unknown. Every request to a coordinator may be
    /// repeated.
    #[error("the outcome is unknown: the command may have been applied")]
    OutcomeUnknown,
    /// The request cannot be answered now. Nothing was changed.
    #[error("{reason}")]
    Unavailable {
        /// The obstacle, for the client's error message.
        reason: &'static str,
    },
    /// The replica has stopped. Nothing was changed.
    #[error("the replica stopped: {0}")]
    Stopped(StopReason),
    /// The coordinator refused the request. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refused),
}

impl CoordinatorReplica {
    /// Starts a replica from what its journal and Kv contain. `catalog` provides the logs,
    /// and `stamps` and `level` what each command carries.
    ///
    /// # Errors
    /// Fails if the Raft group cannot [start](Group::start).
    pub async fn start<N: Transport>(
        resources: Resources<N>,
        catalog: Group<Catalog>,
        stamps: NodeClock,
        level: NodeLevel,
    ) -> Result<Self, StartError> {
        let environment = resources.environment.clone();
        let group = Group::start(resources, GroupCoordinator::default().on(level.clone())).await?;
        let shared = Shared {
            commit_pause: Arc::new(commit_pause::CommitPause::new(Arc::clone(&environment.clock))),
            group,
            catalog,
            environment,
            stamps,
            level,
            reader_timers: Arc::default(),
            consumer_timers: Arc::default(),
            session_timers: Arc::default(),
            issued_ids: Arc::default(),
        };
        let running = shared.clone();
        let maintenance = async move {
            futures_util::future::join3(
                maintenance::run(running.clone()),
                running.clone().expire_consumers(),
                running.expire_sessions(),
            )
            .await;
        };
        let maintenance = shared.environment.tasks.spawn("coordinator", Box::pin(maintenance));
        Ok(Self { inner: Arc::new(Inner { shared, _maintenance: maintenance }) })
    }

    /// Raft group of this replica.
    pub fn group(&self) -> &Group<GroupCoordinator> {
        &self.inner.shared.group
    }

    /// Counts everything in the coordinator's state that has a limit.
    pub fn held(&self) -> CoordinatorFootprint {
        self.group().view(|coordinator| CoordinatorFootprint {
            groups: coordinator.reader_groups().len(),
            members: coordinator.reader_groups().values().map(|group| group.members.len()).sum(),
            logs: coordinator.reader_groups().values().map(|group| group.logs.len()).sum(),
            writer_sessions: coordinator.sessions.count(),
            consumers: coordinator.consumers.usage(),
            transactional_ids: coordinator.transactions.all().len(),
        })
    }

    /// Calls `look` with a state that includes everything that was acknowledged before the call.
    async fn confirmed<T>(&self, look: impl FnOnce(&GroupCoordinator) -> T) -> Result<T, CoordinatorError> {
        self.group().wait_for_leader().await;
        Box::pin(self.inner.shared.barrier()).await?;
        Ok(self.group().view(look))
    }

    /// Stops the replica and saves its state.
    pub async fn shutdown(&self) {
        self.inner.shared.group.shutdown().await;
    }
}

/// Amounts in a coordinator's state that have limits.
#[derive(Clone, Copy, Debug)]
pub struct CoordinatorFootprint {
    /// Number of reader groups.
    pub groups: usize,
    /// Number of members of all reader groups.
    pub members: usize,
    /// Number of logs that the reader groups share. A log counts once for each of its reader groups.
    pub logs: usize,
    /// Number of writer sessions.
    pub writer_sessions: usize,
    /// Number of transactional ids, with or without an unfinished transaction.
    pub transactional_ids: usize,
    /// Size of all consumer groups.
    pub consumers: super::consumers::Usage,
}

impl Shared {
    pub(super) fn now(&self) -> Duration {
        self.environment.clock.monotonic()
    }

    /// Calls `change` with the timers of `term`, the state and the time. No entry is applied meanwhile.
    fn with_timers<Timers: Default, T>(
        &self,
        timers: &Mutex<PerTerm<Timers>>,
        term: Term,
        change: impl FnOnce(&mut Timers, &GroupCoordinator, Duration) -> T,
    ) -> Result<T, CoordinatorError> {
        self.group.view(|coordinator| {
            let mut timers = timers.lock();
            let timers = timers.of_term(term).ok_or(CoordinatorError::NotLeader { leader: None })?;
            Ok(change(timers, coordinator, self.now()))
        })
    }

    /// Returns the term in which this replica leads.
    pub(super) fn leads(&self) -> Result<Term, CoordinatorError> {
        let status = self.group.status();
        match status.role {
            Role::Leader => Ok(status.term),
            Role::Follower | Role::Learner => Err(CoordinatorError::NotLeader { leader: status.leader }),
        }
    }

    /// Returns the term in which this replica leads, after it has applied everything that earlier leaders have committed.
    /// That needs a barrier only at the beginning of a term.
    pub(super) async fn settle(&self) -> Result<Term, CoordinatorError> {
        let term = self.leads()?;
        // The term of the reader timers shows if this has happened before: they get a term only after this function has
        // returned it.
        let is_settled = self.reader_timers.lock().term() == Some(term);
        if !is_settled {
            self.barrier().await?;
        }
        Ok(term)
    }

    /// Waits until a majority has confirmed this leader, and all that was committed before the call is applied.
    async fn barrier(&self) -> Result<(), CoordinatorError> {
        self.group.barrier().await.map_err(|error| match error {
            BarrierError::NotLeader { leader } => CoordinatorError::NotLeader { leader },
            BarrierError::Unavailable => CoordinatorError::Unavailable { reason: NO_MAJORITY },
            BarrierError::Stopped(reason) => CoordinatorError::Stopped(reason),
        })
    }

    /// Proposes a command, and returns the answer of the state machine.
    pub(super) async fn propose<T>(&self, command: Command) -> Result<T, CoordinatorError>
    where
        Result<T, Refused>: Outcome<CoordinatorAnswer>,
    {
        let numbered_after = self.catalog.view(Catalog::numbered_after);
        let command = commands::encode_after(numbered_after, self.level.get(), self.stamps.stamp(), command);
        match self.group.outcome_of::<Result<T, Refused>>(command).await {
            Ok(outcome) => Ok(outcome?),
            Err(ProposeError::NotLeader { leader }) => Err(CoordinatorError::NotLeader { leader }),
            Err(ProposeError::OutcomeUnknown) => Err(CoordinatorError::OutcomeUnknown),
            Err(ProposeError::Stopped(reason)) => Err(CoordinatorError::Stopped(reason)),
        }
    }

    /// Proposes a command that is answered with the number of things that it has changed.
    pub(super) async fn done(&self, command: Command) -> Result<usize, CoordinatorError> {
        self.propose(command).await
    }

    /// Runs the `proposal` of a client's request. During an election, it first waits briefly for a leader. After
    /// [`PROPOSAL_TIMEOUT`], the outcome is reported as unknown.
    async fn in_time<T>(
        &self,
        proposal: impl Future<Output = Result<T, CoordinatorError>>,
    ) -> Result<T, CoordinatorError> {
        self.group.wait_for_leader().await;
        let outcome = self.environment.clock.timeout(PROPOSAL_TIMEOUT, proposal).await;
        outcome.unwrap_or(Err(CoordinatorError::OutcomeUnknown))
    }
}
