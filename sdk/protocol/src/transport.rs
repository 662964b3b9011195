//! gRPC over the network of an environment. Only this module connects tonic with it.
//!
//! Clients get a [`channel`], and servers a stream of [`incoming`] connections. Neither opens
//! sockets itself.

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::Status;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::NodeId;
use crate::access::{Certificate, Subject};
use crate::environment::{BoxFuture, Connection, Environment, Handshake, Listener, PeerIdentity};

/// Metadata key of the cluster that a call is for, as a decimal number.
pub const CLUSTER_ID: &str = "quipu-cluster-id";

/// Extension of a request between nodes: the node in the caller's certificate. Missing without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertifiedNode(pub NodeId);

/// Maximum size of a flow-control window in HTTP/2, bytes.
pub const MAX_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// Maximum size of an HTTP/2 frame of a request, bytes. With 16 KiB, the protocol's default, a message
/// of many records takes several frames, each with a buffer and a copy.
pub const MAX_FRAME_BYTES: u32 = 64 * 1024;

/// Maximum size of an HTTP/2 frame of a response, bytes. An answer of a read fits into one frame.
const MAX_RESPONSE_FRAME_BYTES: u32 = 1 << 20;

/// Options of a channel.
#[derive(Clone, Copy, Debug)]
pub struct ChannelOptions {
    /// Maximum time to open a connection.
    pub connect_timeout: Duration,
    /// HTTP/2 flow-control window of each stream, bytes, up to [`MAX_WINDOW_BYTES`].
    pub window_bytes: u32,
    /// HTTP/2 flow-control window of the connection, for all streams together, bytes.
    pub connection_window_bytes: u32,
    /// Interval between probes of an idle connection. The connection is closed if a probe is not
    /// answered within the same time.
    pub keep_alive: Duration,
    /// With TLS, the node whose certificate the server must have. `None`: any node.
    pub node: Option<NodeId>,
}

impl Default for ChannelOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            window_bytes: 4 << 20,
            connection_window_bytes: 4 << 20,
            keep_alive: Duration::from_secs(10),
            node: None,
        }
    }
}

impl ChannelOptions {
    /// Returns the defaults for a channel to `node`.
    pub fn to_node(node: NodeId) -> Self {
        Self { node: Some(node), ..Self::default() }
    }
}

/// Creates a gRPC channel to `address` (`host:port`). It connects at its first use, and again after
/// a failure. Fails if `address` is invalid.
pub fn channel(environment: &Environment, address: &str, options: ChannelOptions) -> Result<Channel, AddressError> {
    let bad = || AddressError { address: address.to_owned() };
    let uri: Uri = format!("http://{address}").parse().map_err(|_| bad())?;
    // The address must be the whole authority: no path, not even "/", and no user.
    let is_address = uri.authority().is_some_and(|authority| authority.as_str() == address && !address.contains('@'));
    if !is_address || uri.port_u16().is_none() || uri.host().is_none_or(str::is_empty) {
        return Err(bad());
    }
    let endpoint = Endpoint::from(uri)
        .connect_timeout(options.connect_timeout)
        .initial_stream_window_size(options.window_bytes)
        .initial_connection_window_size(options.connection_window_bytes)
        .max_frame_size(MAX_RESPONSE_FRAME_BYTES)
        .http2_keep_alive_interval(options.keep_alive)
        .keep_alive_timeout(options.keep_alive)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true);
    let environment = environment.clone();
    let address = address.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let environment = environment.clone();
        let address = address.clone();
        async move { connect(&environment, &address, options.node).await.map(TokioIo::new) }
    });
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Opens a connection to the node at `address`. With TLS, that has to be `node`, if one is given.
pub async fn connect(
    environment: &Environment,
    address: &str,
    node: Option<NodeId>,
) -> io::Result<Box<dyn Connection>> {
    let connection = environment.network.connect(address).await?;
    secure(environment, connection, address, node).await
}

/// Makes the handshake of [`connect`] on an open connection. Does nothing without TLS.
pub async fn secure(
    environment: &Environment,
    connection: Box<dyn Connection>,
    address: &str,
    node: Option<NodeId>,
) -> io::Result<Box<dyn Connection>> {
    let Some(tls) = &environment.tls else { return Ok(connection) };
    let Handshake { connection, peer } = tls.connect(connection, address).await?;
    let found = match peer {
        // Only the TLS of a node with `security.allow_plaintext` falls back to it.
        PeerIdentity::Plaintext => return Ok(connection),
        PeerIdentity::Certified(Certificate { subject: Subject::Node(found), .. })
            if node.is_none_or(|expected| expected == found) =>
        {
            return Ok(connection);
        }
        PeerIdentity::Certified(certificate) => format!("the certificate of {}", certificate.subject),
        PeerIdentity::Anonymous => "no certificate".to_owned(),
    };
    let expected = node.map_or("a node".to_owned(), |node| format!("node {node}"));
    Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("{address} has {found}: expected that of {expected}")))
}

