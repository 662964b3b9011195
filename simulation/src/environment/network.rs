//! The simulated network: hosts by name, latencies drawn from the seed,
//! connections that can be reset.

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::{Mutex, MutexGuard};
use quipu_protocol::environment::{BoxFuture, Connection, Listener, Network};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use turmoil::net::{TcpListener, TcpStream};

use crate::environment::relay::Relays;
use crate::hosts::{OTHER_ADDRESS, node_of};

/// Resets all open connections of a host.
#[derive(Debug, Default)]
pub(crate) struct Resets {
    current: Mutex<CancellationToken>,
}

impl Resets {
    /// Lets every connection that is open now fail with its next operation.
    pub(crate) fn reset_all(&self) {
        let mut current = self.current.lock();
        std::mem::take(&mut *current).cancel();
    }

    fn wrap(&self, stream: TcpStream) -> Box<dyn Connection> {
        let token = self.current.lock().clone();
        Box::new(Resettable { stream, reset: Box::pin(token.cancelled_owned()) })
    }
}

/// Addresses that have passed to another cluster.
#[derive(Debug, Default)]
pub(crate) struct PassedAddresses {
    addresses: Mutex<BTreeSet<String>>,
}

impl PassedAddresses {
    /// Directs `address` to the other cluster, or to its own node again.
    pub(crate) fn set(&self, address: String, passed: bool) {
        let mut addresses = self.addresses.lock();
        if passed {
            addresses.insert(address);
        } else {
            addresses.remove(&address);
        }
    }

    /// Target of `address`.
    pub(super) fn resolve<'a>(&self, address: &'a str) -> &'a str {
        let addresses = self.addresses.lock();
        if addresses.contains(address) { OTHER_ADDRESS } else { address }
    }
}

/// Addresses of machines that run without a process, and therefore refuse connections. turmoil
/// would leave these connections unanswered.
#[derive(Debug, Default)]
pub(crate) struct ClosedPorts(Mutex<BTreeSet<String>>);

impl ClosedPorts {
    pub(crate) fn addresses(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock()
    }
}

/// Network of a host: connects and listens.
pub(crate) struct SimulatedNetwork {
    resets: Arc<Resets>,
    relays: Option<Relays>,
    passed: Arc<PassedAddresses>,
    closed: Arc<ClosedPorts>,
}

impl SimulatedNetwork {
    pub(crate) fn new(resets: Arc<Resets>, passed: Arc<PassedAddresses>, closed: Arc<ClosedPorts>) -> Self {
        Self { resets, relays: None, passed, closed }
    }

    /// Lets messages from nodes to this host pass through `relays`.
    pub(crate) fn with_relays(self, relays: Option<Relays>) -> Self {
        Self { relays, ..self }
    }
}

impl Network for SimulatedNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            if self.closed.addresses().contains(address) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let stream = TcpStream::connect(self.passed.resolve(address)).await?;
            Ok(self.resets.wrap(stream))
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            // A host has one address; only the port can be chosen.
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            let port = port.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "host:port is expected"))?;
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
            let resets = Arc::clone(&self.resets);
            let relays = self.relays.clone();
            Ok(Box::new(SimulatedListener { listener, resets, relays }) as Box<dyn Listener>)
        })
    }
}

struct SimulatedListener {
    listener: TcpListener,
    resets: Arc<Resets>,
    relays: Option<Relays>,
}

impl Listener for SimulatedListener {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            let connection = self.resets.wrap(stream);
            let is_node = turmoil::reverse_lookup(from.ip()).is_some_and(|host| node_of(&host).is_some());
            Ok(match &self.relays {
                Some(relays) if is_node => (relays.put_between(connection), from),
                _ => (connection, from),
            })
        })
    }
}

/// A connection that fails once its host's connections were reset.
struct Resettable {
    stream: TcpStream,
    reset: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Resettable {
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.reset.as_mut().poll(cx) {
            Poll::Pending => Ok(()),
            Poll::Ready(()) => Err(io::Error::new(io::ErrorKind::ConnectionReset, "the connection was reset")),
        }
    }
}

impl AsyncRead for Resettable {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Resettable {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
