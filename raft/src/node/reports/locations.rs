//! The node to which a client should send its requests for a log, whether that runs or sleeps.
//!
//! ```text
//!   ask the nodes of the replicas ─▶ leader of the highest term ─▶ available? ─ no ─▶ the next available replica
//! ```
//!
//! That is also the order in which replicas campaign at a wake-up. Nothing is stored about leaders, so
//! that an answer is never older than its request, and nodes exchange nothing while no client asks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_formats::peer::{LocateRequest, LocatedReplica};
use quipu_protocol::{LogId, NodeId, Offset, OffsetRange};
use quipu_storage::journal::ReplicaKey;
use tokio::sync::oneshot;

use super::{REPORT_TIMEOUT, Reports};
use crate::catalog::Catalog;
use crate::node::table::LogState;

/// Time for which a node counts as available after its answer, if there is nothing else to ask it.
const CONTACT_LIFETIME: Duration = Duration::from_secs(1);

/// Further time that a node gets for each log in a request.
const TIME_PER_LOG: Duration = Duration::from_micros(100);

/// The locations of some logs or coordinators.
#[derive(Clone, Debug, Default)]
pub struct Locations {
    /// The available nodes with an address for Kafka's clients.
    pub brokers: BTreeMap<NodeId, Broker>,
    /// Those of the requested groups that exist.
    pub logs: BTreeMap<LogId, Location>,
    /// False if this node reaches no majority of the catalog. Other nodes then know better.
    pub has_majority: bool,
}

/// A node, for Kafka's clients.
#[derive(Clone, Debug)]
pub struct Broker {
    /// `host:port`.
    pub address: String,
    /// Its zone; empty for none.
    pub zone: String,
}

/// The location of a log or a coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// Node that leads, or is to lead after a wake-up; `None` if no replica is available.
    pub leader: Option<NodeId>,
    /// Nodes with a replica, the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// Those of them whose replica is intact and votes.
    pub available: Vec<NodeId>,
    /// Range of the replica that is furthest, if ranges were requested.
    pub range: Option<OffsetRange>,
}

/// Outcome of the last request to each peer.
pub(super) type Contacts = Mutex<BTreeMap<NodeId, Contact>>;

#[derive(Clone, Copy)]
pub(super) enum Contact {
    Answered {
        at: Duration,
    },
    Failed,
    /// It has failed, and is being asked again.
    Retrying,
}

