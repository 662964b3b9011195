//! The node to which a client should send its requests for a log, whether that runs or sleeps.
//!
//! ```text
//!   ask the nodes of the replicas ─▶ leader of the highest term ─▶ available? ─ no ─▶ the next available replica
//! ```
//!
//! That is also the order in which replicas campaign at a wake-up. A log without a majority has no leader. No caller
//! waits for a slow peer: `contacts` has its last answers.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quipu_formats::peer::{LocateRequest, LocatedReplica};
use quipu_protocol::{LogId, NodeId, Offset, OffsetRange};
use quipu_raft::group::Group;
use quipu_raft::machine::Machine;
use quipu_state::catalog::Catalog;
use quipu_storage::journal::ReplicaKey;

use super::Reports;
use super::contacts::{NodeReplicas, WATCH_INTERVAL};
use super::majorities::electorates;
use crate::table::LogState;

/// Number of peers that a node asks in each interval: all in a cluster of five nodes.
const WATCHED_AT_ONCE: usize = 4;

/// The locations of some logs or coordinators.
#[derive(Clone, Debug, Default)]
pub struct Locations {
    /// The nodes with an address for Kafka's clients, except those that are gone. A slow one is not.
    pub brokers: BTreeMap<NodeId, Broker>,
    /// Those of the requested groups that exist.
    pub logs: BTreeMap<LogId, Location>,
    /// False if a majority of the catalog is gone, as seen from this node. Other nodes then know better.
    pub has_majority: bool,
}

/// A node, for Kafka's clients.
#[derive(Clone, Debug)]
pub struct Broker {
    /// `host:port`.
    pub address: String,
    /// Its zone; empty for none.
    pub zone: String,
    /// True if it has not answered for a second.
    pub is_late: bool,
}

/// The location of a log or a coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// Node that leads, or is to lead after a wake-up; `None` if no majority of the replicas is available.
    pub leader: Option<NodeId>,
    /// Nodes with a replica, the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// Those of them whose replica can stand in for another one, as `quipu node may-stop` counts them.
    pub in_sync: Vec<NodeId>,
    /// Range of the replica that is furthest, if ranges were requested.
    pub range: Option<OffsetRange>,
}

impl Location {
    /// Takes a follower out of a complete list. Kafka's operators see only partitions, and would stop a further node.
    fn show_under_replicated(&mut self) {
        let follower = self.in_sync.iter().rposition(|node| Some(*node) != self.leader);
        if let Some(follower) = follower.filter(|_| self.in_sync.len() == self.replicas.len()) {
            self.in_sync.remove(follower);
        }
    }
}

/// Knowledge of all nodes that are not gone.
type Replies = BTreeMap<NodeId, NodeReplicas>;

impl Reports {
    /// Finds the leaders of logs or coordinators. Wakes none of them.
    pub async fn locate(&self, groups: &BTreeSet<LogId>) -> Locations {
        self.locations(groups, LocateRequest::default()).await
    }

    /// Like [`locate`](Self::locate), with the ranges of the logs.
    pub async fn locate_with_ranges(&self, logs: &BTreeSet<LogId>) -> Locations {
        self.locations(logs, LocateRequest { with_ranges: true, ..LocateRequest::default() }).await
    }

