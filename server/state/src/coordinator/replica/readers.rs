//! Requests about reader groups to a coordinator's leader.

use std::ops::Bound;
use std::time::Duration;

use quipu_protocol::{Generation, LogId, LogPattern, MemberId, ReaderGroupName, point, v1};
use quipu_raft::group::StopReason;

use super::{CoordinatorError, CoordinatorReplica, NO_MAJORITY, Shared};
use crate::catalog::Catalog;
use crate::coordinator::{LogAssignment, MAX_GROUP_LOGS, Matched, NewMember, ReaderGroup, Refused, commands};

/// Maximum time to wait until this node's copy of the catalog has the logs that the coordinator refers to.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);

/// A member that has joined a reader group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// Id of the member.
    pub member: MemberId,
    /// Generation at which the member has joined.
    pub generation: Generation,
    /// The member's session timeout in ms.
    pub session_ms: u64,
}

/// Logs that are assigned to a member of a reader group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAssignment {
    /// Generation of the reader group.
    pub generation: Generation,
    /// The member's logs, by name.
    pub logs: Vec<v1::LogAssignment>,
}

impl CoordinatorReplica {
    /// Adds a member to a reader group. The same request id gets the same answer.
    ///
    /// # Errors
    /// After an unknown outcome, join again with the same request id.
    pub async fn join(&self, joining: NewMember) -> Result<JoinedMember, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.settle().await?;
        let matched = shared.matched(&joining.pattern);
        let name = joining.group.clone();
        let (member, generation, session_ms) = shared.propose(commands::join(joining, &matched)).await?;
        point!("reader-joined");
        // A repeated join finds a member whose timer runs already.
        shared.renew_reader(&name, member, Duration::from_millis(session_ms));
        Ok(JoinedMember { member, generation, session_ms })
    }

    /// Ends a membership in a reader group. Returns true if it existed.
    ///
    /// # Errors
    /// Leaving again is harmless, whatever the outcome of the first attempt.
    pub async fn leave(&self, name: &ReaderGroupName, member: MemberId) -> Result<bool, CoordinatorError> {
        let left = self.inner.shared.done(commands::drop_members(name, &[member])).await?;
        Ok(left > 0)
    }

    /// Deletes a reader group with its members, if it still has this `pattern`. Returns true if it did.
    ///
    /// # Errors
    /// Deleting again is harmless, whatever the outcome of the first attempt.
    pub async fn delete(&self, name: &ReaderGroupName, pattern: &LogPattern) -> Result<bool, CoordinatorError> {
        let deleted = self.inner.shared.done(commands::delete_group(name, pattern)).await?;
        Ok(deleted > 0)
    }

    /// Receives a heartbeat of `member`, whose assignment is of the generation `known`.
    ///
    /// 1. The member's timer restarts.
    /// 2. The logs in `returned` are freed, by an entry, if the member still has any of them.
    /// 3. Its assignment is returned: at once if the generation is newer, and otherwise after `wait`, but at the latest
    ///    after a third of the session.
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
        let session = shared.find_session(name, member).await?;
        shared.check_majority(session).await?;
        shared.renew_reader(name, member, session);

        if shared.look(name, |readers| Ok(holds_any(readers, member, returned)))? {
            shared.done(commands::return_logs(name, member, returned)).await?;
            point!("reader-assignments-released");
        }

        shared.wait_for_generation_after(known, name, member, wait.min(session / 3)).await?;
        shared.assignment(name, member).await
    }

    /// Returns the current state of a reader group.
    pub async fn describe(&self, name: &ReaderGroupName) -> Result<v1::DescribeReaderGroupResponse, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.barrier().await?;
        shared.look_at_known_logs(name, |readers| Ok(shared.description(name, readers))).await
    }

    /// Returns the pattern of a reader group. It changes only while there are no members.
    ///
    /// # Errors
    /// If there is no such reader group, or this replica cannot confirm that it leads.
    pub async fn pattern(&self, name: &ReaderGroupName) -> Result<LogPattern, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.barrier().await?;
        Ok(shared.look(name, |readers| Ok(readers.pattern.clone()))?)
    }

    /// Returns at most `limit` reader groups whose names come after `after`, by name, and true if there are more.
    pub async fn list(
        &self,
        after: Option<&ReaderGroupName>,
        limit: usize,
    ) -> Result<(Vec<v1::ReaderGroupSummary>, bool), CoordinatorError> {
        let shared = &self.inner.shared;
        shared.barrier().await?;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        Ok(shared.group.view(|coordinator| {
            let mut following = coordinator.reader_groups().range::<ReaderGroupName, _>((from, Bound::Unbounded));
            let page = following.by_ref().take(limit).map(|(name, readers)| summary(name, readers)).collect();
            let has_more = following.next().is_some();
            (page, has_more)
        }))
    }
}

