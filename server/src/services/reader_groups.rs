//! Reader groups, at the coordinators that store them.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::access::Action;
use quipu_protocol::{Generation, LogId, LogPattern, MemberId, NodeId, ReaderGroupName, ReplicaId, v1};
use quipu_raft::RaftNode;
use quipu_raft::coordinator::{
    CoordinatorError, CoordinatorReplica, GroupDescription, GroupSummary, MemberAssignment, NewMember, Refused,
};
use quipu_raft::node::CoordinatorLookupError;

use super::{SharedNode, error_mapping, shutting_down};
use crate::security::{Caller, Need};

/// Least number of groups that are taken from a coordinator at a time, if some may be hidden.
const FILTERED_PAGE: usize = 2_000;

/// A reader group, and this node's replica of the coordinator that stores it.
pub(crate) struct ReaderGroup {
    shared: SharedNode,
    caller: Caller,
    name: ReaderGroupName,
    replica: CoordinatorReplica,
}

/// Reader groups of one coordinator, by name.
#[derive(Default)]
pub(crate) struct GroupPage {
    pub(crate) groups: Vec<(ReaderGroupName, GroupSummary)>,
    /// True if more groups follow.
    pub(crate) more: bool,
    /// Number of coordinators; 0 until the first group is created.
    pub(crate) coordinators: usize,
}

impl ReaderGroup {
    /// Finds the coordinator that stores a group.
    pub(crate) async fn find(shared: &SharedNode, caller: Caller, name: ReaderGroupName) -> Result<Self, v1::Error> {
        let found = shared.node.coordinator_of(&name).await;
        Self::found(shared, caller, name, found)
    }

    fn found(
        shared: &SharedNode,
        caller: Caller,
        name: ReaderGroupName,
        found: Result<CoordinatorReplica, CoordinatorLookupError>,
    ) -> Result<Self, v1::Error> {
        let unknown = || v1::Error::unknown_reader_group(name.as_str());
        let replica = found.map_err(|error| of_lookup(error).unwrap_or_else(unknown))?;
        if shared.shutdown.is_cancelled() {
            return Err(shutting_down());
        }
        Ok(Self { shared: Arc::clone(shared), caller, name, replica })
    }

    /// Name of the group.
    pub(crate) fn name(&self) -> &ReaderGroupName {
        &self.name
    }

    /// Reports that a member is alive and which logs it has returned. Returns its logs:
    /// at once if they changed since the generation `known`, otherwise after `wait`.
    pub(crate) async fn heartbeat(
        &self,
        member: MemberId,
        known: Generation,
        returned: &[(LogId, Generation)],
        wait: Duration,
    ) -> Result<MemberAssignment, v1::Error> {
        let need = self.authorize_member(member).await?;
        let beat = self.replica.heartbeat(&self.name, member, known, returned, wait);
        let answer = tokio::select! {
            biased;
            answer = beat => answer.map_err(|error| self.refused(member.get(), error)),
            // Another node leads soon, and gets the next heartbeat.
            () = self.shared.shutdown.cancelled() => Err(shutting_down()),
        };
        // The permission may have ended during the wait.
        self.caller.authorize(&need).await.and(answer)
    }

    /// Checks that the caller may read the group's logs, and returns that need.
    async fn authorize_member(&self, member: MemberId) -> Result<Need, v1::Error> {
        if self.caller.is_unchecked() {
            return Ok(Need::Login);
        }
        let pattern = self.replica.pattern(&self.name).await.map_err(|error| match error {
            CoordinatorError::Refused(Refused::UnknownGroup) => {
                self.refused(member.get(), Refused::UnknownMember.into())
            }
            error => self.refused(member.get(), error),
        })?;
        let need = Need::Group(Action::Read, pattern, self.name.clone());
        self.caller.authorize(&need).await.map(|()| need)
    }

    /// Ends a membership. Returns false if it had ended before.
    pub(crate) async fn leave(&self, member: MemberId) -> Result<bool, v1::Error> {
        match self.authorize_member(member).await {
            Err(v1::Error { kind: Some(v1::error::Kind::UnknownReaderMember(_)), .. }) => return Ok(false),
            authorized => authorized?,
        };
        self.replica.leave(&self.name, member).await.map_err(|error| self.refused(member.get(), error))
    }

    /// Describes the group and its members.
    pub(crate) async fn describe(&self) -> Result<GroupDescription, v1::Error> {
        let group = self.replica.describe(&self.name).await.map_err(|error| self.refused(0, error))?;
        self.caller.authorize(&monitoring(&self.name, &group.pattern)).await.map(|()| group)
    }

    /// Converts the error of a request by `member`, or by a client that is no member.
    fn refused(&self, member: u64, error: CoordinatorError) -> v1::Error {
        let name = self.name.as_str();
        match error {
            CoordinatorError::Refused(Refused::UnknownGroup) => v1::Error::unknown_reader_group(name),
            CoordinatorError::Refused(Refused::UnknownMember) => v1::Error::unknown_reader_member(name, member),
            CoordinatorError::Refused(Refused::OtherPattern { pattern }) => v1::Error::other_pattern(name, &pattern),
            CoordinatorError::Refused(Refused::TooMany { bound, limit, actual }) => {
                v1::Error::too_large(bound, limit, actual)
            }
            other => of_coordinator(&self.shared.node, &self.replica, other),
        }
    }
}

