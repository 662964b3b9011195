//! Finds the node that leads a log or a coordinator, whether that runs or sleeps.
//!
//! Leaders are not announced. A search has three steps:
//!
//! 1. This node asks each node with a replica which leader it knows. No caller waits for a slow peer: [`contacts`] has
//!    its last answers.
//! 2. Each node [answers](Leaders::answer) from the votes in its journal, and so wakes no log.
//! 3. [`locations`] combines the answers.
//!
//! The result is a hint. A node that does not lead refuses the request, and the caller searches again.

mod contacts;
mod locations;
mod nearby;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_formats::peer::{LocateRequest, LocatedReplica};
use quipu_protocol::{LogId, NodeId};
use quipu_raft::group::Group;
use quipu_raft::machine::Machine;
use quipu_state::catalog::Catalog;
use quipu_storage::journal::ReplicaKey;

use crate::catalog_client::CatalogClient;
use crate::comparisons::Comparisons;
use crate::context::NodeContext;
use crate::readiness::Readiness;
use crate::replicas::Replicas;
use crate::table::{ReplicaTable, RunState};
use contacts::{Contacts, NodeReplicas, WATCH_INTERVAL};
use locations::{Replies, combine};

pub(crate) use locations::electorates;
pub use locations::{Broker, Location, Locations};

/// Number of peers that a node asks in each interval: all in a cluster of five nodes.
const WATCHED_AT_ONCE: usize = 4;
/// Number of cached leaders at which all are dropped.
const MAX_CACHED: usize = 100_000;

/// Finds leaders anywhere in the cluster. [`Leadership`](crate::Leadership) moves those of this node.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Leaders {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    comparisons: Arc<Comparisons>,
    replicas: Arc<Replicas>,
    readiness: Arc<Readiness>,
    #[new(default)]
    contacts: Arc<Contacts>,
    /// Leaders that [`by_leader`](Self::by_leader) has found.
    #[new(default)]
    cache: Mutex<BTreeMap<LogId, NodeId>>,
}

impl Leaders {
    /// Finds the leaders of logs or coordinators, and the brokers for the Kafka clients of `listener`. Wakes no log.
    pub async fn locate(&self, groups: &BTreeSet<LogId>, listener: &str) -> Locations {
        self.locations(groups, LocateRequest::default(), Some(listener)).await
    }

    /// Like [`locate`](Self::locate), without brokers.
    pub async fn locate_leaders(&self, groups: &BTreeSet<LogId>) -> Locations {
        self.locations(groups, LocateRequest::default(), None).await
    }

    /// Like [`locate`](Self::locate), with the ranges of the logs, and without brokers.
    pub async fn locate_with_ranges(&self, logs: &BTreeSet<LogId>) -> Locations {
        self.locations(logs, LocateRequest { with_ranges: true, ..LocateRequest::default() }, None).await
    }

    /// Returns the number of offsets by which this node's replica of each of `logs` is behind the furthest one. Omits a
    /// log of which no replica reports its range. Wakes no log.
    pub async fn local_lags(&self, logs: &BTreeSet<LogId>) -> BTreeMap<LogId, u64> {
        let mut lags = BTreeMap::new();
        // The local ends are read last, so that appends during this call do not count as a lag.
        for (log, location) in self.locate_with_ranges(logs).await.logs {
            let Some(furthest) = location.range else { continue };
            let local_end = self.replicas.local_range(log).await.map_or(furthest.start(), |range| range.end());
            lags.insert(log, furthest.end().get().saturating_sub(local_end.get()));
        }
        lags
    }

    /// Sorts `groups` by the nodes that probably lead them, and omits those without a leader. Asks only about groups
    /// that are not in the cache. The caller [invalidates](Self::invalidate) a leader that turns out to be wrong.
    pub(crate) async fn by_leader(&self, groups: &BTreeSet<LogId>) -> BTreeMap<NodeId, Vec<LogId>> {
        let mut sorted = BTreeMap::<_, Vec<_>>::new();
        let mut unknown = BTreeSet::new();
        for group in groups {
            if let Some(node) = self.cache.lock().get(group) {
                sorted.entry(*node).or_default().push(*group);
            } else {
                unknown.insert(*group);
            }
        }
        if unknown.is_empty() {
            return sorted;
        }
        let located = Box::pin(self.locate_leaders(&unknown)).await;
        let mut cache = self.cache.lock();
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        for (group, location) in located.logs {
            if let Some(leader) = location.leader {
                cache.insert(group, leader);
                sorted.entry(leader).or_default().push(group);
            }
        }
        sorted
    }

    /// Removes the leader of `group` from the cache.
    pub(crate) fn invalidate(&self, group: LogId) {
        self.cache.lock().remove(&group);
    }

