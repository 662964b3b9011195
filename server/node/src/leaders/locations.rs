//! Derives the leader of a log, and the replicas that are in sync, from the answers of the nodes. Does no I/O.
//!
//! The leader is the one that the replica with the highest term names. If that node is not available, it is the next
//! available replica, because replicas campaign in this order at a wake-up. A node that keeps failing campaigns last, so
//! it is named only if it is known to lead, or nothing else is available. A log without a majority has no leader.

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::peer::LocatedReplica;
use quipu_protocol::v1::KafkaEndpoint;
use quipu_protocol::{LogId, NodeId, Offset, OffsetRange};
use quipu_state::catalog::{Catalog, CatalogLog, LeaderEpoch};

use super::contacts::NodeReplicas;

/// The locations of some logs or coordinators.
#[derive(Clone, Debug, Default)]
pub struct Locations {
    /// The nodes that have the requested listener for Kafka's clients. Late nodes are included. Nodes that are gone are
    /// not, unless they are known to lead a requested log.
    pub brokers: BTreeMap<NodeId, Broker>,
    /// The location of each requested group that exists.
    pub logs: BTreeMap<LogId, Location>,
    /// False if a majority of the catalog is gone, as seen from this node. Other nodes then know better.
    pub has_majority: bool,
}

/// A node, for Kafka's clients.
#[derive(Clone, Debug)]
pub struct Broker {
    /// The address that it advertises on the requested listener, `host:port`.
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
    /// The epoch for Kafka's clients, which elections do not change; `None` if the log does not exist.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Nodes with a replica, the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// The nodes of `replicas` whose replica can stand in for another one, as `quipu node may-stop` counts them.
    pub in_sync: Vec<NodeId>,
    /// Range of the replica with the highest end, if ranges were requested.
    pub range: Option<OffsetRange>,
}

impl Broker {
    /// Returns the node with these `endpoints` as the clients of `listener` see it; `None` if it lacks that listener.
    pub(super) fn on(listener: Option<&str>, endpoints: &[KafkaEndpoint], zone: &str, is_late: bool) -> Option<Self> {
        let endpoint = endpoints.iter().find(|endpoint| Some(endpoint.listener.as_str()) == listener)?;
        Some(Self { address: endpoint.address.clone(), zone: zone.to_owned(), is_late })
    }
}

impl Location {
    /// Removes one follower from `in_sync` if all replicas are in it. This warns Kafka's operators that the catalog
    /// cannot lose another node: they watch only under-replicated partitions.
    fn show_under_replicated(&mut self) {
        let follower = self.in_sync.iter().rposition(|node| Some(*node) != self.leader);
        if let Some(follower) = follower.filter(|_| self.in_sync.len() == self.replicas.len()) {
            self.in_sync.remove(follower);
        }
    }
}

/// The answers of all nodes that are not gone.
pub(super) type Replies = BTreeMap<NodeId, NodeReplicas>;

/// Combines the `replies` of the nodes into the locations of `groups`, and the brokers of `listener`.
pub(super) fn combine(
    catalog: &Catalog,
    groups: &BTreeSet<LogId>,
    replies: &Replies,
    listener: Option<&str>,
    is_unreliable: &dyn Fn(NodeId) -> bool,
) -> Locations {
    let voters: BTreeSet<NodeId> = catalog.voters().filter(|node| !catalog.lacks_disk(*node)).collect();
    let is_present = |node: &NodeId| replies.get(node).is_some_and(|reply| reply.is_present);
    let may_be_cut_off = !is_majority(&voters, is_present);
    let reliable_voters = voters.iter().filter_map(|node| replies.get(node)).filter(|reply| is_reliable(reply)).count();
    // A voter is missing, and the others would be no majority without a further one.
    let needs_all_voters = reliable_voters < voters.len() && 2 * reliable_voters <= voters.len() + 2;

    let mut logs = BTreeMap::new();
    for id in groups {
        let Some(log) = catalog.logs().get(id) else { continue };
        let replicas = log.wanted.iter().map(|place| place.node).collect();
        let reply_of = |node| replies.get(&node).filter(|reply| reply.is_present)?.replicas.get(&id.get()).copied();
        let mut location = location(replicas, &electorates(catalog, log), reply_of, is_unreliable);
        location.leader_epoch = catalog.leader_epoch(*id);
        if location.leader.is_none() && may_be_cut_off {
            location.leader = late_leader(*id, replies);
        }
        if needs_all_voters {
            location.show_under_replicated();
        }
        logs.insert(*id, location);
    }

    let leaders: BTreeSet<NodeId> = logs.values().filter_map(|log| log.leader).collect();
    let mut brokers = BTreeMap::new();
    for (id, node) in catalog.nodes() {
        let is_listed = replies.contains_key(id) || leaders.contains(id);
        if is_listed && let Some(broker) = Broker::on(listener, &node.kafka_endpoints, &node.zone, !is_present(id)) {
            brokers.insert(*id, broker);
        }
    }

    Locations { brokers, logs, has_majority: is_majority(&voters, |node| replies.contains_key(node)) }
}