/// Returns a connection whose reads fail once `end` has resolved.
pub fn closed_when(connection: Box<dyn Connection>, end: BoxFuture<'static, ()>) -> Box<dyn Connection> {
    let unknown_peer = SocketAddr::from(([0, 0, 0, 0], 0));
    Box::new(Incoming::new(connection, unknown_peer).close_when(end))
}

/// Returns the first cause of a failed call, such as `Connection refused (os error 111)`.
pub fn cause_of(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = status.source();
    while let Some(error) = source {
        let timed_out = error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::TimedOut);
        text = if timed_out { "no connection in time".to_owned() } else { error.to_string() };
        source = error.source();
    }
    text
}

/// The text is not of the form `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid address {address:?}: expected host:port, such as 127.0.0.1:7001")]
pub struct AddressError {
    /// The text.
    pub address: String,
}

/// Time between a failed accept and the next one. The reason, such as too many open files, rarely
/// disappears at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Returns the connections that arrive at `listener`, for tonic's `serve_with_incoming`. tonic logs
/// a failed accept and continues.
pub fn incoming(listener: Box<dyn Listener>) -> impl Stream<Item = io::Result<Incoming>> + Send + 'static {
    futures_util::stream::unfold((listener, false), |(mut listener, failed)| async move {
        if failed {
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
        let accepted = listener.accept().await.map(|(connection, from)| Incoming::new(connection, from));
        let failed = accepted.is_err();
        Some((accepted, (listener, failed)))
    })
}

/// A connection for tonic's server.
#[derive(derive_more::Debug)]
#[debug("Incoming {{ .. }}")]
pub struct Incoming {
    connection: Box<dyn Connection>,
    from: SocketAddr,
    end: End,
    /// Resolves when the peer has been silent for too long since it connected. `None` once it has
    /// sent something.
    silence: Option<BoxFuture<'static, ()>>,
}

/// Condition under which this side closes the connection.
enum End {
    Never,
    When(BoxFuture<'static, ()>),
    Now,
}

impl Incoming {
    fn new(connection: Box<dyn Connection>, from: SocketAddr) -> Self {
        Self { connection, from, end: End::Never, silence: None }
    }

    /// Address of its peer.
    pub fn peer_address(&self) -> SocketAddr {
        self.from
    }

    /// Closes the connection if its peer has sent nothing until `deadline` resolves.
    #[must_use]
    pub fn close_if_silent_until(self, deadline: BoxFuture<'static, ()>) -> Self {
        Self { silence: Some(deadline), ..self }
    }

    /// Closes the connection once `end` resolves, whatever it is used for then. The connection owns
    /// `end`, and drops it with everything in it.
    #[must_use]
    pub fn close_when(self, end: BoxFuture<'static, ()>) -> Self {
        Self { end: End::When(end), ..self }
    }

    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        match &mut self.end {
            End::Never => return Poll::Pending,
            End::When(end) => {
                if end.as_mut().poll(cx).is_pending() {
                    return Poll::Pending;
                }
                self.end = End::Now;
            }
            End::Now => {}
        }
        Poll::Ready(io::Error::new(io::ErrorKind::ConnectionAborted, "cut from this side"))
    }
}

impl Connected for Incoming {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Incoming {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // Every connection waits for data to read, so that this notices its end. Writes only have
        // to fail afterwards.
        match Pin::new(&mut self.connection).poll_read(cx, buffer) {
            Poll::Pending => {
                if self.silence.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
                    self.end = End::Now;
                }
                self.poll_end(cx).map(Err)
            }
            ready => {
                self.silence = None;
                ready
            }
        }
    }
}