impl Shared {
    /// Returns the session timeout of a member. Only a confirmed leader reports that there is no such member.
    async fn find_session(&self, name: &ReaderGroupName, member: MemberId) -> Result<Duration, CoordinatorError> {
        if let Ok(session) = self.look(name, |readers| session_of(readers, member)) {
            return Ok(session);
        }
        // This replica may have lost the leadership without having noticed.
        self.barrier().await?;
        Ok(self.look(name, |readers| session_of(readers, member))?)
    }

    /// Checks that a majority has confirmed this replica as its leader within the last half of a member's `session`.
    ///
    /// A leader that is cut off must fail heartbeats. Otherwise its members would not look for the real leader, which
    /// would remove them for missing heartbeats.
    async fn check_majority(&self, session: Duration) -> Result<(), CoordinatorError> {
        if self.group.majority_age().is_some_and(|ago| ago <= session / 2) {
            return Ok(());
        }
        let confirmation = self.environment.clock.timeout(session / 8, self.barrier()).await;
        confirmation.unwrap_or(Err(CoordinatorError::Unavailable { reason: NO_MAJORITY }))
    }

    fn renew_reader(&self, name: &ReaderGroupName, member: MemberId, session: Duration) {
        self.reader_timers.lock().latest().on_heartbeat(name, member, session, self.now());
    }

    /// Waits until the reader group of `member` has a newer generation than `known`, but for at most `wait`.
    async fn wait_for_generation_after(
        &self,
        known: Generation,
        name: &ReaderGroupName,
        member: MemberId,
        wait: Duration,
    ) -> Result<(), CoordinatorError> {
        let until = self.now() + wait;
        let mut applied = self.group.applied();
        loop {
            applied.mark_unchanged();
            let generation = self.look(name, |readers| {
                session_of(readers, member)?;
                Ok(readers.generation)
            })?;
            let left = until.saturating_sub(self.now());
            if generation < known {
                return Err(CoordinatorError::Unavailable { reason: "this replica is behind the member" });
            }
            if generation > known || left.is_zero() {
                return Ok(());
            }
            if let Ok(changed) = self.environment.clock.timeout(left, applied.changed()).await {
                changed.map_err(|_| CoordinatorError::Stopped(StopReason::Shutdown))?;
                self.leads()?;
            }
        }
    }

    /// Returns the logs that match, according to this node's copy of the catalog.
    fn matched(&self, pattern: &LogPattern) -> Matched {
        self.catalog.view(|catalog| {
            let (logs, left_out) = catalog.logs_matching(pattern, MAX_GROUP_LOGS);
            Matched { version: catalog.version(), logs, left_out }
        })
    }

    /// Calls `look` with a reader group as this replica has applied it.
    fn look<T>(
        &self,
        name: &ReaderGroupName,
        look: impl FnOnce(&ReaderGroup) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        self.group.view(|coordinator| {
            let readers = coordinator.reader_groups().get(name).ok_or(Refused::UnknownGroup)?;
            look(readers)
        })
    }

