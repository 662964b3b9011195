//! A network in memory. Addresses are names, and connections are pipes.
//!
//! Faults apply to machines, which a test names with [`MemoryNetwork::on`]. If either end of a connection is on a named
//! machine, a task in each direction copies its bytes and obeys the faults. Any other connection is a single pipe.
//!
//! ```text
//!   client ◀─ pipe ─▶ two tasks that copy ◀─ pipe ─▶ server
//! ```
//!
//! | fault | open connections | new connections |
//! |---|---|---|
//! | `cut`, `cut_between` | break | are refused |
//! | `isolate` | deliver nothing, not even their end | wait |
//! | `hold_between` | deliver no bytes | succeed, and deliver no bytes |

mod link;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::environment::{BoxFuture, Connection, Listener, Network, Spawn as _, Task};
use tokio::io::{DuplexStream, duplex, split};
use tokio::sync::{mpsc, watch};

use self::link::{Bandwidth, Holds, Link, Pair};
use crate::tasks::TestTasks;

/// Bytes that a pipe buffers in each direction.
const PIPE_BYTES: usize = 64 << 10;
/// Maximum number of connections that wait to be accepted. Further ones are refused.
const MAX_BACKLOG: usize = 1024;
/// Socket address of every listener and every peer.
const SOCKET_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

/// A network in memory, as one machine sees it. The default is a new network, seen from a machine without a name.
///
/// Clones share the network, and each of them can cause faults anywhere in it.
#[derive(Clone, Default)]
pub struct MemoryNetwork {
    /// Name of the machine, or an empty string.
    machine: String,
    state: Arc<Mutex<State>>,
    holds: watch::Sender<Holds>,
    bandwidth: Arc<Mutex<Bandwidth>>,
}

#[derive(Default)]
struct State {
    ports: BTreeMap<String, Port>,
    connections: Vec<OpenConnection>,
    cut_machines: BTreeSet<String>,
    cut_pairs: BTreeSet<Pair>,
}

/// An address on which a machine listens, or has listened.
struct Port {
    machine: String,
    /// `None` after the port was closed by force.
    backlog: Option<mpsc::Sender<DuplexStream>>,
}

/// A connection to which faults apply. Dropping it breaks the connection.
struct OpenConnection {
    ends: Pair,
    copiers: [Task; 2],
}

impl MemoryNetwork {
    /// Returns this network as the machine with the name `machine` sees it.
    #[must_use]
    pub fn on(&self, machine: &str) -> Self {
        Self { machine: machine.to_owned(), ..self.clone() }
    }

    /// Frees `address` at once, even if its listener is not dropped yet. Open connections stay.
    pub fn close(&self, address: &str) {
        if let Some(port) = self.state.lock().ports.get_mut(address) {
            port.backlog = None;
        }
    }

    /// Breaks all connections of `machine`, closes its ports, and refuses new connections from and to it.
    pub fn cut(&self, machine: &str) {
        let mut state = self.state.lock();
        state.cut_machines.insert(machine.to_owned());
        state.ports.retain(|_, port| port.machine != machine);
        state.connections.retain(|connection| !connection.ends.contains(machine));
    }

    /// Ends [`cut`](Self::cut). The machine's ports stay closed until it listens again.
    pub fn mend(&self, machine: &str) {
        self.state.lock().cut_machines.remove(machine);
    }

    /// Breaks all connections between two machines, and refuses new ones.
    pub fn cut_between(&self, one: &str, other: &str) {
        let pair = Pair::new(one, other);
        let mut state = self.state.lock();
        state.connections.retain(|connection| connection.ends != pair);
        state.cut_pairs.insert(pair);
    }

    /// Ends [`cut_between`](Self::cut_between).
    pub fn mend_between(&self, one: &str, other: &str) {
        self.state.lock().cut_pairs.remove(&Pair::new(one, other));
    }

    /// Silently delays everything between `machine` and other machines, as a pulled cable does with TCP.
    pub fn isolate(&self, machine: &str) {
        self.holds.send_if_modified(|holds| holds.isolated.insert(machine.to_owned()));
    }

