//! A network in memory, with named connections that can be cut, and a speed that can be
//! limited.
//!
//! ```text
//!   client ══ duplex ══ pump ══ duplex ══ server
//!                         │ one chunk at a time, at the speed of the link
//! ```
//!
//! All connections between two nodes share one link in each direction. It transfers chunks in
//! the order of their arrival, like a wire.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_protocol::environment::{BoxFuture, Connection, Environment, Listener, Network, Task};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};

/// Buffer on each side of a connection, in bytes.
const BUFFER: usize = 64 << 10;
/// Largest chunk, in bytes.
const CHUNK: usize = 16 << 10;

/// Connections between all nodes.
#[derive(Clone)]
pub(crate) struct Wires {
    environment: Environment,
    state: Arc<Mutex<State>>,
    /// Pairs of nodes between which only chunks up to some size are delivered, in bytes.
    held: watch::Sender<BTreeMap<[String; 2], usize>>,
}

#[derive(Default)]
struct State {
    listeners: BTreeMap<String, mpsc::Sender<DuplexStream>>,
    connections: Vec<Wire>,
    cut: BTreeSet<String>,
    /// Pairs of nodes that cannot reach each other.
    apart: BTreeSet<[String; 2]>,
    bytes_per_second: Option<u64>,
    /// Time at which each directed link is free again.
    free_at: BTreeMap<(String, String), Duration>,
}

struct Wire {
    ends: [String; 2],
    _pumps: [Task; 2],
}

impl Wires {
    pub(crate) fn new(environment: &Environment) -> Self {
        Self { environment: environment.clone(), state: Arc::default(), held: watch::Sender::default() }
    }

    /// The environment of the node at `address`.
    pub(crate) fn environment(&self, address: &str) -> Environment {
        let network = NodeNetwork { wires: self.clone(), address: address.to_owned() };
        Environment { network: Arc::new(network), ..self.environment.clone() }
    }

    /// Sets the speed of the link between each pair of nodes.
    pub(crate) fn limit(&self, bytes_per_second: u64) {
        self.state().bytes_per_second = Some(bytes_per_second);
    }

    /// Breaks every connection of the node, and prevents new ones.
    pub(crate) fn cut(&self, address: &str) {
        let mut state = self.state();
        state.cut.insert(address.to_owned());
        state.listeners.remove(address);
        state.connections.retain(|wire| wire.ends.iter().all(|end| end != address));
    }

    /// Allows connections of the node again.
    pub(crate) fn mend(&self, address: &str) {
        self.state().cut.remove(address);
    }

    /// Breaks every connection between two nodes, and prevents new ones.
    pub(crate) fn cut_between(&self, one: &str, other: &str) {
        let mut state = self.state();
        state.apart.insert(pair(one, other));
        state.connections.retain(|wire| pair(&wire.ends[0], &wire.ends[1]) != pair(one, other));
    }

    /// Allows connections between two nodes again.
    pub(crate) fn mend_between(&self, one: &str, other: &str) {
        self.state().apart.remove(&pair(one, other));
    }

    /// Holds back all bytes between two nodes. Neither gets an error, not even for a new connection.
    pub(crate) fn hold_between(&self, one: &str, other: &str) {
        self.hold_large_chunks_between(one, other, 0);
    }

    /// Stops each connection between two nodes at its first chunk of more than `max_bytes`.
    pub(crate) fn hold_large_chunks_between(&self, one: &str, other: &str, max_bytes: usize) {
        self.held.send_modify(|held| held.extend([(pair(one, other), max_bytes)]));
    }

    /// Delivers all bytes that were held back.
    pub(crate) fn release(&self) {
        self.held.send_replace(BTreeMap::new());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn connect(&self, from: &str, to: &str) -> io::Result<DuplexStream> {
        let mut state = self.state();
        let refused = || io::Error::new(io::ErrorKind::ConnectionRefused, format!("{to} does not listen"));
        if state.cut.contains(from) || state.cut.contains(to) || state.apart.contains(&pair(from, to)) {
            return Err(refused());
        }
        let listener = state.listeners.get(to).ok_or_else(refused)?;
        let (client, client_side) = tokio::io::duplex(BUFFER);
        let (server, server_side) = tokio::io::duplex(BUFFER);
        listener.try_send(server).map_err(|_| refused())?;
        let (client_read, client_write) = tokio::io::split(client_side);
        let (server_read, server_write) = tokio::io::split(server_side);
        let pumps = [self.pump(client_read, server_write, from, to), self.pump(server_read, client_write, to, from)];
        state.connections.push(Wire { ends: [from.to_owned(), to.to_owned()], _pumps: pumps });
        Ok(client)
    }

    fn pump(&self, from: ReadHalf<DuplexStream>, to: WriteHalf<DuplexStream>, source: &str, target: &str) -> Task {
        let wires = self.clone();
        let link = (source.to_owned(), target.to_owned());
        self.environment.tasks.spawn("wire", Box::pin(async move { wires.carry(from, to, link).await }))
    }

    async fn carry(self, mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>, link: (String, String)) {
        let mut chunk = vec![0; CHUNK];
        let ends = pair(&link.0, &link.1);
        while let Ok(bytes @ 1..) = from.read(&mut chunk).await {
            let _ = self
                .held
                .subscribe()
                .wait_for(|held| held.get(&ends).is_none_or(|max_bytes| bytes <= *max_bytes))
                .await;
            let wait = self.reserve(&link, bytes);
            if !wait.is_zero() {
                self.environment.clock.sleep(wait).await;
            }
            if to.write_all(&chunk[..bytes]).await.is_err() {
                break;
            }
        }
        let _ = to.shutdown().await;
    }

    /// Reserves the link for `bytes`. Returns the time until they have arrived.
    fn reserve(&self, link: &(String, String), bytes: usize) -> Duration {
        let mut state = self.state();
        let Some(speed) = state.bytes_per_second else { return Duration::ZERO };
        let now = self.environment.clock.monotonic();
        let free = state.free_at.get(link).copied().unwrap_or_default().max(now);
        let done = free + Duration::from_nanos(bytes as u64 * 1_000_000_000 / speed);
        state.free_at.insert(link.clone(), done);
        done - now
    }
}

/// Two nodes, in the same order whichever is named first.
fn pair(one: &str, other: &str) -> [String; 2] {
    [one.min(other).to_owned(), one.max(other).to_owned()]
}

/// Network of one node.
struct NodeNetwork {
    wires: Wires,
    address: String,
}

impl Network for NodeNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let connection = self.wires.connect(&self.address, address)?;
            Ok(Box::new(connection) as Box<dyn Connection>)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (sender, connections) = mpsc::channel(1024);
            self.wires.state().listeners.insert(address.to_owned(), sender);
            Ok(Box::new(NodeListener { connections }) as Box<dyn Listener>)
        })
    }
}

struct NodeListener {
    connections: mpsc::Receiver<DuplexStream>,
}

impl Listener for NodeListener {
    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::from(([127, 0, 0, 1], 1)))
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async move {
            match self.connections.recv().await {
                Some(connection) => {
                    Ok((Box::new(connection) as Box<dyn Connection>, SocketAddr::from(([127, 0, 0, 1], 1))))
                }
                None => std::future::pending().await,
            }
        })
    }
}
