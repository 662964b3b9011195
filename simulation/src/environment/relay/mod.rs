//! Relays between a node and its peers. They carry every message separately, so that one can be
//! lost, repeated or delayed without the others.
//!
//! ```text
//!   peer ══ turmoil ══▶ relay ── in memory ──▶ the node's server
//!                        │ ▲
//!        message by ─────┘ │ replies
//!        message: once, twice, later, never
//! ```
//!
//! A relay is on the host of the node that is called. It stands for data that the machine has
//! received and the process has not read yet: the data reaches the node even when the peer is gone,
//! and is lost with the node. A connection has one relay, which ends when either side does.
//!
//! Delayed requests have a stream of their own, just as data that was sent before a connection
//! broke arrives beside that of the next connection.

mod forwarder;
mod late;
mod message_faults;
mod service;
mod stream;
#[cfg(test)]
mod tests;
mod upstream;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{future, io};

use parking_lot::Mutex;
use quipu_formats::peer::peers_client::PeersClient;
use quipu_formats::peer::peers_server::PeersServer;
use quipu_protocol::environment::{BoxFuture, Connection, Environment, Listener, Network};
use quipu_protocol::transport::{self, ChannelOptions};
use quipu_protocol::v1::cluster_server::ClusterServer;
use quipu_protocol::v1::records_server::RecordsServer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf};
use tokio_util::sync::{CancellationToken, DropGuard};

use forwarder::Forwarder;
use upstream::RelayService;

pub(crate) use message_faults::{MessageFaults, Rule};

/// Size of the buffer between a relay and its node, in bytes.
const BUFFER_BYTES: usize = 64 << 10;
/// Same as in a node's own server.
const WINDOW_BYTES: u32 = 4 << 20;
/// See [`WINDOW_BYTES`].
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// See [`WINDOW_BYTES`].
const KEEP_ALIVE: Duration = Duration::from_secs(20);
/// Size of the handshake of the simulated TLS, in bytes.
const PREAMBLE_BYTES: usize = 9;
/// Address of the node for its relay, which has one existing connection.
const NODE: &str = "node:1";

/// Puts a relay into connections of a node's peers.
#[derive(Clone)]
pub(crate) struct Relays {
    /// Environment of the host, without relays.
    pub(crate) environment: Environment,
    pub(crate) message_faults: Arc<MessageFaults>,
}

impl Relays {
    /// Returns the connection that the node gets in place of this one of a peer.
    pub(crate) fn put_between(&self, peer: Box<dyn Connection>) -> Box<dyn Connection> {
        let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
        let ended = CancellationToken::new();
        let relays = self.clone();
        let relay_ended = ended.clone();
        let serving = async move {
            let (mut peer, mut node) = (peer, ours);
            let handshake = relay_ended.run_until_cancelled(relays.pass_handshake(&mut peer, &mut node)).await;
            if let Some(Ok(())) = handshake {
                relays.serve(peer, node, relay_ended).await;
            }
        };
        self.environment.tasks.spawn("relay", Box::pin(serving)).detach();
        Box::new(Guarded { connection: theirs, _ended: ended.drop_guard() })
    }

    /// Passes the preamble of the simulated TLS on, so that the node identifies the peer and not the relay.
    async fn pass_handshake(&self, peer: &mut Box<dyn Connection>, node: &mut DuplexStream) -> io::Result<()> {
        if self.environment.tls.is_some() {
            let mut preamble = [0; PREAMBLE_BYTES];
            peer.read_exact(&mut preamble).await?;
            node.write_all(&preamble).await?;
        }
        Ok(())
    }

    async fn serve(&self, peer: Box<dyn Connection>, node: DuplexStream, ended: CancellationToken) {
        let network = Arc::new(OneConnection(Mutex::new(Some(node))));
        let environment = Environment { network, tls: None, ..self.environment.clone() };
        let channel = transport::channel(&environment, NODE, ChannelOptions::default()).expect("an address");
        let is_secured = self.environment.tls.is_some();
        let records = is_secured.then(|| Forwarder::<RecordsServer<()>>::new(&channel));
        let cluster = is_secured.then(|| Forwarder::<ClusterServer<()>>::new(&channel));
        let service = RelayService {
            node: PeersClient::new(channel),
            environment: self.environment.clone(),
            message_faults: Arc::clone(&self.message_faults),
            ended: ended.clone(),
        };
        let peer = Guarded { connection: peer, _ended: ended.clone().drop_guard() };
        let serving = tonic::transport::Server::builder()
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keepalive_interval(Some(KEEP_ALIVE))
            .http2_keepalive_timeout(Some(KEEP_ALIVE))
            .add_service(PeersServer::new(service))
            .add_optional_service(records)
            .add_optional_service(cluster)
            .serve_with_incoming_shutdown(
                transport::incoming(Box::new(OneArrival(Some(Box::new(peer))))),
                ended.clone().cancelled_owned(),
            );
        if let Err(error) = serving.await {
            tracing::debug!(%error, "a relay ended");
        }
    }
}

/// Network that connects to an existing connection, once.
struct OneConnection(Mutex<Option<DuplexStream>>);

impl Network for OneConnection {
    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        let connection = self.0.lock().take();
        let connection = connection.ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionRefused));
        Box::pin(async move { Ok(Box::new(connection?) as Box<dyn Connection>) })
    }

    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(future::ready(Err(io::ErrorKind::Unsupported.into())))
    }
}

/// Listener for a single connection.
struct OneArrival(Option<Box<dyn Connection>>);

impl Listener for OneArrival {
    fn local_address(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async move {
            match self.0.take() {
                Some(connection) => Ok((connection, SocketAddr::from(([0, 0, 0, 0], 0)))),
                None => future::pending().await,
            }
        })
    }
}

/// A connection that reports its end.
struct Guarded<C> {
    connection: C,
    _ended: DropGuard,
}

impl<C: AsyncRead + Unpin> AsyncRead for Guarded<C> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_read(cx, buf)
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Guarded<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}
