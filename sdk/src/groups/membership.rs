//! Membership in a reader group: joins, sends heartbeats, and joins again after a removal.
//!
//! ```text
//!   join ─▶ heartbeat ─▶ response: the assigned logs
//!     ▲         ▲            │
//!     │         └────────────┘ at once if a log is released
//!     └─ removed from the group: all logs are lost
//! ```
//!
//! A member that gets no response for a whole session considers itself removed and its logs lost,
//! before any node reports it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Task;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::reader_groups_client::ReaderGroupsClient;
use quipu_protocol::{Generation, LogId, LogName, LogPattern, MemberId, ReaderGroupName, v1};
use tokio::sync::{Notify, watch};

use super::GroupConfig;
use super::failure::group_error_of;
use crate::GroupError;
use crate::cluster::{CallError, Cluster, MAX_MESSAGE_BYTES, NodeResponse, Refusal, Target};

/// A log that is assigned to the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Assignment {
    pub(super) log: LogName,
    pub(super) generation: Generation,
    pub(super) is_revoked: bool,
}

/// State of the membership, as far as the member knows it.
#[derive(Clone, Debug, Default)]
struct MembershipState {
    member: MemberId,
    assignments: BTreeMap<LogId, Assignment>,
    /// Error that has ended the membership.
    ended: Option<GroupError>,
}

/// A membership, maintained by a task.
pub(super) struct MembershipTask {
    cluster: Arc<Cluster>,
    group: ReaderGroupName,
    state: watch::Receiver<MembershipState>,
    released: Arc<ReleasedLogs>,
    _task: Task,
}

/// Released logs, until the group has confirmed the release.
#[derive(Default)]
struct ReleasedLogs {
    logs: Mutex<BTreeMap<LogId, Generation>>,
    changed: Notify,
}

impl MembershipTask {
    /// Joins the group.
    pub(super) async fn join(
        cluster: Arc<Cluster>,
        group: ReaderGroupName,
        pattern: LogPattern,
        config: &GroupConfig,
    ) -> Result<Self, GroupError> {
        let (updates, state) = watch::channel(MembershipState::default());
        let released = Arc::<ReleasedLogs>::default();
        let mut membership = Membership {
            cluster: Arc::clone(&cluster),
            group: group.clone(),
            pattern,
            config: config.clone(),
            member: MemberId::default(),
            generation: Generation::default(),
            updates,
            released: Arc::clone(&released),
        };
        membership.join().await?;
        let task = cluster.environment.tasks.spawn("reader-session", Box::pin(membership.run()));
        Ok(Self { cluster, group, state, released, _task: task })
    }

    pub(super) fn member(&self) -> MemberId {
        self.state.borrow().member
    }

    pub(super) fn assignments(&self) -> BTreeMap<LogId, Assignment> {
        self.state.borrow().assignments.clone()
    }

    /// Returns the present assignments. [`changed`](Self::changed) waits for later ones.
    pub(super) fn latest_assignments(&mut self) -> Result<BTreeMap<LogId, Assignment>, GroupError> {
        let state = self.state.borrow_and_update();
        match &state.ended {
            Some(ended) => Err(ended.clone()),
            None => Ok(state.assignments.clone()),
        }
    }

    /// Returns true if [`latest_assignments`](Self::latest_assignments) has something new, or an error.
    pub(super) fn has_changed(&self) -> bool {
        let state = self.state.borrow();
        state.has_changed() || state.ended.is_some()
    }

    /// Waits for a change since the last call of [`latest_assignments`](Self::latest_assignments).
    pub(super) async fn changed(&mut self) {
        if self.state.changed().await.is_err() {
            // The task has ended, after it has stored the reason.
            std::future::pending::<()>().await;
        }
    }

    /// Releases the log that was assigned at `generation`.
    pub(super) fn release(&self, log: LogId, generation: Generation) {
        let mut logs = self.released.logs.lock();
        if logs.insert(log, generation) != Some(generation) {
            self.released.changed.notify_one();
        }
    }

    /// Ends the membership.
    pub(super) async fn leave(self) -> Result<(), GroupError> {
        let Self { cluster, group, state, _task: task, .. } = self;
        // The task would join again.
        drop(task);
        let member = state.borrow().member.get();
        let request = || v1::LeaveReaderGroupRequest { group: group.to_string(), member };
        let call = |channel| async { ReaderGroupsClient::new(channel).leave(request()).await };
        match cluster.call(Target::Coordinator(group.clone()), call).await {
            Ok(_) => Ok(()),
            Err(error) => match group_error_of(&group, error) {
                GroupError::UnknownGroup { .. } => Ok(()),
                error => Err(error),
            },
        }
    }
}

/// State of the task.
struct Membership {
    cluster: Arc<Cluster>,
    group: ReaderGroupName,
    pattern: LogPattern,
    config: GroupConfig,
    member: MemberId,
    /// Generation of the last response.
    generation: Generation,
    updates: watch::Sender<MembershipState>,
    released: Arc<ReleasedLogs>,
}

/// Outcome of a heartbeat.
enum HeartbeatOutcome {
    Answered(v1::ReaderHeartbeatResponse),
    /// The group has removed the member.
    Removed,
    Failed(GroupError),
}