type Replies = BTreeMap<NodeId, BTreeMap<u64, LocatedReplica>>;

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
                log.wanted.iter().for_each(|place| questions.entry(place.node).or_default().groups.push(id.get()));
            }
            questions
        });
        let asked = questions.unwrap_or_default().into_iter().map(|(node, request)| async move {
            Some((node, self.ask_for_leaders(node, request).await?.into_iter().map(|it| (it.group, it)).collect()))
        });
        let replies: Replies = join_all(asked).await.into_iter().flatten().collect();
        let mut locations =
            self.catalog.view(|catalog| combine(catalog, groups, &replies, request.with_ranges)).unwrap_or_default();
        // Its registration may not be committed yet.
        let (here, own) = (self.context.config().node, &self.context.config().bootstrap);
        locations.brokers.insert(here, Broker { address: own.kafka_address.clone(), zone: own.zone.clone() });
        locations.brokers.retain(|_, broker| !broker.address.is_empty());
        locations
    }

    /// A peer that has failed is asked once at a time, and delays the caller only briefly.
    async fn ask_for_leaders(&self, node: NodeId, request: LocateRequest) -> Option<Vec<LocatedReplica>> {
        if self.context.is_me(node) {
            return Some(self.local_leaders(&request).await);
        }
        let now = self.context.clock().monotonic();
        let deadline = REPORT_TIMEOUT + TIME_PER_LOG * u32::try_from(request.groups.len()).unwrap_or(u32::MAX);
        let patience = match self.contacts.lock().get_mut(&node) {
            Some(Contact::Answered { at }) if request.groups.is_empty() && now < *at + CONTACT_LIFETIME => {
                return Some(Vec::new());
            }
            Some(Contact::Answered { .. }) | None => deadline,
            Some(Contact::Retrying) => return None,
            Some(contact @ Contact::Failed) => {
                *contact = Contact::Retrying;
                self.context.config().group.heartbeat
            }
        };
        let (peers, contacts) = (Arc::clone(self.context.peers()), Arc::clone(&self.contacts));
        let (sender, reply) = oneshot::channel();
        self.context.spawn("locate", async move {
            let reply = peers.locate(node, request, deadline).await.ok();
            contacts.lock().insert(node, if reply.is_some() { Contact::Answered { at: now } } else { Contact::Failed });
            let _ = sender.send(reply);
        });
        self.context.clock().timeout(patience, reply).await.ok()?.ok()?
    }

    /// Answers a peer, or this node.
    pub(crate) async fn local_leaders(&self, request: &LocateRequest) -> Vec<LocatedReplica> {
        let mut replicas = Vec::new();
        if self.context.journal().stalled().is_some() {
            return replicas;
        }
        for group in request.groups.iter().copied().map(LogId::new) {
            tokio::task::consume_budget().await;
            let Some(mut replica) = self.local_leader(group) else { continue };
            if request.with_ranges {
                let Some(range) = self.replicas.local_range(group).await else { continue };
                (replica.start, replica.end) = (range.start().get(), range.end().get());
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
        let heartbeat = match &here.state {
            LogState::Running(replica) => replica.group().last_heartbeat(),
            LogState::Coordinator(replica) => replica.group().last_heartbeat(),
            _ => None,
        };
        let vote = self.context.journal().replica(key).and_then(|it| it.vote).filter(|vote| vote.committed);
        let leader = log.wanted.iter().find(|place| vote.is_some_and(|vote| vote.voted_for == Some(place.replica)));
        let timeout = self.context.config().group.election_min;
        self.comparisons.votes_in(group).then(|| LocatedReplica {
            term: vote.map_or(0, |vote| vote.term.get()),
            leader: leader.map_or(0, |place| place.node.get()),
            is_following: heartbeat.is_some_and(|at| self.context.clock().monotonic() < at + timeout),
            ..unused
        })
    }
}

fn combine(catalog: &Catalog, groups: &BTreeSet<LogId>, replies: &Replies, with_ranges: bool) -> Locations {
    let locate = |id: &LogId| {
        let replicas = catalog.logs().get(id)?.wanted.iter().map(|place| place.node).collect();
        let location = location(replicas, |node| replies.get(&node)?.get(&id.get()).copied());
        Some((*id, Location { range: location.range.filter(|_| with_ranges), ..location }))
    };
    let logs: BTreeMap<_, _> = groups.iter().filter_map(locate).collect();
    let nodes: BTreeSet<NodeId> = replies.keys().copied().chain(logs.values().filter_map(|log| log.leader)).collect();
    let available = catalog.nodes().iter().filter(|(id, _)| nodes.contains(id));
    let brokers = available
        .map(|(id, node)| (*id, Broker { address: node.kafka_address.clone(), zone: node.zone.clone() }))
        .collect();
    let voters = || catalog.voters().filter(|node| !catalog.lacks_disk(*node));
    let has_majority = 2 * voters().filter(|node| replies.contains_key(node)).count() > voters().count();
    Locations { brokers, logs, has_majority }
}

fn location(replicas: Vec<NodeId>, reply_of: impl Fn(NodeId) -> Option<LocatedReplica>) -> Location {
    let replies = || replicas.iter().filter_map(|node| reply_of(*node));
    let newest = replies().max_by_key(|it| (it.term, it.is_following)).unwrap_or_default();
    // A leader that only this node cannot reach still serves its clients.
    let is_available =
        |node: &NodeId| reply_of(*node).is_some() || (newest.is_following && node.get() == newest.leader);
    let last = replicas.iter().position(|node| node.get() == newest.leader).unwrap_or(0);
    let furthest = replies().filter(|it| it.start <= it.end).max_by_key(|it| (it.end, it.start));
    Location {
        leader: replicas[last..].iter().chain(&replicas[..last]).copied().find(is_available),
        available: replicas.iter().copied().filter(is_available).collect(),
        range: furthest.map(|it| OffsetRange::new(Offset::new(it.start), Offset::new(it.end))),
        replicas,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leader of a log on the nodes 1 to 3, each of which reports (term, leader, is following) or is silent.
    fn leader(replies: [Option<(u64, u64, bool)>; 3]) -> Option<u64> {
        let replies: BTreeMap<_, _> = (1..).map(NodeId::new).zip(replies).collect();
        let reply = |(term, leader, is_following)| LocatedReplica { term, leader, is_following, ..Default::default() };
        location(replies.keys().copied().collect(), |node| replies[&node].map(reply)).leader.map(NodeId::get)
    }

    #[test]
    fn leader_of_the_highest_term_is_named_or_else_the_next_available_replica() {
        assert_eq!(leader([Some((0, 0, false)); 3]), Some(1));
        assert_eq!(leader([Some((4, 1, false)), Some((5, 2, false)), None]), Some(2));
        assert_eq!(leader([Some((5, 2, false)), None, Some((5, 2, false))]), Some(3));
        assert_eq!(leader([Some((5, 2, false)), None, Some((5, 2, true))]), Some(2), "node 3 reaches it");
        assert_eq!(leader([None; 3]), None);
    }
}
