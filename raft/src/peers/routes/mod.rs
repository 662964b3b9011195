//! Reaches a peer through a third node while the link to it is cut.
//!
//! ```text
//!   node 1 ────── ✂ ────── node 2
//!        ╚═══▶ node 3 ═══▶╝          node 3 relays the bytes of each connection
//! ```
//!
//! Every group still has a majority then, but a call between the leaders of two groups would fail. Routes are below all
//! calls and streams: they replace the [`Network`] of the node's connections to its peers.
//!
//! A call or a connection that gets no answer raises a *doubt*. The node then probes the direct route, and after it some
//! relays. It repeats that while it uses a relay, and so returns to the direct route.
//!
//! Invariants:
//! - A relay is chosen only if it delivers an answer of the peer, and the direct route delivers none. So a peer that is
//!   slow or down gets no detour.
//! - A change of the route ends all connections over the former one. Their calls fail at once, and are repeated.
//! - A relay follows its own route, which may have a relay too. A connection passes at most [`MAX_RELAYS`], so that it
//!   cannot circle.

mod relay;

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{self, Either};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use quipu_protocol::environment::{BoxFuture, Connection, Environment, Listener, Network, Task};
use quipu_protocol::{NodeId, point, transport, v1};
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Semaphore, watch};

use super::Peers;
use super::bounds::MAX_RELAYED;
use crate::gauge::Gauge;

/// Time without an answer that raises a doubt.
const DOUBT_AFTER: Duration = Duration::from_millis(500);
/// Time for which a probe waits alone, before the next routes are tried too.
const HEAD_START: Duration = Duration::from_millis(300);
/// Longest wait for the answers of relays.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after each search, which limits the cost of a peer that is down.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
/// Number of searches without any answer that end a detour. After fewer, the peer or the relay may only be slow.
const MAX_FAILED_SEARCHES: u32 = 3;
/// Number of relays that one search tries: all in a cluster of five nodes.
const MAX_CANDIDATES: usize = 3;
/// Largest number of relays that one connection passes: all other nodes in a cluster of five.
const MAX_RELAYS: u32 = 3;

/// Way to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Route {
    #[default]
    Direct,
    Through(NodeId),
}

/// The routes of a node, and the connections that it relays for others.
pub(super) struct Routes {
    is_enabled: bool,
    peers: Mutex<BTreeMap<NodeId, PeerRoute>>,
    relayed: Arc<Semaphore>,
}

#[derive(Default)]
struct PeerRoute {
    route: watch::Sender<Route>,
    search: Option<Task>,
}

impl Routes {
    /// Creates direct routes to all peers. If `is_enabled` is false, the node neither uses relays nor acts as one.
    pub(super) fn new(is_enabled: bool) -> Self {
        Self { is_enabled, peers: Mutex::default(), relayed: Arc::new(Semaphore::new(MAX_RELAYED)) }
    }

    pub(super) fn forget(&self, node: NodeId) {
        self.peers.lock().remove(&node);
    }

    pub(super) fn clear(&self) {
        self.peers.lock().clear();
    }

    pub(super) fn gauge(&self) -> Gauge {
        let value = (MAX_RELAYED - self.relayed.available_permits()) as u64;
        Gauge { name: "relayed-connections", value, bound: MAX_RELAYED as u64 }
    }

    fn route_to(&self, node: NodeId) -> Route {
        self.peers.lock().get(&node).map_or(Route::Direct, |peer| *peer.route.borrow())
    }

    fn watch(&self, node: NodeId) -> watch::Receiver<Route> {
        self.peers.lock().entry(node).or_default().route.subscribe()
    }

    fn set(&self, node: NodeId, route: Route) {
        if self.route_to(node) == route {
            return;
        }
        if let Route::Through(relay) = route {
            tracing::warn!(peer = node.get(), relay = relay.get(), "a peer answers only through another node");
            point!("peer-reached-through-a-relay");
        } else {
            tracing::info!(peer = node.get(), "connections to a peer are no longer relayed");
        }
        if let Some(peer) = self.peers.lock().get(&node) {
            peer.route.send_replace(route);
        }
    }
}