    /// Calls `look` with a reader group, once this node's copy of the catalog has all its logs.
    async fn look_at_known_logs<T>(
        &self,
        name: &ReaderGroupName,
        look: impl Fn(&ReaderGroup) -> Result<T, Refused>,
    ) -> Result<T, CoordinatorError> {
        // The version is checked under the same lock as the call of `look`. Otherwise the reader group could get newer
        // logs in between.
        let look_if_known = |readers: &ReaderGroup| {
            if self.catalog.view(Catalog::version) < readers.version {
                return Ok(None);
            }
            look(readers).map(Some)
        };
        let mut applied = self.catalog.applied();
        let known = async {
            loop {
                applied.mark_unchanged();
                if let Some(found) = self.look(name, look_if_known)? {
                    return Ok(found);
                }
                if applied.changed().await.is_err() {
                    return Err(CoordinatorError::Stopped(StopReason::Shutdown));
                }
            }
        };
        let outcome = self.environment.clock.timeout(COPY_TIMEOUT, known).await;
        outcome.unwrap_or(Err(CoordinatorError::Unavailable { reason: "this node's copy of the catalog is behind" }))
    }

    async fn assignment(&self, name: &ReaderGroupName, member: MemberId) -> Result<MemberAssignment, CoordinatorError> {
        let assignment = |readers: &ReaderGroup| {
            session_of(readers, member)?;
            Ok(MemberAssignment { generation: readers.generation, logs: self.named_logs(readers, member) })
        };
        self.look_at_known_logs(name, assignment).await
    }

    fn description(&self, name: &ReaderGroupName, readers: &ReaderGroup) -> v1::DescribeReaderGroupResponse {
        let now = self.now();
        let mut members = Vec::new();
        for (id, member) in &readers.members {
            let last_heartbeat = self.reader_timers.lock().latest().last_heartbeat(name, *id);
            let silence = now.saturating_sub(last_heartbeat.unwrap_or(now));
            members.push(v1::ReaderMemberDescription {
                member: id.get(),
                client: member.client.clone(),
                session_ms: member.session_ms,
                joined: member.joined.get(),
                since_heartbeat_ms: u64::try_from(silence.as_millis()).unwrap_or(u64::MAX),
                assignments: self.named_logs(readers, *id),
            });
        }
        v1::DescribeReaderGroupResponse {
            group: name.to_string(),
            pattern: readers.pattern.to_string(),
            generation: readers.generation.get(),
            members,
            logs: readers.logs.len() as u64,
            left_out: readers.left_out,
        }
    }

    /// Returns the logs of `member`, by name. Deleted logs have no name any more and are left out.
    fn named_logs(&self, readers: &ReaderGroup, member: MemberId) -> Vec<v1::LogAssignment> {
        let mut logs: Vec<_> = self.catalog.view(|catalog| {
            let named = |(id, LogAssignment { generation, returning, .. })| {
                let log = catalog.logs().get(&id)?.name.to_string();
                Some(v1::LogAssignment { log, log_id: id.get(), generation: generation.get(), returning })
            };
            readers.logs_of(member).filter_map(named).collect()
        });
        logs.sort_by(|one, other| one.log.cmp(&other.log));
        logs
    }
}

fn session_of(readers: &ReaderGroup, member: MemberId) -> Result<Duration, Refused> {
    let found = readers.members.get(&member).ok_or(Refused::UnknownMember)?;
    Ok(Duration::from_millis(found.session_ms))
}

/// Returns true if `member` has one of `logs` at the stated generation.
fn holds_any(readers: &ReaderGroup, member: MemberId, logs: &[(LogId, Generation)]) -> bool {
    logs.iter().any(|(log, generation)| {
        let held = readers.logs.get(log).and_then(|shared_log| shared_log.held);
        held.is_some_and(|held| held.member == member && held.generation == *generation)
    })
}

fn summary(name: &ReaderGroupName, readers: &ReaderGroup) -> v1::ReaderGroupSummary {
    v1::ReaderGroupSummary {
        group: name.to_string(),
        pattern: readers.pattern.to_string(),
        generation: readers.generation.get(),
        members: readers.members.len() as u64,
        logs: readers.logs.len() as u64,
        owner: readers.owner.user().to_owned(),
    }
}
