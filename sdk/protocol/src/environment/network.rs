//! Listening and connecting.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncWrite};

use super::BoxFuture;

/// A byte stream between two parties.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Connection for T {}

/// Opens connections and listens for them. Addresses are `host:port`.
pub trait Network: Send + Sync + 'static {
    /// Connects to `address`. Has no deadline of its own: the caller sets one.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>>;

    /// Returns the addresses for which the name in `address` stands now, each as `host:port`. The default is for
    /// networks in which each name has one address: it returns `address` itself.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(std::future::ready(Ok(vec![address.to_owned()])))
    }

    /// Listens on `address`. Port 0 selects a free one.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
}

/// Accepts connections.
pub trait Listener: Send + 'static {
    /// Address on which it listens.
    fn local_address(&self) -> io::Result<SocketAddr>;

    /// Returns the next connection, and the address of its peer.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>>;
}
