//! A network in memory. As with TCP, a cut link delays bytes without an error.
//!
//! ```text
//!   caller ◀─ pipe ─▶ a task that copies while the link is up ◀─ pipe ─▶ listener
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::join;
use parking_lot::Mutex;
use quipu_sdk::environment::{BoxFuture, Connection, Listener, Network, Spawn};
use tokio::io::{AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, copy, duplex, split};
use tokio::sync::{mpsc, watch};

/// Bytes that a pipe buffers in each direction.
const PIPE_BYTES: usize = 64 << 10;
/// Number of connections that wait to be accepted.
const BACKLOG: usize = 64;
/// The only socket address that anybody sees.
const NOWHERE: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 1);

/// The network, as one machine sees it.
#[derive(Clone)]
pub(crate) struct MemoryNetwork {
    /// A node's number, or 0.
    machine: u64,
    listening: Arc<Mutex<BTreeMap<String, Port>>>,
    cut_off: watch::Sender<BTreeSet<u64>>,
    tasks: Arc<dyn Spawn>,
}

#[derive(Clone)]
struct Port {
    machine: u64,
    backlog: mpsc::Sender<DuplexStream>,
}

impl MemoryNetwork {
    pub(crate) fn new(tasks: Arc<dyn Spawn>) -> Self {
        Self { machine: 0, listening: Arc::default(), cut_off: watch::Sender::default(), tasks }
    }

    pub(crate) fn on(&self, machine: u64) -> Self {
        Self { machine, ..self.clone() }
    }

    pub(crate) fn cut_off(&self) {
        self.cut_off.send_if_modified(|machines| machines.insert(self.machine));
    }

    pub(crate) fn reconnect(&self) {
        self.cut_off.send_if_modified(|machines| machines.remove(&self.machine));
    }

    /// Frees `address` at once, even if its listener is not dropped yet.
    pub(crate) fn close(&self, address: &str) {
        self.listening.lock().insert(address.to_owned(), Port { machine: self.machine, backlog: mpsc::channel(1).0 });
    }
}

impl Network for MemoryNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let port = || self.listening.lock().get(address).cloned().ok_or(io::ErrorKind::ConnectionRefused);
            let from = self.machine;
            let to = port()?.machine;
            let mut cut_off = self.cut_off.subscribe();
            let is_up =
                move |cut_off: &BTreeSet<u64>| from == to || !(cut_off.contains(&from) || cut_off.contains(&to));
            cut_off.wait_for(is_up).map(drop).await;
            let (ours, near) = duplex(PIPE_BYTES);
            let (far, theirs) = duplex(PIPE_BYTES);
            port()?.backlog.send(theirs).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            let link = async move {
                let mut copying = pin!(copy_both_ways(near, far));
                while cut_off.wait_for(is_up).await.is_ok() {
                    tokio::select! {
                        biased;
                        is_open = cut_off.changed() => if is_open.is_err() { return },
                        () = &mut copying => return,
                    }
                }
            };
            self.tasks.spawn("link", Box::pin(link)).detach();
            Ok(Box::new(ours) as _)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (backlog, accepted) = mpsc::channel(BACKLOG);
            let mut listening = self.listening.lock();
            if listening.get(address).is_some_and(|other| !other.backlog.is_closed()) {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            listening.insert(address.to_owned(), Port { machine: self.machine, backlog });
            Ok(Box::new(Backlog(accepted)) as _)
        })
    }
}

/// Each direction ends by itself, so that the last bytes of a side that has closed still arrive.
async fn copy_both_ways(near: DuplexStream, far: DuplexStream) {
    let (from_near, to_near) = split(near);
    let (from_far, to_far) = split(far);
    let one_way = |mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>| async move {
        let _ = copy(&mut from, &mut to).await;
        let _ = to.shutdown().await;
    };
    join(one_way(from_near, to_far), one_way(from_far, to_near)).await;
}

struct Backlog(mpsc::Receiver<DuplexStream>);

impl Listener for Backlog {
    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(NOWHERE.into())
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async { Ok((Box::new(self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?) as _, NOWHERE.into())) })
    }
}
