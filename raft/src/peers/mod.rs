//! Connects all groups of two nodes over two connections in each direction.
//!
//! ```text
//!   node 1                                              node 2
//!   group A ┐                  control                  ┌ group A
//!   group B ├─ network ─ link ═════════ stream ─ registry ┤ group B
//!   group C ┘                ╚═════════╝                └ group C
//!                               data
//! ```
//!
//! *Control* carries messages that must never wait: votes, heartbeats, and transfers of
//! leadership. *Data* carries entries and snapshots, in pieces that take turns. Each is a gRPC
//! stream on a connection of its own. A link opens its stream when it is needed. After the
//! stream breaks, the link pauses and opens it again. Requests in flight then fail, and
//! openraft decides which ones to repeat. All connections follow the `routes`, which go around a cut link.
//!
//! Both nodes first introduce themselves, and a node with an unexpected identity is refused
//! (invariant 7 of the architecture). A message names the group and the replica that it is for.
//! A replica never answers for another one.
//!
//! Invariants:
//! - Messages of peers are checked for impossible contents before openraft receives them, because openraft trusts them.
//! - A replica answers only messages for its own id, and runs only while the catalog, as this node knows it, lists the
//!   node's present disk.

pub mod bounds;
mod copy_pace;
mod disk_history;
mod foreign_caller;
mod framing;
pub mod heartbeats;
mod inbound;
mod liveness;
mod outbound;
mod reliability;
mod routes;
mod stream_end;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quipu_formats::peer::refusal::Reason;
use quipu_formats::peer::{Introduction, Refusal};
use quipu_protocol::environment::Environment;
use quipu_protocol::{BootCount, ClusterId, ClusterLevel, Incarnation, NodeId, SupportedLevels, UnsupportedLevel};
use quipu_storage::journal::{Journal, LastCommit, PeerCommit, ReplicaKey};
use tokio::sync::{Notify, SetOnce, watch};
use tonic::transport::Channel;

use crate::clocks::{NodeClock, Source};
use crate::gauge::Gauge;
use crate::group::{PeerSpace, Withheld};
use bounds::{
    MAX_CALLS, MAX_CHANNELS, MAX_HANDLED, MAX_HANDLED_BYTES, MAX_LANES, MAX_MESSAGE_BYTES, MAX_UNFINISHED_BYTES,
};
use copy_pace::CopyPace;
use disk_history::{DiskHistory, LostCommits};
use foreign_caller::LastForeignCaller;
use framing::readings::ReportedClocks;
use inbound::load;
use outbound::link::Link;
use outbound::vetoes::Vetoes;
use routes::Routes;

pub use disk_history::{DiskReports, check_starts, refusal};
pub(crate) use framing::pieces::{Arrived, Incoming};
pub use framing::{StreamKind, bundles, convert};
pub use inbound::error::EndpointError;
pub use inbound::registry::{LocalReplica, Registry, SleepControl};
pub use inbound::{requests, stream};
pub use outbound::network::GroupNetwork;
pub use outbound::unary::UnaryError;
pub use reliability::{Outage, Probation, Reliability};

/// Limits of the requests to each peer.
#[derive(Clone, Copy, Debug)]
pub struct LinkLimits {
    /// Longest time for the answer to a control request. It is shorter than an election
    /// timeout, so that a lost vote request can be repeated.
    pub control: Duration,
    /// Longest time for which a data request may make no progress.
    pub data: Duration,
    /// Largest total size of the requests that wait on one link, in bytes. Further requests are refused, and their group
    /// backs off.
    pub queued_bytes: u64,
}

