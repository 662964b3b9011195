//! Replica of a coordinator, and the members' requests to its leader.

mod commit_pause;
mod consumers;
mod cuts;
mod issued_ids;
mod maintenance;
mod sessions;
mod transactions;

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::stored::coordinator_command::Command;
use quipu_protocol::environment::{Environment, Task};
use quipu_protocol::{Generation, LogId, LogPattern, MemberId, NodeId, ReaderGroupName, ReplicaId, Term, v1};
use quipu_raft::clocks::NodeClock;
use quipu_raft::group::{BarrierError, Group, ProposeError, Resources, Role, StartError, StopReason, Transport};
use quipu_raft::types::Outcome;

use super::timers::{ConsumerTimers, PerTerm, ReaderTimers, SessionTimers};
use super::{
    CoordinatorAnswer, GroupCoordinator, LogAssignment, MAX_GROUP_LOGS, Matched, Member, NewMember, ReaderGroup,
    Refused, commands,
};
use crate::catalog::Catalog;

pub use commit_pause::REST_PER_PAUSE;
pub use consumers::{ExpectedProtocol, JoinedGeneration};

/// Maximum time to wait until this node's copy of the catalog has the logs that the coordinator
/// refers to.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);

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
    stamps: NodeClock,
    reader_timers: Arc<Mutex<PerTerm<ReaderTimers>>>,
    consumer_timers: Arc<Mutex<PerTerm<ConsumerTimers>>>,
    session_timers: Arc<Mutex<PerTerm<SessionTimers>>>,
    issued_ids: Arc<Mutex<issued_ids::IssuedIds>>,
    commit_pause: Arc<commit_pause::CommitPause>,
}

