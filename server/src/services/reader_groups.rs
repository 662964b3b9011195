//! Reader groups, at the coordinators that store them.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{Generation, LogId, MemberId, NodeId, ReaderGroupName, ReplicaId, v1};
use quipu_raft::RaftNode;
use quipu_raft::coordinator::{
    CoordinatorError, CoordinatorReplica, GroupDescription, GroupSummary, MemberAssignment, NewMember, Refused,
};
use quipu_raft::node::CoordinatorLookupError;

use super::{SharedNode, error_mapping, shutting_down};

/// A reader group, and this node's replica of the coordinator that stores it.
pub(crate) struct ReaderGroup {
    shared: SharedNode,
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
    pub(crate) async fn find(shared: &SharedNode, name: ReaderGroupName) -> Result<Self, v1::Error> {
        let found = shared.node.coordinator_of(&name).await;
        Self::found(shared, name, found)
    }

    fn found(
        shared: &SharedNode,
        name: ReaderGroupName,
        found: Result<CoordinatorReplica, CoordinatorLookupError>,
    ) -> Result<Self, v1::Error> {
        let unknown = || v1::Error::unknown_reader_group(name.as_str());
        let replica = found.map_err(|error| of_lookup(error).unwrap_or_else(unknown))?;
        if shared.shutdown.is_cancelled() {
            return Err(shutting_down());
        }
        Ok(Self { shared: Arc::clone(shared), name, replica })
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
        let beat = self.replica.heartbeat(&self.name, member, known, returned, wait);
        tokio::select! {
            biased;
            answer = beat => answer.map_err(|error| self.refused(member.get(), error)),
            // Another node leads soon, and gets the next heartbeat.
            () = self.shared.shutdown.cancelled() => Err(shutting_down()),
        }
    }

    /// Ends a membership. Returns false if it had ended before.
    pub(crate) async fn leave(&self, member: MemberId) -> Result<bool, v1::Error> {
        self.replica.leave(&self.name, member).await.map_err(|error| self.refused(member.get(), error))
    }

    /// Describes the group and its members.
    pub(crate) async fn describe(&self) -> Result<GroupDescription, v1::Error> {
        self.replica.describe(&self.name).await.map_err(|error| self.refused(0, error))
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
pub(crate) async fn join(shared: &SharedNode, joining: NewMember) -> Result<(MemberId, Generation, u64), v1::Error> {
    let (name, pattern) = (joining.group.clone(), joining.pattern.clone());
    let found = shared.node.coordinator_for(&name).await;
    let group = ReaderGroup::found(shared, name, found)?;
    group.replica.join(joining).await.map_err(|error| match error {
        CoordinatorError::Refused(Refused::NoLogs) => v1::Error::no_matching_logs(pattern.as_str()),
        error => group.refused(0, error),
    })
}

/// Lists at most `limit` groups of the coordinator with this number, from the first name
/// after `after` on.
pub(crate) async fn list(
    shared: &SharedNode,
    coordinator: usize,
    after: Option<&ReaderGroupName>,
    limit: usize,
) -> Result<GroupPage, v1::Error> {
    let (replica, coordinators) = match shared.node.coordinator_numbered(coordinator).await {
        Ok(found) => found,
        Err(error) => return of_lookup(error).map_or_else(|| Ok(GroupPage::default()), Err),
    };
    let listed = replica.list(after, limit).await;
    let (groups, more) = listed.map_err(|error| of_coordinator(&shared.node, &replica, error))?;
    Ok(GroupPage { groups, more, coordinators })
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
        error @ CoordinatorError::OutcomeUnknown => v1::Error::outcome_unknown(error),
        error @ (CoordinatorError::Unavailable { .. } | CoordinatorError::Refused(_)) => v1::Error::unavailable(error),
    }
}