/// This node among its peers: its identity, their addresses, and the connections to them.
pub struct Peers {
    this: Weak<Self>,
    environment: Environment,
    limits: LinkLimits,
    clock: NodeClock,
    space: PeerSpace,
    reliability: Arc<Reliability>,
    withheld: Arc<Withheld>,
    copy_pace: CopyPace,
    /// Last commit of this node's own journal, which is reported to the peers.
    journal: LastCommit,
    /// Random number that identifies this start.
    boot: u64,
    me: RwLock<Introduction>,
    addresses: RwLock<BTreeMap<NodeId, String>>,
    disk_history: Mutex<DiskHistory>,
    vetoes: Mutex<Vetoes>,
    routes: Routes,
    links: Mutex<BTreeMap<(NodeId, StreamKind), Link>>,
    /// Connections for unary calls, by address, each with the node that it is for.
    channels: Mutex<BTreeMap<String, (Option<NodeId>, Channel)>>,
    registry: Registry,
    /// Number of the next pipeline of appends. It is counted for the whole node, so that a replica that starts
    /// again reuses no number.
    next_pipeline: AtomicU64,
    /// Streams that peers have opened to this node.
    served: load::ServedStreams,
    /// Peers whose last stream has ended, until they are checked.
    disconnected: watch::Sender<BTreeSet<NodeId>>,
    /// True once the streams of peers to this node have to end.
    is_closed: watch::Sender<bool>,
    /// The peer that refused this node's disk, and why.
    disk_refused: watch::Sender<Option<(NodeId, Refusal)>>,
    /// The first member of any cluster that called this node before it had joined one.
    first_caller: SetOnce<Introduction>,
    foreign_caller: LastForeignCaller,
}

