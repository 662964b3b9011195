//! Checks the rules of moves and drains: the newest catalog against the newest membership of each group.

use std::collections::{BTreeMap, BTreeSet};

use quipu_node::Fatal;
use quipu_protocol::v1::NodePhase;
use quipu_protocol::{LogId, NodeId, ReplicaId};
use quipu_raft::group::Membership;
use quipu_state::catalog::Catalog;
use quipu_storage::MemoryDisk;

use super::judge::JudgeTask;
use super::{Run, WHOLE_LIMIT};
use crate::checkers::always::Replica;

/// For each learner, an index that was committed before it became a member.
pub(super) type Backlogs = BTreeMap<(LogId, ReplicaId), u64>;

/// The newest membership that is known to be committed.
fn committed_membership(replicas: &BTreeMap<ReplicaId, Replica>) -> Option<&Membership> {
    let newest = replicas
        .values()
        .map(|replica| &replica.status)
        .max_by_key(|status| (status.membership.set_at, status.membership_committed))?;
    newest.membership_committed.then_some(&newest.membership)
}

impl Run<'_> {
    /// Looks at the newest copy of the catalog, unless a newer one was seen on a node that is down now.
    fn newest_catalog<T>(&self, look: impl FnOnce(&Catalog) -> T) -> Option<T> {
        let servers = self.cluster.nodes.values().filter_map(|node| node.server());
        let newest = servers.max_by_key(|server| server.node().view_catalog(Catalog::version))?;
        newest.node().view_catalog(|catalog| (catalog.version() >= self.catalog_version).then(|| look(catalog)))?
    }

    pub(super) fn check_placement(&mut self) {
        self.check_new_voters();
        let leaving = self.newest_catalog(|catalog| {
            let of_moves =
                catalog.moves().map(|(id, moving)| moving.leaving().map(|node| catalog.logs()[&id].replica_on(node?)));
            of_moves.flatten().flatten().collect::<Vec<_>>()
        });
        self.moved_away.extend(leaving.into_iter().flatten());
        let version = self.newest_catalog(|catalog| {
            for (group, replicas) in self.always.groups().filter(|_| catalog.cluster().is_some()) {
                if let Some(membership) = committed_membership(replicas) {
                    self.check_voters(catalog, group, membership);
                }
            }
            catalog.version()
        });
        self.catalog_version = version.unwrap_or(self.catalog_version);
    }

    fn check_voters(&self, catalog: &Catalog, group: LogId, membership: &Membership) {
        let log = catalog.logs().get(&group);
        if log.is_none() && group != LogId::CATALOG {
            return;
        }
        for (replica, node) in membership.replicas.iter().filter(|(id, _)| membership.is_voter(**id)) {
            let details = |but| format!("group {group}: replica {replica} votes on node {node}, {but}");
            match catalog.nodes().get(node).map(|node| node.phase) {
                None => self.violated("drained-nodes-have-no-vote", details("which was removed")),
                Some(NodePhase::Drained) => self.violated("drained-nodes-have-no-vote", details("which is drained")),
                _ if log.is_some_and(|log| log.replica_on(*node).is_none()) => {
                    self.violated("moves-keep-their-copies", details("which has to delete it"));
                }
                _ => {}
            }
        }
        let is_growing = log.and_then(|log| log.moving.as_ref()).is_some_and(|moving| moving.companion.is_some());
        if is_growing && membership.voters.iter().any(|set| set.len() == 2) {
            self.violated(
                "moves-keep-their-copies",
                format!("group {group} grows to three voters, and needs both of two"),
            );
        }
        let plan = log.and_then(|log| self.scenario.logs.iter().find(|plan| plan.name == log.name.as_str()));
        if let Some(plan) = plan.filter(|plan| membership.voters.iter().any(|set| set.len() < plan.replicas as usize)) {
            self.violated("moves-keep-their-copies", format!("{} has the voters {:?}", plan.name, membership.voters));
        }
    }

    fn check_new_voters(&mut self) {
        let mut backlogs = std::mem::take(&mut self.backlogs);
        for (group, replicas) in self.always.groups() {
            let Some(newest) =
                replicas.values().map(|replica| &replica.status).max_by_key(|status| status.membership.set_at)
            else {
                continue;
            };
            for id in newest.membership.replicas.keys() {
                if !newest.membership.is_voter(*id) {
                    let before = newest.committed.min(newest.membership.set_at).map_or(0, |entry| entry.index.get());
                    backlogs.entry((group, *id)).or_insert(before);
                } else if let Some(needed) = backlogs.remove(&(group, *id))
                    && let Some(replica) = replicas
                        .get(id)
                        .filter(|replica| !replica.unsure && Some(replica.node) != self.copy_status.node())
                    && replica.status.durable.max(replica.status.applied).map_or(0, |entry| entry.index.get()) < needed
                {
                    let details =
                        format!("group {group}: replica {id} has {:?}, and needs {needed}", replica.status.durable);
                    self.violated("new-voters-have-the-log", details);
                }
            }
        }
        self.backlogs = backlogs;
    }

    /// Returns true if the cluster is balancing, and prefers `leader` for `group`. That needs no operator: a long
    /// suspension of all nodes outlasts the default delay.
    pub(super) fn balances_to(&self, group: LogId, leader: ReplicaId) -> bool {
        let preferred = |catalog: &Catalog| Some(catalog.logs().get(&group)?.wanted.first()?.replica);
        self.newest_catalog(|catalog| catalog.is_balancing() && preferred(catalog) == Some(leader)) == Some(true)
    }

    /// Checks that all moves and drains end.
    pub(super) fn settle_placement(&mut self) {
        if !self.scenario.has_operator() {
            return;
        }
        let unsettled = |run: &Self| run.newest_catalog(unsettled).unwrap_or_else(|| Some("no catalog".to_owned()));
        if self.ask(JudgeTask::SettleNodes, 2 * WHOLE_LIMIT).is_none()
            || !self.until(WHOLE_LIMIT, |run| unsettled(run).is_none())
        {
            let nodes = self.newest_catalog(|catalog| catalog.nodes().clone());
            self.violated("moves-and-drains-end", format!("{:?}; {nodes:?}", unsettled(self)));
        }
    }

    /// Returns true if `node` has ended for the reason that an operator has removed it.
    pub(super) fn is_removal(&self, node: u64, why: &str) -> bool {
        self.scenario.has_operator() && why.contains(&Fatal::Removed { node: NodeId::new(node) }.to_string())
    }

    /// Returns true if the disk of `node` may hold a catalog without it. Its process ends only later.
    pub(super) fn is_being_removed(&self, node: u64) -> bool {
        let phase = self.newest_catalog(|catalog| catalog.nodes().get(&NodeId::new(node)).map(|entry| entry.phase));
        match phase {
            Some(phase) => matches!(phase, None | Some(NodePhase::Removing)),
            // Every node with the newest catalog is down.
            None => self.scenario.has_operator(),
        }
    }

    /// Empties the disk of a removed node, so that it joins as a new one. That puts no copy in doubt.
    pub(super) fn recycle(&mut self, node: u64) {
        self.recorder.mark(self.now(), "node-removed");
        self.removed.insert(node, self.cluster.nodes[&node].boots());
        self.cluster.nodes[&node].set_disk(MemoryDisk::new(self.cluster.draw()));
        self.cluster.nodes[&node].lose_metadata();
    }
}

/// A node or a group that the planner still has to change.
fn unsettled(catalog: &Catalog) -> Option<String> {
    let voters: BTreeSet<NodeId> =
        catalog.nodes().iter().filter(|(_, entry)| entry.catalog_voter).map(|(id, _)| *id).collect();
    let log = catalog.logs().iter().find(|(_, log)| {
        let nodes: BTreeSet<NodeId> = log.wanted.iter().map(|place| place.node).collect();
        let is_placed =
            if log.is_internal() { nodes == voters } else { u32::try_from(nodes.len()).ok() == log.config.replicas };
        log.moving.is_some()
            || catalog.target_of(log).is_some()
            || !is_placed
            || nodes.iter().any(|node| catalog.nodes().get(node).is_none_or(|entry| !entry.is_active()))
    });
    let is_planning = catalog.is_balancing() || catalog.nodes().values().any(|node| node.is_dead);
    log.map(|log| format!("{log:?}")).or_else(|| is_planning.then(|| "a node is dead, or is balanced".to_owned()))
}