impl Peers {
    /// The node's environment, with a network that follows the routes to its peers.
    pub fn routed_environment(&self) -> Environment {
        Environment { network: Arc::new(RoutedNetwork(Weak::clone(&self.this))), ..self.environment.clone() }
    }

    /// Returns true if this node reaches `node` only through a relay.
    pub fn has_detour_to(&self, node: NodeId) -> bool {
        self.routes.route_to(node) != Route::Direct
    }

    /// The peers that this node reaches through a relay.
    pub fn detours(&self) -> Vec<v1::Detour> {
        let mut detours = Vec::new();
        for (node, peer) in &*self.routes.peers.lock() {
            if let Route::Through(relay) = *peer.route.borrow() {
                detours.push(v1::Detour { peer: node.get(), relay: relay.get() });
            }
        }
        detours
    }

    /// Searches for a route to `node`, which fails to answer, unless a search runs already.
    pub(super) fn doubt_route(&self, node: NodeId) {
        let has_third_node = self.others().iter().any(|other| *other != node);
        if !self.routes.is_enabled || !has_third_node || self.cluster().is_none() || *self.is_closed.borrow() {
            return;
        }
        let mut peers = self.routes.peers.lock();
        let search = &mut peers.entry(node).or_default().search;
        if search.as_ref().is_none_or(Task::is_finished) {
            let task = Box::pin(search_until_direct(Weak::clone(&self.this), node));
            *search = Some(self.environment.tasks.spawn("route-search", task));
        }
    }

    /// Awaits an `answer` from `address`, and raises a doubt if it is late.
    pub(super) async fn doubting<T>(&self, address: &str, answer: impl Future<Output = T>) -> T {
        let mut answer = pin!(answer);
        loop {
            match self.environment.clock.timeout(DOUBT_AFTER, &mut answer).await {
                Ok(answer) => return answer,
                Err(_) => self.doubt_route_to(address),
            }
        }
    }

    fn doubt_route_to(&self, address: &str) {
        if let Some(node) = self.node_at(address) {
            self.doubt_route(node);
        }
    }

    fn node_at(&self, address: &str) -> Option<NodeId> {
        let me = self.node();
        let addresses = self.addresses.read();
        addresses.iter().find(|(node, known)| **node != me && *known == address).map(|(node, _)| *node)
    }

    /// Returns the best route over which `node` answers.
    async fn find_route(&self, node: NodeId) -> Option<Route> {
        let clock = &self.environment.clock;
        let after_head_start = async {
            clock.sleep(HEAD_START).await;
            let began = clock.monotonic();
            let relay = clock.timeout(PROBE_TIMEOUT, self.find_relay(node)).await.ok()??;
            // A peer that was slow, or has just started, now answers directly as well.
            let patience = HEAD_START + (clock.monotonic() - began);
            let answers_directly = matches!(clock.timeout(patience, self.answers(node, Route::Direct)).await, Ok(true));
            Some(if answers_directly { Route::Direct } else { Route::Through(relay) })
        };
        match future::select(pin!(self.answers(node, Route::Direct)), pin!(after_head_start)).await {
            Either::Left((true, _)) => Some(Route::Direct),
            Either::Left((false, after_head_start)) => after_head_start.await,
            Either::Right((route, _)) => route,
        }
    }

    /// Returns the first relay through which `node` answers. The present one has a head start.
    async fn find_relay(&self, node: NodeId) -> Option<NodeId> {
        let present = self.routes.route_to(node);
        let probe = |relay| async move {
            let route = Route::Through(relay);
            if present != Route::Direct && present != route {
                self.environment.clock.sleep(HEAD_START).await;
            }
            self.answers(node, route).await.then_some(relay)
        };
        let mut probes: FuturesUnordered<_> = self.candidates(node).into_iter().map(probe).collect();
        while let Some(answered) = probes.next().await {
            if answered.is_some() {
                return answered;
            }
        }
        None
    }