    /// Asks the nodes about `groups`, and combines their answers. `request` is the template of the questions.
    async fn locations(&self, groups: &BTreeSet<LogId>, request: LocateRequest, listener: Option<&str>) -> Locations {
        let questions = self.catalog.view(|catalog| questions(catalog, groups, &request)).unwrap_or_default();
        let ask = |(node, request)| async move { Some((node, self.ask_for_leaders(node, request).await?)) };
        let replies: Replies = join_all(questions.into_iter().map(ask)).await.into_iter().flatten().collect();

        let combined = self.catalog.view(|catalog| {
            let nodes = catalog.nodes();
            let logs = catalog.logs();
            self.contacts.prune(logs.len(), |node| nodes.contains_key(&node), |id| logs.contains_key(&LogId::new(id)));
            combine(catalog, groups, &replies, listener, &|node| self.context.peers().reliability().is_unreliable(node))
        });
        let mut locations = combined.unwrap_or_default();
        locations.has_majority |=
            self.readiness.had_majority_within(LogId::CATALOG, self.context.config().group.election_min);

        // This node is a broker even if its registration is not committed yet.
        let here = self.context.config().node;
        let own = &self.context.config().bootstrap;
        if let Some(broker) = Broker::on(listener, &own.kafka_endpoints, &own.zone, false) {
            locations.brokers.insert(here, broker);
        }
        locations
    }

    /// Asks a few peers in each interval if they are in sync, until the node ends. So a silent peer or a cut link is
    /// known before a client asks. The cost does not depend on the number of nodes.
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

    /// Asks `node`, which may be this node, about its replicas. Returns `None` if it is gone.
    async fn ask_for_leaders(&self, node: NodeId, request: LocateRequest) -> Option<NodeReplicas> {
        if self.context.is_me(node) {
            return Some(NodeReplicas::of_answer(self.answer(&request).await));
        }
        self.contacts.ask(&self.context, node, request).await
    }

    /// Returns the leaders that the local replicas know, to a peer or to this node. The entry for the catalog describes
    /// the whole node instead.
    pub(crate) async fn answer(&self, request: &LocateRequest) -> Vec<LocatedReplica> {
        let mut replicas = Vec::new();
        if request.groups.is_empty() || self.context.journal().stalled().is_some() {
            return replicas;
        }
        // Kafka's operators see only partitions. So no partition counts as in sync while a coordinator or the catalog
        // is behind on this node.
        let are_internal_groups_in_sync = !self.readiness.has_absent_internal_groups();
        for group in request.groups.iter().copied().map(LogId::new) {
            tokio::task::consume_budget().await;
            if group == LogId::CATALOG {
                replicas.push(LocatedReplica {
                    group: group.get(),
                    is_in_sync: !self.readiness.has_absent_replicas(),
                    is_unreliable_voter: !are_internal_groups_in_sync || !self.context.peers().detours().is_empty(),
                    ..LocatedReplica::default()
                });
                continue;
            }
            let Some(mut replica) = self.local_leader(group) else { continue };
            replica.is_in_sync = are_internal_groups_in_sync && !self.readiness.is_absent(group);
            replica.is_current = self.replicas.is_current(group);
            if request.with_ranges {
                let Some(range) = self.replicas.local_range(group).await else { continue };
                replica.start = Some(range.start().get());
                replica.end = Some(range.end().get());
            }
            replicas.push(replica);
        }
        replicas
    }

    /// Returns the leader that the replica of `group` has last accepted. Returns `None` if that replica is damaged or
    /// does not vote. A replica that is about to be created gets an entry without a leader.
    fn local_leader(&self, group: LogId) -> Option<LocatedReplica> {
        let without_leader = LocatedReplica { group: group.get(), ..LocatedReplica::default() };
        let local = self.table.lock().get(group);
        let (Some(local), Some(log)) = (local, self.catalog.log(group)) else {
            // The replica of a new log appears in a moment.
            return (self.context.progress().is_ready() && !self.catalog.is_elsewhere(group)).then_some(without_leader);
        };
        let key = ReplicaKey { group, replica: local.replica };
        let is_following = match &local.state {
            RunState::Running(replica) => self.has_leader(replica.group()),
            RunState::Coordinator(replica) => self.has_leader(replica.group()),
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
            ..without_leader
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

/// Returns a question for each node. It names those of the `groups` that have a replica there, and the catalog for a voter.
fn questions(catalog: &Catalog, groups: &BTreeSet<LogId>, request: &LocateRequest) -> BTreeMap<NodeId, LocateRequest> {
    let mut questions: BTreeMap<_, _> = catalog.nodes().keys().map(|node| (*node, request.clone())).collect();
    for id in groups {
        let Some(log) = catalog.logs().get(id) else { continue };
        for place in &log.wanted {
            questions.entry(place.node).or_default().groups.push(id.get());
        }
    }
    if !groups.is_empty() {
        for voter in catalog.voters() {
            questions.entry(voter).or_default().groups.push(LogId::CATALOG.get());
        }
    }
    questions
}