impl AsyncWrite for Incoming {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use std::sync::Arc;

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, DuplexStream};
    use tokio::sync::mpsc;
    use tonic::Code;
    use tonic::service::Routes;
    use tonic::transport::Server;

    use super::*;
    use crate::Timestamp;
    use crate::environment::{Clock, Network, Random, Spawn, Task};
    use crate::v1::StatusRequest;
    use crate::v1::cluster_client::ClusterClient;

    /// A network with one address, `node:1`, and one listener.
    struct OneNode {
        arrivals: mpsc::UnboundedSender<DuplexStream>,
        listener: Mutex<Option<mpsc::UnboundedReceiver<DuplexStream>>>,
    }

    impl OneNode {
        fn new() -> Self {
            let (arrivals, listener) = mpsc::unbounded_channel();
            Self { arrivals, listener: Mutex::new(Some(listener)) }
        }
    }

    impl Network for OneNode {
        fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
            Box::pin(async move {
                if address != "node:1" {
                    return Err(io::Error::new(io::ErrorKind::ConnectionRefused, format!("nobody is at {address}")));
                }
                let (ours, theirs) = tokio::io::duplex(4096);
                self.arrivals.send(theirs).expect("the listener is there");
                Ok(Box::new(ours) as Box<dyn Connection>)
            })
        }

        fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
            let listener = self.listener.lock().take().expect("listened to once");
            Box::pin(async move { Ok(Box::new(Arrivals(listener)) as Box<dyn Listener>) })
        }
    }

    struct Arrivals(mpsc::UnboundedReceiver<DuplexStream>);

    impl Listener for Arrivals {
        fn local_address(&self) -> io::Result<SocketAddr> {
            Ok(([127, 0, 0, 1], 1).into())
        }

        fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
            Box::pin(async {
                let arrived = self.0.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
                Ok((Box::new(arrived) as Box<dyn Connection>, ([127, 0, 0, 1], 2).into()))
            })
        }
    }

    /// Parts of an environment that a channel does not use.
    struct Unused;

    impl Clock for Unused {
        fn monotonic(&self) -> Duration {
            unreachable!("a channel reads no clock")
        }

        fn wall(&self) -> Timestamp {
            unreachable!("a channel reads no clock")
        }

        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            unreachable!("a channel reads no clock")
        }
    }

    impl Random for Unused {
        fn next(&self) -> u64 {
            unreachable!("a channel draws no number")
        }
    }

    impl Spawn for Unused {
        fn spawn(&self, _: &'static str, _: BoxFuture<'static, ()>) -> Task {
            unreachable!("a channel starts no task of ours")
        }
    }

    fn environment() -> Environment {
        Environment {
            clock: Arc::new(Unused),
            random: Arc::new(Unused),
            tasks: Arc::new(Unused),
            network: Arc::new(OneNode::new()),
            tls: None,
            spans: None,
            states: Arc::default(),
        }
    }

    #[tokio::test]
    async fn calls_use_only_the_network_of_the_environment() {
        let environment = environment();
        let listener = environment.network.listen("node:1").await.expect("a listener");
        let server = Server::builder().add_routes(Routes::default()).serve_with_incoming(incoming(listener));
        let calls = async {
            let channel = channel(&environment, "node:1", ChannelOptions::default()).expect("an address");
            let answer = ClusterClient::new(channel).status(StatusRequest::default()).await;
            answer.expect_err("the server has no services").code()
        };
        tokio::select! {
            biased;
            code = calls => assert_eq!(code, Code::Unimplemented),
            ended = server => panic!("the server ended: {ended:?}"),
        }
    }

    #[tokio::test]
    async fn connection_lives_until_its_end_and_then_drops_what_it_owns() {
        let (ours, _theirs) = tokio::io::duplex(16);
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let (owned, released) = tokio::sync::oneshot::channel::<()>();
        let until = async move {
            let _owned = owned;
            let _ = ended.await;
        };
        let mut connection = Incoming::new(Box::new(ours), ([127, 0, 0, 1], 2).into()).close_when(Box::pin(until));
        let mut byte = [0];
        let mut read = Box::pin(connection.read(&mut byte));
        assert!(read.as_mut().now_or_never().is_none(), "nothing has arrived");
        end.send(()).expect("it is waited for");
        assert_eq!(read.as_mut().await.expect_err("cut").kind(), io::ErrorKind::ConnectionAborted);
        drop(read);
        let again = connection.read(&mut byte).await;
        assert_eq!(again.expect_err("cut for good").kind(), io::ErrorKind::ConnectionAborted);
        drop(connection);
        assert!(released.await.is_err(), "what the end owned is gone");
    }

    #[tokio::test]
    async fn connection_is_closed_if_nothing_arrives_before_its_deadline() {
        for speaks in [false, true] {
            let (ours, mut theirs) = tokio::io::duplex(16);
            let (deadline, passed) = tokio::sync::oneshot::channel::<()>();
            let deadline_passes = Box::pin(async move { drop(passed.await) });
            let mut connection =
                Incoming::new(Box::new(ours), ([127, 0, 0, 1], 2).into()).close_if_silent_until(deadline_passes);
            if speaks {
                tokio::io::AsyncWriteExt::write_all(&mut theirs, b"P").await.expect("it is open");
                assert_eq!(connection.read_u8().await.expect("a byte"), b'P');
            }
            deadline.send(()).unwrap_or(());
            let read = connection.read_u8().now_or_never();
            assert_eq!(read.is_some_and(|read| read.is_err()), !speaks);
        }
    }

    #[tokio::test]
    async fn missing_node_is_reported_as_unavailable() {
        let channel = channel(&environment(), "elsewhere:1", ChannelOptions::default()).expect("an address");
        let error = ClusterClient::new(channel).status(StatusRequest::default()).await.expect_err("nobody is there");
        assert_eq!(error.code(), Code::Unavailable);
    }

    #[tokio::test]
    async fn invalid_address_is_refused() {
        for address in
            ["", "host", "host:", ":1", "host:1/", "host:1/path", "http://host:1", "a@host:1", "host:99999", "a b:1"]
        {
            let refused = channel(&environment(), address, ChannelOptions::default()).map(drop);
            assert_eq!(refused, Err(AddressError { address: address.to_owned() }));
        }
    }
}