    /// Nodes that may relay to `node`: the present relay first, then other directly reachable nodes, starting with
    /// a random one.
    fn candidates(&self, node: NodeId) -> Vec<NodeId> {
        let mut candidates = self.others();
        candidates.retain(|other| *other != node && self.routes.route_to(*other) == Route::Direct);
        let first = self.environment.random.next().checked_rem(candidates.len() as u64).unwrap_or(0);
        candidates.rotate_left(usize::try_from(first).unwrap_or(0));
        let present = self.routes.route_to(node);
        candidates.sort_by_key(|relay| Route::Through(*relay) != present);
        candidates.truncate(MAX_CANDIDATES);
        candidates
    }

    /// Returns true once `node` has answered on a new connection over `route`. An accepted connection proves too little:
    /// a proxy or the peer's kernel may have accepted it.
    async fn answers(&self, node: NodeId, route: Route) -> bool {
        let Some(address) = self.address(node) else { return false };
        let greeting = async {
            let connection = self.open(node, &address, route, MAX_RELAYS).await?;
            let mut connection = transport::secure(&self.environment, connection, &address, Some(node)).await?;
            // An HTTP/2 server sends its settings without a request.
            connection.read_u8().await
        };
        greeting.await.is_ok()
    }

    /// Opens a connection to `node` over `route`, through at most `max_relays` relays.
    async fn open(
        &self,
        node: NodeId,
        address: &str,
        route: Route,
        max_relays: u32,
    ) -> io::Result<Box<dyn Connection>> {
        match (route, max_relays.checked_sub(1)) {
            (Route::Direct, _) => self.environment.network.connect(address).await,
            (Route::Through(relay), Some(spare_relays)) => {
                Box::pin(self.connect_through(relay, node, spare_relays)).await
            }
            (Route::Through(_), None) => Err(io::Error::other(format!("the route has more than {MAX_RELAYS} relays"))),
        }
    }

    /// Opens a connection that lasts as long as its route, and passes at most `max_relays`.
    async fn connect(&self, address: &str, max_relays: u32) -> io::Result<Box<dyn Connection>> {
        let Some(node) = self.node_at(address) else { return self.environment.network.connect(address).await };
        let mut routes = self.routes.watch(node);
        let route = *routes.borrow_and_update();
        let mut route_ended = Box::pin(async move {
            // Without a sender, the node is shutting down or has forgotten the peer. Calls in flight may complete.
            if routes.changed().await.is_err() {
                future::pending::<()>().await;
            }
        });
        let opened = tokio::select! {
            biased;
            opened = self.doubting(address, self.open(node, address, route, max_relays)) => opened,
            () = &mut route_ended => return Err(io::Error::other("the route to the peer has changed")),
        };
        if opened.is_err() {
            self.doubt_route(node);
        }
        Ok(transport::closed_when(opened?, route_ended))
    }
}

/// Searches for the route to `node`, again and again while that is not the direct one.
async fn search_until_direct(peers: Weak<Peers>, node: NodeId) {
    let mut failures = 0;
    while let Some(peers) = peers.upgrade() {
        let found = peers.find_route(node).await;
        failures = if found.is_some() { 0 } else { failures + 1 };
        let route = match found {
            Some(route) => route,
            None if failures < MAX_FAILED_SEARCHES => peers.routes.route_to(node),
            None => Route::Direct,
        };
        if route != peers.routes.route_to(node) {
            peers.routes.set(node, route);
            peers.resume_links(node);
        }
        let pause = peers.environment.clock.sleep(SEARCH_PAUSE);
        drop(peers);
        pause.await;
        if route == Route::Direct {
            return;
        }
    }
}

/// A network whose connections to peers follow their routes.
struct RoutedNetwork(Weak<Peers>);

impl Network for RoutedNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let peers = self.0.upgrade().ok_or_else(|| io::Error::other("this node is shutting down"))?;
            peers.connect(address, MAX_RELAYS).await
        })
    }

    fn listen<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(future::ready(Err(io::ErrorKind::Unsupported.into())))
    }
}