/// Returns true if a voter of the catalog can stand in for another one.
fn is_reliable(reply: &NodeReplicas) -> bool {
    let of_catalog = reply.replicas.get(&LogId::CATALOG.get());
    reply.is_present && of_catalog.is_some_and(|replica| !replica.is_unreliable_voter)
}

/// The late peer that led `group` at its last answer. A node that reaches no majority must not hide it from its clients.
fn late_leader(group: LogId, replies: &Replies) -> Option<NodeId> {
    let late = replies.iter().filter(|(_, reply)| !reply.is_present);
    let replicas = late.filter_map(|(node, reply)| Some((*node, reply.replicas.get(&group.get())?)));
    let leaders = replicas.filter(|(node, replica)| replica.leader == node.get());
    leaders.max_by_key(|(_, replica)| replica.term).map(|(node, _)| node)
}

/// Locates one log.
///
/// `electorates` are the sets of nodes that may elect the log's leader. `reply_of` returns a replica that is available.
fn location(
    replicas: Vec<NodeId>,
    electorates: &[BTreeSet<NodeId>],
    reply_of: impl Fn(NodeId) -> Option<LocatedReplica>,
    is_unreliable: &dyn Fn(NodeId) -> bool,
) -> Location {
    let replies = || replicas.iter().filter_map(|node| reply_of(*node));
    let newest = replies().max_by_key(|reply| (reply.term, reply.is_following)).unwrap_or_default();
    // A leader that only this node cannot reach still serves its clients.
    let is_available =
        |node: &NodeId| reply_of(*node).is_some() || (newest.is_following && node.get() == newest.leader);
    let can_lead = newest.is_following || electorates.iter().any(|voters| is_majority(voters, is_available));
    let last_leader_position = replicas.iter().position(|node| node.get() == newest.leader).unwrap_or(0);
    let in_turn = replicas[last_leader_position..].iter().chain(&replicas[..last_leader_position]).copied();
    let campaigns_last = |node: &NodeId| !newest.is_following && is_unreliable(*node);
    let first_available = in_turn.filter(is_available).min_by_key(campaigns_last);

    let ranges = replies().filter_map(|reply| reply.start.zip(reply.end));
    let furthest = ranges.filter(|(start, end)| start <= end).max_by_key(|(start, end)| (*end, *start));
    let leader = first_available.filter(|_| can_lead);
    Location {
        leader,
        leader_epoch: None,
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
    // Two nodes whose link is cut reach each other through a third node. If that node is stopped, they cannot form a
    // majority. So only one of the two counts, preferably the leader.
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

/// Each set of nodes that may have to form a majority of `log`: before, after and during its move.
pub(crate) fn electorates(catalog: &Catalog, log: &CatalogLog) -> Vec<BTreeSet<NodeId>> {
    let has_disk = |node: &NodeId| !catalog.lacks_disk(*node);
    let wanted_without = |absent: Option<NodeId>| -> BTreeSet<NodeId> {
        log.wanted.iter().map(|place| place.node).filter(|node| Some(*node) != absent).filter(has_disk).collect()
    };
    let all = wanted_without(None);
    match &log.moving {
        None => vec![all],
        Some(moving) if moving.companion.is_some() => vec![log.established().filter(has_disk).collect(), all],
        Some(moving) => vec![wanted_without(moving.to), wanted_without(moving.from), all],
    }
}

fn is_majority(voters: &BTreeSet<NodeId>, counts: impl Fn(&NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|node| counts(node)).count() > voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leader of a log on the nodes 1 to 3, each of which reports (term, leader, is following) or is silent.
    fn leader(replies: [Option<(u64, u64, bool)>; 3]) -> Option<u64> {
        leader_beside_unreliable(0, replies)
    }

    fn leader_beside_unreliable(unreliable: u64, replies: [Option<(u64, u64, bool)>; 3]) -> Option<u64> {
        let replies: BTreeMap<_, _> = (1..).map(NodeId::new).zip(replies).collect();
        let reply = |(term, leader, is_following)| LocatedReplica { term, leader, is_following, ..Default::default() };
        let electorates = [replies.keys().copied().collect()];
        location(replies.keys().copied().collect(), &electorates, |node| replies[&node].map(reply), &|node| {
            node.get() == unreliable
        })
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
    fn unreliable_node_is_named_only_while_it_leads() {
        assert_eq!(leader_beside_unreliable(2, [Some((5, 2, false)); 3]), Some(3), "the log sleeps");
        assert_eq!(leader_beside_unreliable(2, [Some((5, 2, true)); 3]), Some(2));
    }

    #[test]
    fn minority_names_only_a_leader_that_is_known_to_work() {
        assert_eq!(leader([Some((5, 1, false)), None, None]), None);
        assert_eq!(leader([Some((5, 1, true)), None, None]), Some(1));
        assert_eq!(leader([Some((5, 2, true)), None, None]), Some(2));
    }
}