    async fn locations(&self, groups: &BTreeSet<LogId>, request: LocateRequest) -> Locations {
        let questions = self.catalog.view(|catalog| {
            let mut questions: BTreeMap<_, _> = catalog.nodes().keys().map(|node| (*node, request.clone())).collect();
            for (id, log) in groups.iter().filter_map(|id| catalog.logs().get_key_value(id)) {
                for place in &log.wanted {
                    questions.entry(place.node).or_default().groups.push(id.get());
                }
            }
            for voter in catalog.voters().filter(|_| !groups.is_empty()) {
                questions.entry(voter).or_default().groups.push(LogId::CATALOG.get());
            }
            questions
        });
        let asked = questions
            .unwrap_or_default()
            .into_iter()
            .map(|(node, request)| async move { Some((node, self.ask_for_leaders(node, request).await?)) });
        let replies: Replies = join_all(asked).await.into_iter().flatten().collect();
        let combined = self.catalog.view(|catalog| {
            let nodes = catalog.nodes();
            let logs = catalog.logs();
            self.contacts.prune(logs.len(), |node| nodes.contains_key(&node), |id| logs.contains_key(&LogId::new(id)));
            combine(catalog, groups, &replies)
        });
        let mut locations = combined.unwrap_or_default();
        locations.has_majority |=
            self.readiness.had_majority_within(LogId::CATALOG, self.context.config().group.election_min);
        // Its registration may not be committed yet.
        let here = self.context.config().node;
        let own = &self.context.config().bootstrap;
        locations
            .brokers
            .insert(here, Broker { address: own.kafka_address.clone(), zone: own.zone.clone(), is_late: false });
        locations.brokers.retain(|_, broker| !broker.address.is_empty());
        locations
    }

    /// Asks the peers in turn if they are in sync, until the node ends. So their silence, and a cut link, are known before
    /// a client asks. The cost does not depend on the number of nodes.
    pub(crate) async fn watch_peers(&self) {
        let request = LocateRequest { groups: vec![LogId::CATALOG.get()], ..LocateRequest::default() };
        loop {
            let others = self.context.peers().others();
            if others.is_empty() {
                self.context.clock().sleep(WATCH_INTERVAL).await;
            }
            for nodes in others.chunks(WATCHED_AT_ONCE) {
                self.context.clock().sleep(WATCH_INTERVAL).await;
                join_all(nodes.iter().map(|node| self.contacts.ask(&self.context, *node, request.clone()))).await;
            }
        }
    }

    async fn ask_for_leaders(&self, node: NodeId, request: LocateRequest) -> Option<NodeReplicas> {
        if self.context.is_me(node) {
            return Some(NodeReplicas::of_answer(self.local_leaders(&request).await));
        }
        self.contacts.ask(&self.context, node, request).await
    }

    /// Answers a peer, or this node.
    pub(crate) async fn local_leaders(&self, request: &LocateRequest) -> Vec<LocatedReplica> {
        let mut replicas = Vec::new();
        if request.groups.is_empty() || self.context.journal().stalled().is_some() {
            return replicas;
        }
        // Kafka's operators see only partitions. These have to show if a coordinator or the catalog is behind.
        let has_internal_groups = !self.readiness.has_absent_internal_groups();
        for group in request.groups.iter().copied().map(LogId::new) {
            tokio::task::consume_budget().await;
            if group == LogId::CATALOG {
                replicas.push(LocatedReplica {
                    group: group.get(),
                    is_in_sync: !self.readiness.has_absent_replicas(),
                    is_unreliable_voter: !has_internal_groups || !self.context.peers().detours().is_empty(),
                    ..LocatedReplica::default()
                });
                continue;
            }
            let Some(mut replica) = self.local_leader(group) else { continue };
            replica.is_in_sync = has_internal_groups && !self.readiness.is_absent(group);
            if request.with_ranges {
                let Some(range) = self.replicas.local_range(group).await else { continue };
                replica.start = Some(range.start().get());
                replica.end = Some(range.end().get());
            }
            replicas.push(replica);
        }
        replicas
    }