/// Logs that are assigned to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAssignment {
    /// Generation of the group.
    pub generation: Generation,
    /// Its logs, by name.
    pub logs: Vec<v1::LogAssignment>,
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
        /// Reason why.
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
    /// and `stamps` the time.
    ///
    /// # Errors
    /// See [`Group::start`].
    pub async fn start<N: Transport>(
        resources: Resources<N>,
        catalog: Group<Catalog>,
        stamps: NodeClock,
    ) -> Result<Self, StartError> {
        let environment = resources.environment.clone();
        let group = Group::start(resources, GroupCoordinator::default()).await?;
        let shared = Shared {
            commit_pause: Arc::new(commit_pause::CommitPause::new(Arc::clone(&environment.clock))),
            group,
            catalog,
            environment,
            stamps,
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

    /// Numbers of reader groups, members, logs and writer sessions.
    pub fn held(&self) -> CoordinatorFootprint {
        self.group().view(|coordinator| CoordinatorFootprint {
            groups: coordinator.groups().len(),
            members: coordinator.groups().values().map(|group| group.members.len()).sum(),
            logs: coordinator.groups().values().map(|group| group.logs.len()).sum(),
            writer_sessions: coordinator.sessions.count(),
            consumers: coordinator.consumers.usage(),
            transactional_ids: coordinator.transactions.all().len(),
        })
    }

    /// Adds a member to a reader group. The same request id gets the same answer.
    ///
    /// # Errors
    /// After an unknown outcome, join again with the same request id.
    pub async fn join(&self, joining: NewMember) -> Result<(MemberId, Generation, u64), CoordinatorError> {
        let shared = &self.inner.shared;
        shared.settle().await?;
        let matched = shared.matched(&joining.pattern);
        let name = joining.group.clone();
        let (member, generation, session_ms) = shared.propose(commands::join(joining, &matched)).await?;
        quipu_protocol::point!("reader-joined");
        // A repeated join finds a member whose timer runs already.
        shared.reader_timers.lock().latest().on_heartbeat(
            &name,
            member,
            Duration::from_millis(session_ms),
            shared.now(),
        );
        Ok((member, generation, session_ms))
    }

    /// Ends a membership. Returns true if it existed.
    ///
    /// # Errors
    /// Leaving again is harmless, whatever the outcome of the first attempt.
    pub async fn leave(&self, group: &ReaderGroupName, member: MemberId) -> Result<bool, CoordinatorError> {
        let left = self.inner.shared.done(commands::drop_members(group, &[member])).await?;
        Ok(left > 0)
    }

    /// Deletes a group with its members, if it still has this `pattern`. Returns true if it did.
    ///
    /// # Errors
    /// Deleting again is harmless, whatever the outcome of the first attempt.
    pub async fn delete(&self, group: &ReaderGroupName, pattern: &LogPattern) -> Result<bool, CoordinatorError> {
        Ok(self.inner.shared.done(commands::delete_group(group, pattern)).await? > 0)
    }

    /// Receives a heartbeat of `member`, whose assignment is of the generation `known`, and which
    /// has returned the logs in `returned`.
    ///
    /// Returns the member's current assignment: at once if its generation is newer, otherwise
    /// after `wait`, but at the latest after a third of the session.
    ///
    /// # Errors
    /// [`Refused::UnknownMember`] if the member was removed. It has no logs then.
    pub async fn heartbeat(
        &self,
        name: &ReaderGroupName,
        member: MemberId,
        known: Generation,
        returned: &[(LogId, Generation)],
        wait: Duration,
    ) -> Result<MemberAssignment, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.settle().await?;
        let mut found = shared.look(name, |group| session_of(group, member));
        if found.is_err() {
            // This replica may have lost the leadership without having noticed.
            shared.barrier().await?;
            found = shared.look(name, |group| session_of(group, member));
        }
        let session = found?;
        shared.is_followed(session).await?;
        shared.reader_timers.lock().latest().on_heartbeat(name, member, session, shared.now());
        let is_held = |group: &ReaderGroup| {
            let held = |(log, generation): &(LogId, Generation)| {
                let held = group.logs.get(log).and_then(|log| log.held);
                held.is_some_and(|held| held.member == member && held.generation == *generation)
            };
            Ok(returned.iter().any(held))
        };
        if shared.look(name, is_held)? {
            shared.done(commands::return_logs(name, member, returned)).await?;
            quipu_protocol::point!("reader-assignments-released");
        }
        let until = shared.now() + wait.min(session / 3);
        let mut applied = shared.group.applied();
        loop {
            applied.mark_unchanged();
            let generation = shared.look(name, |group| session_of(group, member).map(|_| group.generation))?;
            let left = until.saturating_sub(shared.now());
            if generation < known {
                return Err(CoordinatorError::Unavailable { reason: "this replica is behind the member" });
            }
            if generation > known || left.is_zero() {
                return shared.assignment(name, member).await;
            }
            match shared.environment.clock.timeout(left, applied.changed()).await {
                Ok(Ok(())) => drop(shared.leads()?),
                Ok(Err(_)) => return Err(CoordinatorError::Stopped(StopReason::Shutdown)),
                Err(_) => {}
            }
        }
    }

    /// Current state of a group.
    pub async fn describe(&self, name: &ReaderGroupName) -> Result<v1::DescribeReaderGroupResponse, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.barrier().await?;
        let described = |group: &ReaderGroup| {
            let now = shared.now();
            let silent_ms = |last| u64::try_from(now.saturating_sub(last).as_millis()).unwrap_or(u64::MAX);
            let mut timers = shared.reader_timers.lock();
            let timers = timers.latest();
            let member = |(id, member): (&MemberId, &Member)| v1::ReaderMemberDescription {
                member: id.get(),
                client: member.client.clone(),
                session_ms: member.session_ms,
                joined: member.joined.get(),
                since_heartbeat_ms: timers.last_heartbeat(name, *id).map_or(0, silent_ms),
                assignments: shared.named(group, *id),
            };
            Ok(v1::DescribeReaderGroupResponse {
                group: name.to_string(),
                pattern: group.pattern.to_string(),
                generation: group.generation.get(),
                members: group.members.iter().map(member).collect(),
                logs: group.logs.len() as u64,
                left_out: group.left_out,
            })
        };
        shared.look_at_known_logs(name, described).await
    }

    /// Returns the pattern of a group. It changes only while the group has no members.
    ///
    /// # Errors
    /// If there is no such group, or this replica cannot tell.
    pub async fn pattern(&self, name: &ReaderGroupName) -> Result<LogPattern, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.barrier().await?;
        Ok(shared.look(name, |group| Ok(group.pattern.clone()))?)
    }

    /// At most `limit` groups whose names come after `after`, by name and without assignments. The
    /// flag is true if there are more.
    pub async fn list(
        &self,
        after: Option<&ReaderGroupName>,
        limit: usize,
    ) -> Result<(Vec<v1::ReaderGroupSummary>, bool), CoordinatorError> {
        let shared = &self.inner.shared;
        shared.barrier().await?;
        Ok(shared.group.view(|coordinator| {
            let from = after.map_or(Bound::Unbounded, Bound::Excluded);
            let mut later = coordinator.groups().range::<ReaderGroupName, _>((from, Bound::Unbounded));
            let page = later.by_ref().take(limit).map(|(name, group)| v1::ReaderGroupSummary {
                group: name.to_string(),
                pattern: group.pattern.to_string(),
                generation: group.generation.get(),
                members: group.members.len() as u64,
                logs: group.logs.len() as u64,
                owner: group.owner.user().to_owned(),
            });
            let page = page.collect();
            (page, later.next().is_some())
        }))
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

/// Numbers of a coordinator's reader groups, members, shared logs and writer sessions.
#[derive(Clone, Copy, Debug)]
pub struct CoordinatorFootprint {
    /// Number of reader groups.
    pub groups: usize,
    /// Number of members of all reader groups.
    pub members: usize,
    /// Number of logs that the reader groups share. A log counts once for each of its groups.
    pub logs: usize,
    /// Number of writer sessions.
    pub writer_sessions: usize,
    /// Number of transactional ids, with or without an unfinished transaction.
    pub transactional_ids: usize,
    /// Size of all consumer groups.
    pub consumers: super::consumers::Usage,
}

fn session_of(group: &ReaderGroup, member: MemberId) -> Result<Duration, Refused> {
    let found = group.members.get(&member).ok_or(Refused::UnknownMember)?;
    Ok(Duration::from_millis(found.session_ms))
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

    /// The term in which this replica leads.
    pub(super) fn leads(&self) -> Result<Term, CoordinatorError> {
        let status = self.group.status();
        match status.role {
            Role::Leader => Ok(status.term),
            Role::Follower | Role::Learner => Err(CoordinatorError::NotLeader { leader: status.leader }),
        }
    }

    /// Like [`leads`](Self::leads), but first applies everything that earlier leaders have
    /// committed. Checked once per term.
    pub(super) async fn settle(&self) -> Result<Term, CoordinatorError> {
        let term = self.leads()?;
        // The timers of reader groups enter a term only after this function has returned it.
        let is_settled = self.reader_timers.lock().term() == Some(term);
        if !is_settled {
            self.barrier().await?;
        }
        Ok(term)
    }

    /// Checks that a majority has accepted this replica as its leader within the last half of a
    /// member's session. A leader that is cut off receives heartbeats that the real leader misses:
    /// its members must look for that one in time.
    async fn is_followed(&self, session: Duration) -> Result<(), CoordinatorError> {
        if self.group.majority_age().is_some_and(|ago| ago <= session / 2) {
            return Ok(());
        }
        let asked = self.environment.clock.timeout(session / 8, self.barrier()).await;
        asked.unwrap_or(Err(CoordinatorError::Unavailable { reason: NO_MAJORITY }))
    }

    async fn barrier(&self) -> Result<(), CoordinatorError> {
        self.group.barrier().await.map_err(|error| match error {
            BarrierError::NotLeader { leader } => CoordinatorError::NotLeader { leader },
            BarrierError::Unavailable => CoordinatorError::Unavailable { reason: NO_MAJORITY },
            BarrierError::Stopped(reason) => CoordinatorError::Stopped(reason),
        })
    }

    pub(super) async fn propose<T>(&self, command: Command) -> Result<T, CoordinatorError>
    where
        Result<T, Refused>: Outcome<CoordinatorAnswer>,
    {
        let command = commands::encode_after(self.catalog.view(Catalog::numbered_after), self.stamps.stamp(), command);
        match self.group.outcome_of::<Result<T, Refused>>(command.into()).await {
            Ok(outcome) => Ok(outcome?),
            Err(ProposeError::NotLeader { leader }) => Err(CoordinatorError::NotLeader { leader }),
            Err(ProposeError::OutcomeUnknown) => Err(CoordinatorError::OutcomeUnknown),
            Err(ProposeError::Stopped(reason)) => Err(CoordinatorError::Stopped(reason)),
        }
    }

    /// Proposes a command that is answered with a number.
    pub(super) async fn done(&self, command: Command) -> Result<usize, CoordinatorError> {
        self.propose(command).await
    }

    /// Logs that match, according to this node's copy of the catalog.
    pub(super) fn matched(&self, pattern: &LogPattern) -> Matched {
        self.catalog.view(|catalog| {
            let (logs, left_out) = catalog.logs_matching(pattern, MAX_GROUP_LOGS);
            Matched { version: catalog.version(), logs, left_out }
        })
    }

    fn look<T>(
        &self,
        name: &ReaderGroupName,
        look: impl FnOnce(&ReaderGroup) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        self.group.view(|coordinator| look(coordinator.groups().get(name).ok_or(Refused::UnknownGroup)?))
    }

    async fn assignment(&self, name: &ReaderGroupName, member: MemberId) -> Result<MemberAssignment, CoordinatorError> {
        let assigned = |group: &ReaderGroup| {
            session_of(group, member)?;
            Ok(MemberAssignment { generation: group.generation, logs: self.named(group, member) })
        };
        self.look_at_known_logs(name, assigned).await
    }

    /// Calls `look` with a group, once this node's copy of the catalog has all logs of the group.
    async fn look_at_known_logs<T>(
        &self,
        name: &ReaderGroupName,
        look: impl Fn(&ReaderGroup) -> Result<T, Refused>,
    ) -> Result<T, CoordinatorError> {
        let mut applied = self.catalog.applied();
        let known = async {
            loop {
                applied.mark_unchanged();
                // Within one call, because the group may get newer logs until the next one.
                let found = self.look(name, |group| {
                    let knows = self.catalog.view(Catalog::version) >= group.version;
                    knows.then(|| look(group)).transpose()
                })?;
                if let Some(found) = found {
                    return Ok(found);
                }
                if applied.changed().await.is_err() {
                    return Err(CoordinatorError::Stopped(StopReason::Shutdown));
                }
            }
        };
        let limit = self.environment.clock.timeout(COPY_TIMEOUT, known).await;
        limit.unwrap_or(Err(CoordinatorError::Unavailable { reason: "this node's copy of the catalog is behind" }))
    }

    /// Logs of `member`, by name. Deleted logs have no name any more and are left out.
    fn named(&self, group: &ReaderGroup, member: MemberId) -> Vec<v1::LogAssignment> {
        let mut logs: Vec<_> = self.catalog.view(|catalog| {
            let named = |(id, LogAssignment { generation, returning, .. })| {
                let log = catalog.logs().get(&id)?.name.to_string();
                Some(v1::LogAssignment { log, log_id: id.get(), generation: generation.get(), returning })
            };
            group.logs_of(member).filter_map(named).collect()
        });
        logs.sort_by(|one, other| one.log.cmp(&other.log));
        logs
    }
}