/// Makes a client a member of a group. Creates the group if it does not exist. Returns
/// the member's number, its generation and its session, ms.
pub(crate) async fn join(
    shared: &SharedNode,
    caller: Caller,
    joining: NewMember,
) -> Result<(MemberId, Generation, u64), v1::Error> {
    let (name, pattern) = (joining.group.clone(), joining.pattern.clone());
    let found = shared.node.coordinator_for(&name).await;
    let group = ReaderGroup::found(shared, caller, name, found)?;
    if !group.caller.is_unchecked() {
        // Joining an empty group replaces its pattern, which would lock its former readers out.
        match group.replica.pattern(&group.name).await {
            Ok(present) => group.caller.authorize(&Need::Group(Action::Read, present, group.name.clone())).await?,
            Err(CoordinatorError::Refused(Refused::UnknownGroup)) => {}
            Err(error) => return Err(group.refused(0, error)),
        }
    }
    let joined = group.replica.join(joining).await;
    if let Err(CoordinatorError::Refused(Refused::OtherPattern { pattern })) = &joined {
        group.caller.authorize(&monitoring(&group.name, pattern)).await?;
    }
    joined.map_err(|error| match error {
        CoordinatorError::Refused(Refused::NoLogs) => v1::Error::no_matching_logs(pattern.as_str()),
        error => group.refused(0, error),
    })
}

/// Deletes a group with its members. Returns false if there is none.
pub(crate) async fn delete(shared: &SharedNode, caller: Caller, name: ReaderGroupName) -> Result<bool, v1::Error> {
    let deleted = async {
        let group = ReaderGroup::find(shared, caller, name).await?;
        let pattern = group.replica.pattern(&group.name).await.map_err(|error| group.refused(0, error))?;
        group.caller.authorize(&Need::Group(Action::Read, pattern.clone(), group.name.clone())).await?;
        group.replica.delete(&group.name, &pattern).await.map_err(|error| group.refused(0, error))
    };
    match deleted.await {
        Err(v1::Error { kind: Some(v1::error::Kind::UnknownReaderGroup(_)), .. }) => Ok(false),
        deleted => deleted,
    }
}

/// The permission to see a group with this pattern.
fn monitoring(group: &ReaderGroupName, pattern: &str) -> Need {
    Need::Group(Action::Monitor, pattern.parse().unwrap_or_else(|_| LogPattern::all()), group.clone())
}

/// Lists at most `limit` visible groups of the coordinator with this number, from the first name
/// after `after` on.
pub(crate) async fn list(
    shared: &SharedNode,
    caller: &Caller,
    coordinator: usize,
    after: Option<&ReaderGroupName>,
    limit: usize,
) -> Result<GroupPage, v1::Error> {
    let (replica, coordinators) = match shared.node.coordinator_numbered(coordinator).await {
        Ok(found) => found,
        Err(error) => return of_lookup(error).map_or_else(|| Ok(GroupPage::default()), Err),
    };
    let size = if caller.is_unchecked() { limit } else { FILTERED_PAGE.max(limit + 1) };
    let (mut after, mut groups) = (after.cloned(), Vec::new());
    loop {
        let listed = replica.list(after.as_ref(), size).await;
        let (page, more) = listed.map_err(|error| of_coordinator(&shared.node, &replica, error))?;
        after = page.last().map(|(name, _)| name.clone());
        groups.extend(page.into_iter().filter(|(name, group)| caller.may(&monitoring(name, &group.pattern))));
        if caller.is_unchecked() || groups.len() > limit || !more {
            let more = more || groups.len() > limit;
            groups.truncate(limit);
            return Ok(GroupPage { groups, more, coordinators });
        }
    }
}

/// Converts the error of a lookup. `None` if there is no reader group at all.
pub(super) fn of_lookup(error: CoordinatorLookupError) -> Option<v1::Error> {
    match error {
        CoordinatorLookupError::None => None,
        CoordinatorLookupError::NoReplicaHere { replicas } => Some(error_mapping::not_leader(None, replicas)),
        CoordinatorLookupError::Starting { reason, replicas } if replicas.is_empty() => {
            Some(v1::Error::unavailable(reason))
        }
        CoordinatorLookupError::Starting { replicas, .. } => Some(error_mapping::not_leader(None, replicas)),
    }
}

/// Converts errors of a coordinator that the request has not caused.
pub(super) fn of_coordinator(node: &RaftNode, replica: &CoordinatorReplica, error: CoordinatorError) -> v1::Error {
    let elsewhere = |leader: Option<(ReplicaId, NodeId)>| {
        let leader = leader.and_then(|(_, leader)| node.peer(leader));
        error_mapping::not_leader(leader, node.coordinator_replicas(replica.group().key().group))
    };
    match error {
        CoordinatorError::NotLeader { leader } => elsewhere(leader),
        CoordinatorError::Stopped(_) => elsewhere(None),
        CoordinatorError::Refused(Refused::QuotaExceeded { quota, limit }) => {
            v1::Error::quota_exceeded(quota.name(), limit)
        }
        error @ CoordinatorError::OutcomeUnknown => v1::Error::outcome_unknown(error),
        error @ (CoordinatorError::Unavailable { .. } | CoordinatorError::Refused(_)) => v1::Error::unavailable(error),
    }
}