    fn local_leader(&self, group: LogId) -> Option<LocatedReplica> {
        let unused = LocatedReplica { group: group.get(), ..LocatedReplica::default() };
        let here = self.table.lock().get(group);
        let (Some(here), Some(log)) = (here, self.catalog.log(group)) else {
            // The replica of a new log appears in a moment.
            return (self.context.progress().is_ready() && !self.catalog.is_elsewhere(group)).then_some(unused);
        };
        let key = ReplicaKey { group, replica: here.replica };
        let is_following = match &here.state {
            LogState::Running(replica) => self.has_leader(replica.group()),
            LogState::Coordinator(replica) => self.has_leader(replica.group()),
            _ => false,
        };
        let vote = self.context.journal().replica(key).and_then(|replica| replica.vote).filter(|vote| vote.committed);
        let leader = log.wanted.iter().find(|place| vote.is_some_and(|vote| vote.voted_for == Some(place.replica)));
        let apart_from = log.wanted.iter().find(|place| self.context.peers().has_detour_to(place.node));
        self.comparisons.votes_in(group).then(|| LocatedReplica {
            apart_from: apart_from.map_or(0, |place| place.node.get()),
            term: vote.map_or(0, |vote| vote.term.get()),
            leader: leader.map_or(0, |place| place.node.get()),
            is_following,
            ..unused
        })
    }

    /// Returns true if a running replica has just received a heartbeat, or leads a majority.
    fn has_leader<M: Machine>(&self, group: &Group<M>) -> bool {
        let now = self.context.clock().monotonic();
        let timeout = self.context.config().group.election_min;
        let follows = group.last_heartbeat().is_some_and(|at| now < at + timeout);
        follows || group.majority_age().is_some_and(|age| age < timeout)
    }
}

fn combine(catalog: &Catalog, groups: &BTreeSet<LogId>, replies: &Replies) -> Locations {
    let voters: BTreeSet<NodeId> = catalog.voters().filter(|node| !catalog.lacks_disk(*node)).collect();
    let is_present = |node: &NodeId| replies.get(node).is_some_and(|reply| reply.is_present);
    let may_be_cut_off = !is_majority(&voters, is_present);
    let reliable_voters = voters.iter().filter_map(|node| replies.get(node)).filter(|reply| is_reliable(reply)).count();
    let needs_all_voters = reliable_voters < voters.len() && 2 * reliable_voters <= voters.len() + 2;
    let locate = |id: &LogId| {
        let log = catalog.logs().get(id)?;
        let replicas = log.wanted.iter().map(|place| place.node).collect();
        let reply_of = |node| replies.get(&node).filter(|reply| reply.is_present)?.replicas.get(&id.get()).copied();
        let mut location = location(replicas, &electorates(catalog, log), reply_of);
        if location.leader.is_none() && may_be_cut_off {
            location.leader = late_leader(*id, replies);
        }
        if needs_all_voters {
            location.show_under_replicated();
        }
        Some((*id, location))
    };
    let logs: BTreeMap<_, _> = groups.iter().filter_map(locate).collect();

    let leaders: BTreeSet<NodeId> = logs.values().filter_map(|log| log.leader).collect();
    let mut brokers = BTreeMap::new();
    for (id, node) in catalog.nodes() {
        let reply = replies.get(id);
        if reply.is_some() || leaders.contains(id) {
            let is_late = !reply.is_some_and(|reply| reply.is_present);
            brokers.insert(*id, Broker { address: node.kafka_address.clone(), zone: node.zone.clone(), is_late });
        }
    }

    Locations { brokers, logs, has_majority: is_majority(&voters, |node| replies.contains_key(node)) }
}

/// Returns true if a voter of the catalog can stand in for another one.
fn is_reliable(reply: &NodeReplicas) -> bool {
    let of_catalog = reply.replicas.get(&LogId::CATALOG.get());
    reply.is_present && of_catalog.is_some_and(|replica| !replica.is_unreliable_voter)
}

/// The late peer that led `group` at its last answer. A node that hears no majority must not take it from its clients.
fn late_leader(group: LogId, replies: &Replies) -> Option<NodeId> {
    let late = replies.iter().filter(|(_, reply)| !reply.is_present);
    let replicas = late.filter_map(|(node, reply)| Some((*node, reply.replicas.get(&group.get())?)));
    let leaders = replicas.filter(|(node, replica)| replica.leader == node.get());
    leaders.max_by_key(|(_, replica)| replica.term).map(|(node, _)| node)
}