impl Membership {
    /// Sends heartbeats until the membership has ended.
    async fn run(mut self) {
        let mut last_response = self.cluster.now();
        loop {
            let session_left = (last_response + self.config.session).saturating_sub(self.cluster.now());
            let outcome = self.cluster.environment.clock.timeout(session_left, self.heartbeat()).await;
            match outcome {
                Ok(HeartbeatOutcome::Answered(answer)) => {
                    last_response = self.cluster.now();
                    self.on_response(answer);
                }
                Ok(HeartbeatOutcome::Removed) => {
                    self.lose_all();
                    match self.join().await {
                        Ok(()) => {}
                        // The next heartbeat reports the removal again.
                        Err(error) if error.is_retryable() => self.pause().await,
                        Err(error) => return self.end(error),
                    }
                    last_response = self.cluster.now();
                }
                Ok(HeartbeatOutcome::Failed(error)) if error.is_retryable() => {
                    self.pause().await;
                }
                Ok(HeartbeatOutcome::Failed(error)) => return self.end(error),
                // The group may have removed the member by now.
                Err(_) => {
                    self.lose_all();
                    last_response = self.cluster.now();
                }
            }
            if self.updates.is_closed() {
                return;
            }
        }
    }

    async fn join(&mut self) -> Result<(), GroupError> {
        let request_id = self.cluster.request_id();
        let request = || v1::JoinReaderGroupRequest {
            group: self.group.to_string(),
            pattern: self.pattern.to_string(),
            client: self.config.client.clone(),
            session_ms: u64::try_from(self.config.session.as_millis()).unwrap_or(u64::MAX),
            request_id: request_id.clone(),
            wait_for_logs: self.config.wait_for_logs,
        };
        let call = |channel| async { ReaderGroupsClient::new(channel).join(request()).await };
        let answer = self.cluster.call(Target::Coordinator(self.group.clone()), call).await;
        let v1::JoinReaderGroupResponse { member, .. } =
            answer.map_err(|error| group_error_of(&self.group, error))?.value;
        self.member = MemberId::new(member);
        self.generation = Generation::default();
        self.updates
            .send_modify(|state| *state = MembershipState { member: self.member, ..MembershipState::default() });
        Ok(())
    }

    /// Sends a heartbeat and waits for the response. Sends another one if a log is released.
    async fn heartbeat(&self) -> HeartbeatOutcome {
        loop {
            let mut response = std::pin::pin!(self.send_heartbeat());
            let log_released = std::pin::pin!(self.released.changed.notified());
            match futures_util::future::select(response.as_mut(), log_released).await {
                futures_util::future::Either::Left((outcome, _)) => return outcome,
                // The next heartbeat reports the release.
                futures_util::future::Either::Right(_) => {}
            }
        }
    }

    async fn send_heartbeat(&self) -> HeartbeatOutcome {
        let returned = self.released.logs.lock().clone();
        let returned: Vec<v1::ReturnedLog> = returned
            .into_iter()
            .map(|(log, generation)| v1::ReturnedLog { log_id: log.get(), generation: generation.get() })
            .collect();
        // The coordinator may hold the heartbeat for this long. The wait is short enough for the response to arrive
        // within the session and the request timeout.
        let wait = (self.config.session / 3).min(self.cluster.config.request_timeout / 2);
        // A repeated heartbeat asks for an immediate response, so that the member learns at once that the cluster is
        // back.
        let is_repeated = AtomicBool::new(false);
        let request = || {
            let wait = if is_repeated.swap(true, Ordering::Relaxed) { Duration::ZERO } else { wait };
            v1::ReaderHeartbeatRequest {
                group: self.group.to_string(),
                member: self.member.get(),
                generation: self.generation.get(),
                returned: returned.clone(),
                wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            }
        };
        // After this time the node is considered dead, and another one can still be tried.
        let limit = (wait + self.config.session / 6).min(self.cluster.config.request_timeout);
        let call = |channel| async {
            ReaderGroupsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES).heartbeat(request()).await
        };
        match self.cluster.call_within(limit, Target::Coordinator(self.group.clone()), call).await {
            Ok(NodeResponse { value, .. }) => HeartbeatOutcome::Answered(value),
            Err(CallError::Refused { refusal: Refusal { error, .. }, .. })
                if matches!(error.kind, Some(Kind::UnknownReaderMember(_) | Kind::UnknownReaderGroup(_))) =>
            {
                HeartbeatOutcome::Removed
            }
            Err(error) => HeartbeatOutcome::Failed(group_error_of(&self.group, error)),
        }
    }

    /// Publishes the assignments of a heartbeat's response, and forgets the releases that the group has confirmed.
    fn on_response(&mut self, answer: v1::ReaderHeartbeatResponse) {
        self.generation = Generation::new(answer.generation);
        let assignment = |assigned: v1::LogAssignment| {
            let log = assigned.log.parse().ok()?;
            let generation = Generation::new(assigned.generation);
            let is_revoked = assigned.returning;
            Some((LogId::new(assigned.log_id), Assignment { log, generation, is_revoked }))
        };
        let assignments: BTreeMap<LogId, Assignment> = answer.assignments.into_iter().filter_map(assignment).collect();
        let is_held = |log: &LogId, at: &mut Generation| {
            assignments.get(log).is_some_and(|assignment| assignment.generation == *at)
        };
        self.released.logs.lock().retain(is_held);
        self.updates.send_if_modified(|state| {
            let changed = state.assignments != assignments;
            state.assignments = assignments;
            changed
        });
    }

    /// Drops all assignments, since the logs may be reassigned by now.
    fn lose_all(&mut self) {
        self.generation = Generation::default();
        self.updates.send_if_modified(|state| {
            let had_logs = !state.assignments.is_empty();
            state.assignments.clear();
            had_logs
        });
    }

    fn end(&self, error: GroupError) {
        self.updates.send_modify(|state| {
            state.assignments.clear();
            state.ended = Some(error);
        });
    }

    async fn pause(&self) {
        self.cluster.environment.clock.sleep(self.cluster.config.retry_backoff_max).await;
    }
}
