//! gRPC over the network of an environment. Only this module connects tonic with it.
//!
//! Clients get a [`channel`], and servers a stream of [`incoming`] connections. Neither opens
//! sockets itself.

mod accepted;
#[cfg(test)]
mod tests;

use std::error::Error as _;
use std::io;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::NodeId;
use crate::environment::{Connection, Environment, Handshake, PeerIdentity};

pub use crate::certificate::CertifiedNode;
pub use accepted::{Incoming, closed_when, incoming};

/// Metadata key of the cluster that a call is for, as a decimal number.
pub const CLUSTER_ID: &str = "quipu-cluster-id";

/// Metadata key of the `cluster_name` that the node has to have for a call.
pub const CLUSTER_NAME: &str = "quipu-cluster-name";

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
    let uri = uri_of(address).ok_or_else(|| AddressError { address: crate::urls::without_secrets(address) })?;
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

/// Returns the URI of the node at `address`; `None` unless that is exactly `host:port`.
fn uri_of(address: &str) -> Option<Uri> {
    let uri: Uri = format!("http://{address}").parse().ok()?;
    // The address must be the whole authority: no path, not even "/", and no user.
    if uri.authority()?.as_str() != address || address.contains('@') {
        return None;
    }
    if uri.port_u16().is_none() || uri.host()?.is_empty() {
        return None;
    }
    Some(uri)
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
        // A handshake yields plaintext only if this node has `security.allow_plaintext`, so that it is accepted here.
        PeerIdentity::Plaintext => return Ok(connection),
        PeerIdentity::Certified(certificate) => {
            let is_expected = |found: CertifiedNode| node.is_none_or(|expected| found.covers(expected));
            if certificate.subject.as_node().is_some_and(is_expected) {
                return Ok(connection);
            }
            format!("the certificate of {}", certificate.subject)
        }
        PeerIdentity::Anonymous => "no certificate".to_owned(),
    };
    let expected = node.map_or("a node".to_owned(), |node| format!("node {node}"));
    Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("{address} has {found}: expected that of {expected}")))
}

/// Returns the root cause of a failed call, such as `Connection refused (os error 111)`.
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
    /// The text, without a login or a query.
    pub address: String,
}