impl Peers {
    /// Creates the peers of the node `me`, without connections yet. With `relays_connections`, the node reaches a peer
    /// through a third node while their link is cut, and relays for others.
    pub fn new(
        environment: Environment,
        limits: LinkLimits,
        clock: NodeClock,
        journal: &Journal,
        me: Introduction,
        addresses: BTreeMap<NodeId, String>,
        relays_connections: bool,
    ) -> Arc<Self> {
        if addresses.keys().any(|node| node.get() != me.node) {
            clock.expect_peers();
        }
        let terms = journal.replicas().into_iter().filter_map(|key| Some((key, journal.vote(key)?.term)));
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            routes: Routes::new(relays_connections),
            vetoes: Mutex::new(Vetoes::new(limits.control, terms)),
            space: PeerSpace::new(Arc::clone(&environment.clock), limits.data),
            reliability: Arc::new(Reliability::new(NodeId::new(me.node), Arc::clone(&environment.clock))),
            withheld: Arc::default(),
            copy_pace: CopyPace::default(),
            registry: Registry::new(Arc::clone(&environment.clock)),
            environment,
            limits,
            clock,
            journal: journal.last_commit(),
            boot: me.boot,
            me: RwLock::new(me),
            addresses: RwLock::new(addresses),
            disk_history: Mutex::default(),
            next_pipeline: AtomicU64::new(1),
            served: Mutex::default(),
            disconnected: watch::Sender::default(),
            is_closed: watch::channel(false).0,
            disk_refused: watch::channel(None).0,
            first_caller: SetOnce::new(),
            foreign_caller: LastForeignCaller::default(),
            links: Mutex::default(),
            channels: Mutex::default(),
        })
    }

    /// This node's introduction to its peers.
    pub fn me(&self) -> Introduction {
        self.me.read().clone()
    }

    /// Number of this node.
    pub fn node(&self) -> NodeId {
        NodeId::new(self.me.read().node)
    }

    /// Cluster of this node; `None` until it has created or joined one.
    pub fn cluster(&self) -> Option<ClusterId> {
        let cluster = self.me.read().cluster_id;
        (cluster != 0).then_some(ClusterId::new(cluster))
    }

    /// Changes this node's introduction to its peers.
    pub fn introduce(&self, change: impl FnOnce(&mut Introduction)) {
        change(&mut self.me.write());
    }

    /// Local replicas that peers can address.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Environment in which this node runs.
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// This node's clock, compared with the clocks of its peers.
    pub fn clock(&self) -> &NodeClock {
        &self.clock
    }

    /// Free space on the disks of the peers.
    pub fn space(&self) -> &PeerSpace {
        &self.space
    }

    /// The outages of this node, and the nodes that keep failing.
    pub fn reliability(&self) -> &Reliability {
        &self.reliability
    }

    /// The entries that this node's leaders withhold from their spare followers.
    pub fn withheld(&self) -> &Arc<Withheld> {
        &self.withheld
    }

    /// Records the clocks that `node` reported, its own and those of others. Clocks of unknown
    /// nodes are ignored.
    fn record_clocks(&self, node: NodeId, seen: ReportedClocks) {
        self.clock.record(node, seen.peer, Source::Direct);
        let me = self.node();
        let addresses = self.addresses.read();
        for (other, estimate) in seen.others {
            if other != me && other != node && addresses.contains_key(&other) {
                self.clock.record(other, estimate, Source::Relayed);
            }
        }
        drop(addresses);
        // The comparison logs a change between agreement and disagreement.
        self.clock.skew();
    }

    /// Address of `node`, if known.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.read().get(&node).cloned()
    }

    /// All known nodes except this one.
    pub fn others(&self) -> Vec<NodeId> {
        let me = self.node();
        self.addresses.read().keys().copied().filter(|node| *node != me).collect()
    }

    /// Sets the address of `node`. Requests in flight to its former address continue until they
    /// fail.
    pub fn set_address(&self, node: NodeId, address: &str) {
        if node != self.node() {
            self.clock.expect_peers();
        }
        let mut addresses = self.addresses.write();
        if addresses.get(&node).is_none_or(|known| known != address) {
            addresses.insert(node, address.to_owned());
        }
    }

    /// Updates the records of a node from the catalog.
    pub fn update_node(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        count: BootCount,
        boot: u64,
        retired: &BTreeSet<Incarnation>,
    ) {
        self.disk_history.lock().update_node(node, incarnation, count, boot, retired);
    }

    /// Limit of the rate at which this node copies logs for new replicas.
    pub fn copy_pace(&self) -> &CopyPace {
        &self.copy_pace
    }

    /// Refuses the `disks` of a removed node from now on.
    pub fn refuse_removed(&self, node: NodeId, disks: &BTreeSet<Incarnation>) {
        self.disk_history.lock().remove_node(node, disks);
    }

    /// Forgets the address and the clock of a node that has left the cluster, and ends the links to it.
    pub fn forget_node(&self, node: NodeId) {
        self.addresses.write().remove(&node);
        self.links.lock().retain(|(to, _), _| *to != node);
        self.routes.forget(node);
        self.reliability.forget(node);
        self.clock.forget(node, !self.others().is_empty());
    }

    /// Admits a node of this cluster that runs on its newest disk, with a build that supports the cluster's level.
    pub fn admit(&self, from: &Introduction) -> Result<DiskReports, Refusal> {
        let is_member_with_this_name = || from.cluster_id != 0 && from.cluster_name == self.me.read().cluster_name;
        let Some(cluster) = self.cluster() else {
            if is_member_with_this_name() {
                let _ = self.first_caller.set(from.clone());
            }
            return Err(refusal(Reason::NoCluster, "this node has no cluster yet"));
        };
        let now = self.environment.clock.monotonic();
        if from.cluster_id != cluster.get() && is_member_with_this_name() {
            self.foreign_caller.record(from, now);
        }
        if self.check_level(from).is_err() {
            self.check_member(from)?;
        }
        let reports = self.disk_history.lock().admit(from, cluster, now)?;
        // The newest start of a node has its newest address.
        if NodeId::new(from.node) != self.node() && !from.address.is_empty() {
            self.set_address(NodeId::new(from.node), &from.address);
        }
        Ok(reports)
    }

    /// Waits until a member of a cluster calls this node while it has no cluster. Callers with another name for their
    /// cluster do not count.
    pub async fn first_caller(&self) -> Introduction {
        self.first_caller.wait().await.clone()
    }

    /// Returns a member of another cluster that has lately called this node as one of its peers. Callers with another
    /// name for their cluster do not count.
    pub fn foreign_caller(&self) -> Option<quipu_protocol::v1::ForeignCaller> {
        self.foreign_caller.as_of(self.environment.clock.monotonic())
    }

    /// Checks the build and the disk of a node that claims to belong to this cluster. Introductions from
    /// other clusters prove nothing.
    ///
    /// A refusal of the disk comes first: another build would not help an old copy or a removed node.
    pub fn check_member(&self, from: &Introduction) -> Result<(), Refusal> {
        if self.cluster().is_none_or(|cluster| cluster.get() != from.cluster_id) {
            return Ok(());
        }
        self.disk_history.lock().check(from)?;
        self.check_level(from)
    }

    /// Refuses a member whose build is too old for this node's level. A build that begins at a higher level passes,
    /// because this node may not have learned of the last upgrade yet.
    fn check_level(&self, from: &Introduction) -> Result<(), Refusal> {
        let level = ClusterLevel::new(self.me.read().level);
        let supported = from.supported_levels.unwrap_or_default().levels();
        if level <= supported.max { Ok(()) } else { Err(level_refusal(level, supported)) }
    }

    /// Refuses a disk of `node`, because a replica on it lacks entries that an earlier start of the disk
    /// acknowledged. Its votes may be lost, too. Usually the journal commits that the disk reports reveal this
    /// earlier. This check is for a node that has no record of those commits.
    fn disk_reverted(&self, node: NodeId, boot: u64) {
        tracing::error!(node = node.get(), "a node's disk lacks entries that it acknowledged; it is refused");
        self.disk_history.lock().mark_reverted(node, boot);
        // New streams begin with introductions, which are checked.
        self.links.lock().retain(|(to, _), _| *to != node);
        load::end(&self.served, node);
    }

    /// Refuses a disk of `node` whose journal has lost commits. Its streams end by themselves,
    /// and new ones begin with introductions.
    fn disk_lost_commits(&self, node: NodeId, lost: LostCommits) {
        tracing::error!(node = node.get(), reason = %lost, "a node's disk is refused");
        self.disk_history.lock().mark_reverted(node, lost.boot);
    }

    /// Records the refusal of the peer `by`, if it says that this node's disk is an old copy or was removed, or that
    /// its build is too old. Only the first such refusal is kept.
    pub(crate) fn refuse_own_disk(&self, by: NodeId, refusal: &Refusal) {
        if matches!(refusal.reason(), Reason::OlderDisk | Reason::Removed | Reason::UnsupportedLevel) {
            self.disk_refused.send_if_modified(|refused| {
                if refused.is_some() {
                    return false;
                }
                *refused = Some((by, refusal.clone()));
                true
            });
        }
    }

    /// Waits until a peer refuses this node's disk. Returns the peer and its reason.
    pub async fn disk_refused(&self) -> (NodeId, Refusal) {
        let mut refused = self.disk_refused.subscribe();
        loop {
            if let Some(refused) = refused.borrow_and_update().clone() {
                return refused;
            }
            if refused.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Restores the commits of other disks that this node's journal has saved.
    pub fn restore(&self, commits: Vec<(Incarnation, PeerCommit)>) {
        let mut disk_history = self.disk_history.lock();
        for (disk, commit) in commits {
            disk_history.restore(disk, commit);
        }
    }

    /// Commits that peers have reported since the last call.
    pub fn unsaved_commits(&self) -> Vec<(Incarnation, PeerCommit)> {
        self.disk_history.lock().unsaved()
    }

    /// True if a message from a node on the disk `disk` arrived at `since` or later.
    pub fn was_active_since(&self, disk: Incarnation, since: Duration) -> bool {
        self.disk_history.lock().was_active_since(disk, since)
    }

    /// Last commit that any disk of `node` has reported.
    pub fn reported_commit(&self, node: NodeId) -> Option<u64> {
        self.disk_history.lock().reported_commit(node)
    }

    /// Notified when peers have reported commits.
    pub fn commits_reported(&self) -> Arc<Notify> {
        self.disk_history.lock().reported()
    }

    /// Discards what streams keep for the local replica `key`, which was removed or has fallen asleep.
    pub fn forget_replica(&self, key: ReplicaKey) {
        load::forget_replica(&self.served, key);
    }

    /// Records the start of a node, whatever its cluster. Fails if the introduction contradicts
    /// earlier ones.
    pub fn record_start(&self, from: &Introduction) -> Result<(), Refusal> {
        self.disk_history.lock().record_start(from)
    }

    fn link(self: &Arc<Self>, node: NodeId, stream_kind: StreamKind) -> Link {
        let mut links = self.links.lock();
        links.entry((node, stream_kind)).or_insert_with(|| Link::start(self, node, stream_kind)).clone()
    }

    /// Current use of the limits on the traffic with peers.
    pub fn footprint(&self) -> Vec<Gauge> {
        let links: Vec<_> = self.links.lock().values().map(Link::queued).collect();
        let loads = load::loads(&self.served);
        let known = self.addresses.read().len().max(1);
        let worst = |name, bound: usize, level: fn(&load::Load) -> &load::Level| {
            Gauge::worst(name, loads.iter().map(|load| (level(load).get(), bound as u64)))
        };
        // A single message is always accepted.
        let max_link_bytes = self.limits.queued_bytes.max(MAX_MESSAGE_BYTES as u64);
        let gauges = [
            Gauge::worst("link-calls", links.iter().map(|(calls, _)| (*calls, MAX_CALLS as u64))),
            Gauge::worst("link-bytes", links.iter().map(|(_, bytes)| (*bytes, max_link_bytes))),
            // Two to each peer and two from each, for control and data.
            Some(Gauge { name: "links", value: links.len() as u64, bound: 2 * (known * load::MAX_STREAMS) as u64 }),
            Some(Gauge {
                name: "peer-streams",
                value: loads.len() as u64,
                bound: 2 * (known * load::MAX_STREAMS) as u64,
            }),
            worst("peer-requests", MAX_HANDLED, |load| &load.handled),
            // A request that begins below the limit is received completely.
            worst("peer-request-bytes", MAX_HANDLED_BYTES + MAX_MESSAGE_BYTES, |load| &load.handled_bytes),
            worst("peer-unfinished", MAX_CALLS, |load| &load.unfinished),
            worst("peer-unfinished-bytes", MAX_UNFINISHED_BYTES, |load| &load.unfinished_bytes),
            // Includes the replies to requests that were in progress when the limit was
            // reached.
            worst("peer-replies", 2 * MAX_HANDLED, |load| &load.replies),
            worst("peer-receipts", MAX_HANDLED, |load| &load.receipts),
            worst("peer-lanes", MAX_LANES, |load| &load.lanes),
            Some(Gauge { name: "peer-channels", value: self.channels.lock().len() as u64, bound: MAX_CHANNELS as u64 }),
            Some(self.routes.gauge()),
            Some(self.withheld.gauge()),
        ];
        gauges.into_iter().flatten().collect()
    }

    /// Ends all links and streams. Requests in flight fail.
    pub fn close(&self) {
        self.is_closed.send_replace(true);
        self.links.lock().clear();
        self.channels.lock().clear();
        self.routes.clear();
        self.registry.close();
    }
}

/// The refusal of a node whose build has only the `supported` levels, by a cluster of another `level`. The node ends
/// with this text.
pub fn level_refusal(level: ClusterLevel, supported: SupportedLevels) -> Refusal {
    let unsupported = UnsupportedLevel { level, release: level.first_release().to_owned(), supported };
    refusal(Reason::UnsupportedLevel, format!("the cluster has {unsupported}"))
}