/// `electorates` are the sets of nodes that may elect the log's leader. `reply_of` returns a replica that is available.
fn location(
    replicas: Vec<NodeId>,
    electorates: &[BTreeSet<NodeId>],
    reply_of: impl Fn(NodeId) -> Option<LocatedReplica>,
) -> Location {
    let replies = || replicas.iter().filter_map(|node| reply_of(*node));
    let newest = replies().max_by_key(|reply| (reply.term, reply.is_following)).unwrap_or_default();
    // A leader that only this node cannot reach still serves its clients.
    let is_available =
        |node: &NodeId| reply_of(*node).is_some() || (newest.is_following && node.get() == newest.leader);
    let can_lead = newest.is_following || electorates.iter().any(|voters| is_majority(voters, is_available));
    let last = replicas.iter().position(|node| node.get() == newest.leader).unwrap_or(0);
    let first_available = replicas[last..].iter().chain(&replicas[..last]).copied().find(is_available);

    let ranges = replies().filter_map(|reply| reply.start.zip(reply.end));
    let furthest = ranges.filter(|(start, end)| start <= end).max_by_key(|(start, end)| (*end, *start));
    let leader = first_available.filter(|_| can_lead);
    Location {
        leader,
        in_sync: in_sync(&replicas, leader, &reply_of),
        range: furthest.map(|(start, end)| OffsetRange::new(Offset::new(start), Offset::new(end))),
        replicas,
    }
}

/// The replicas that can stand in for another one.
fn in_sync(
    replicas: &[NodeId],
    leader: Option<NodeId>,
    reply_of: impl Fn(NodeId) -> Option<LocatedReplica>,
) -> Vec<NodeId> {
    let mut in_sync = replicas.to_vec();
    in_sync.retain(|node| reply_of(*node).is_some_and(|reply| reply.is_in_sync));
    // Two nodes with a cut link are apart once their relay is stopped, so only one of them counts.
    for node in replicas.iter().copied() {
        let Some(reply) = reply_of(node) else { continue };
        let mut ends = [node, NodeId::new(reply.apart_from)];
        if ends.iter().all(|end| in_sync.contains(end)) {
            ends.sort_by_key(|end| (Some(*end) != leader, *end));
            let [_, dropped] = ends;
            in_sync.retain(|other| *other != dropped);
        }
    }
    in_sync
}

fn is_majority(voters: &BTreeSet<NodeId>, counts: impl Fn(&NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|node| counts(node)).count() > voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leader of a log on the nodes 1 to 3, each of which reports (term, leader, is following) or is silent.
    fn leader(replies: [Option<(u64, u64, bool)>; 3]) -> Option<u64> {
        let replies: BTreeMap<_, _> = (1..).map(NodeId::new).zip(replies).collect();
        let reply = |(term, leader, is_following)| LocatedReplica { term, leader, is_following, ..Default::default() };
        let electorates = [replies.keys().copied().collect()];
        location(replies.keys().copied().collect(), &electorates, |node| replies[&node].map(reply))
            .leader
            .map(NodeId::get)
    }

    #[test]
    fn leader_of_the_highest_term_is_named_or_else_the_next_available_replica() {
        assert_eq!(leader([Some((0, 0, false)); 3]), Some(1));
        assert_eq!(leader([Some((4, 1, false)), Some((5, 2, false)), None]), Some(2));
        assert_eq!(leader([Some((5, 2, false)), None, Some((5, 2, false))]), Some(3));
        assert_eq!(leader([Some((5, 2, false)), None, Some((5, 2, true))]), Some(2), "node 3 reaches it");
        assert_eq!(leader([None; 3]), None);
    }

    #[test]
    fn minority_names_only_a_leader_that_is_known_to_work() {
        assert_eq!(leader([Some((5, 1, false)), None, None]), None);
        assert_eq!(leader([Some((5, 1, true)), None, None]), Some(1));
        assert_eq!(leader([Some((5, 2, true)), None, None]), Some(2));
    }
}
