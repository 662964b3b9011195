//! Checks what nodes report as their readiness, and that internal groups have enough voters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_node::RaftNode;
use quipu_protocol::{LogId, NodeId, ReplicaId};

use super::{Run, WHOLE_LIMIT};
use crate::checkers::always::Always;

/// Reason for which `raft` must not be ready, by what all replicas of its groups have seen. Visits
/// these only if `may_have_new_replicas`, which saves time.
pub(super) fn obstacle(raft: &RaftNode, always: &Always, may_have_new_replicas: bool) -> Option<String> {
    if raft.readiness().absences().lost.count > 0 {
        // Lost logs do not count. That none is lost is checked at the end.
        return None;
    }
    if let Some(failed) = raft.failed_replicas().first() {
        return Some(format!("{failed:?}"));
    }
    if !may_have_new_replicas {
        return None;
    }
    let running = raft.replicas().into_iter().map(|(group, replica, _)| (group, replica));
    let sleeping = raft.sleeping_replicas().into_iter().map(|replica| (replica.key.group, replica.key.replica));
    let here: BTreeMap<LogId, ReplicaId> = running.chain(sleeping).collect();
    always.groups().find_map(|(group, replicas)| {
        let own = here.get(&group)?;
        let memberships = || replicas.values().map(|replica| &replica.status.membership);
        if memberships().any(|membership| membership.is_voter(*own)) {
            return None;
        }
        let newest = memberships().max_by_key(|membership| membership.set_at)?;
        let is_former = |(id, node): &(&ReplicaId, &NodeId)| **node == raft.id() && *id < own && newest.is_voter(**id);
        let (former, _) = newest.replicas.iter().find(is_former)?;
        Some(format!("in group {group}, replica {former} votes instead of its replica {own}"))
    })
}

/// Time within which a vote that has begun to move arrives in all internal groups.
const VOTE_MOVE_LIMIT: Duration = Duration::from_secs(10);

impl Run<'_> {
    /// Checks that all nodes become ready, and that none takes a log for lost.
    pub(super) fn check_readiness(&mut self) {
        let complaint = |run: &Self| {
            run.cluster.nodes.values().find_map(|node| {
                let server = node.server()?;
                let lost = server
                    .node()
                    .readiness()
                    .absences()
                    .lost
                    .first
                    .pop()
                    .map(|absent| format!("{} is lost", absent.name));
                Some(format!("node {}: {}", node.number, server.why_not_ready().or(lost)?))
            })
        };
        self.until(WHOLE_LIMIT, |run| complaint(run).is_none());
        if let Some(complaint) = complaint(self) {
            self.violated("nodes-become-ready", format!("not within {WHOLE_LIMIT:?}: {complaint}"));
        }
    }

    /// Checks that the coordinators and the audit log have a voter wherever the catalog has one. A vote may still be
    /// moving back to a node that has returned, and the groups change their voters one after the other.
    pub(super) fn check_internal_groups(&mut self) {
        self.observe_nodes();
        self.until(VOTE_MOVE_LIMIT, |run| run.difference_of_voters().is_none());
        if let Some(difference) = self.difference_of_voters() {
            self.violated("internal-groups-match-the-catalog", format!("after {VOTE_MOVE_LIMIT:?}: {difference}"));
        }
    }

    /// Describes an internal group whose voters are not on the nodes of the catalog's voters.
    fn difference_of_voters(&self) -> Option<String> {
        let server = self.cluster.nodes.values().find_map(|node| node.server())?;
        let voters = |group: LogId| -> Option<BTreeSet<NodeId>> {
            let (_, replicas) = self.always.groups().find(|(id, _)| *id == group)?;
            let newest = replicas
                .values()
                .map(|replica| &replica.status.membership)
                .max_by_key(|membership| membership.set_at)?;
            Some(newest.replicas.iter().filter(|(id, _)| newest.is_voter(**id)).map(|(_, node)| *node).collect())
        };
        let of_catalog = voters(LogId::CATALOG).unwrap_or_default();
        let mut groups = server.node().internal_groups().into_iter().filter_map(|group| Some((group, voters(group)?)));
        let (group, nodes) = groups.find(|(_, nodes)| *nodes != of_catalog)?;
        Some(format!("group {group} has voters on {nodes:?}, and the catalog on {of_catalog:?}"))
    }
}