    /// Ends [`isolate`](Self::isolate), and delivers everything that was delayed.
    pub fn reconnect(&self, machine: &str) {
        self.holds.send_if_modified(|holds| holds.isolated.remove(machine));
    }

    /// Holds back all bytes between two machines. Neither gets an error, not even for a new connection.
    pub fn hold_between(&self, one: &str, other: &str) {
        self.hold_large_chunks_between(one, other, 0);
    }

    /// Stops each connection between two machines at its first chunk of more than `max_bytes`, as a wrong MTU does.
    pub fn hold_large_chunks_between(&self, one: &str, other: &str, max_bytes: usize) {
        self.holds.send_modify(|holds| {
            holds.max_chunk_bytes.insert(Pair::new(one, other), max_bytes);
        });
    }

    /// Ends the holds between all pairs of machines, and delivers the bytes that were held back.
    pub fn release(&self) {
        self.holds.send_modify(|holds| holds.max_chunk_bytes.clear());
    }

    /// Limits the speed from each machine to each other one. All connections between the two share it.
    pub fn limit(&self, bytes_per_second: u64) {
        self.bandwidth.lock().limit(bytes_per_second);
    }

    /// Waits while isolation separates this machine from the one that has `address`.
    async fn wait_for_route(&self, address: &str) {
        let target = self.state.lock().ports.get(address).map(|port| port.machine.clone());
        if let Some(target) = target {
            self.link(&self.machine, &target).wait_while_isolated().await;
        }
    }

    /// Hands one end of a new connection to the listener at `address`, and returns the other end.
    fn open(&self, address: &str) -> io::Result<DuplexStream> {
        let refused = || io::Error::new(io::ErrorKind::ConnectionRefused, format!("{address} does not listen"));
        let mut state = self.state.lock();
        let port = state.ports.get(address).ok_or_else(refused)?;
        let backlog = port.backlog.as_ref().ok_or_else(refused)?;
        let target = port.machine.clone();
        let ends = Pair::new(&self.machine, &target);
        if state.cut_pairs.contains(&ends) || state.cut_machines.iter().any(|machine| ends.contains(machine)) {
            return Err(refused());
        }

        let (server, towards_server) = duplex(PIPE_BYTES);
        backlog.try_send(server).map_err(|_| refused())?;
        if self.machine.is_empty() && target.is_empty() {
            return Ok(towards_server);
        }

        let (client, towards_client) = duplex(PIPE_BYTES);
        let (from_client, to_client) = split(towards_client);
        let (from_server, to_server) = split(towards_server);
        let requests = self.link(&self.machine, &target).copy(from_client, to_server);
        let responses = self.link(&target, &self.machine).copy(from_server, to_client);
        let tasks = TestTasks::default();
        let copiers = [tasks.spawn("link", Box::pin(requests)), tasks.spawn("link", Box::pin(responses))];
        state.connections.retain(|connection| !connection.copiers.iter().all(Task::is_finished));
        state.connections.push(OpenConnection { ends, copiers });
        Ok(client)
    }

    fn link(&self, source: &str, target: &str) -> Link {
        Link::new(source, target, self.holds.subscribe(), Arc::clone(&self.bandwidth))
    }
}

impl Network for MemoryNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            self.wait_for_route(address).await;
            Ok(Box::new(self.open(address)?) as _)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let mut state = self.state.lock();
            let earlier = state.ports.get(address).and_then(|port| port.backlog.as_ref());
            if earlier.is_some_and(|backlog| !backlog.is_closed()) {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            let (sender, receiver) = mpsc::channel(MAX_BACKLOG);
            state.ports.insert(address.to_owned(), Port { machine: self.machine.clone(), backlog: Some(sender) });
            Ok(Box::new(Backlog(receiver)) as _)
        })
    }
}

/// Connections that wait to be accepted.
struct Backlog(mpsc::Receiver<DuplexStream>);

impl Listener for Backlog {
    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(SOCKET_ADDRESS)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async {
            match self.0.recv().await {
                Some(connection) => Ok((Box::new(connection) as _, SOCKET_ADDRESS)),
                // The test has closed the port. A real listener would not notice that it has become unreachable.
                None => std::future::pending().await,
            }
        })
    }
}
