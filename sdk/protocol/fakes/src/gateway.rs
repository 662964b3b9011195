//! A client's way into another network, which may be the real one.
//!
//! ```text
//!   client ─▶ gateway: counts, redirects, freezes ─▶ network
//! ```

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use quipu_protocol::environment::{BoxFuture, Connection, Listener, Network};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maps the address that a client asks for to the one that it gets. `None` makes the address unreachable.
type Route = dyn Fn(&str) -> Option<String> + Send + Sync;

/// Counts, redirects and freezes the connections that are opened through it. Listeners are not affected.
pub struct Gateway {
    network: Arc<dyn Network>,
    route: Box<Route>,
    attempts: AtomicU64,
    /// Number of calls of [`freeze`](Self::freeze).
    freezes: Arc<AtomicU64>,
}

impl Gateway {
    /// Returns a gateway that passes all connections on to `network`.
    pub fn to(network: Arc<dyn Network>) -> Self {
        let route = Box::new(|address: &str| Some(address.to_owned()));
        Self { network, route, attempts: AtomicU64::new(0), freezes: Arc::default() }
    }

    /// Connects to the address that `route` returns for the requested one. If it returns `None`, the host is unreachable.
    #[must_use]
    pub fn redirecting(self, route: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Self {
        Self { route: Box::new(route), ..self }
    }

    /// Returns the number of attempts to connect, including those that failed.
    pub fn attempts(&self) -> u64 {
        self.attempts.load(Ordering::Relaxed)
    }

    /// Freezes all open connections for good: they report no error, and transfer nothing. Later connections work.
    pub fn freeze(&self) {
        self.freezes.fetch_add(1, Ordering::Relaxed);
    }
}

impl Network for Gateway {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        self.attempts.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            let target = (self.route)(address).ok_or(io::ErrorKind::HostUnreachable)?;
            let connection = self.network.connect(&target).await?;
            let freezes = Arc::clone(&self.freezes);
            let freezes_at_start = freezes.load(Ordering::Relaxed);
            Ok(Box::new(Freezable { connection, freezes, freezes_at_start }) as _)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.network.listen(address)
    }
}

/// A connection through a gateway. Once it is frozen, reads never complete and written bytes are lost.
struct Freezable {
    connection: Box<dyn Connection>,
    freezes: Arc<AtomicU64>,
    freezes_at_start: u64,
}

impl Freezable {
    fn is_frozen(&self) -> bool {
        self.freezes.load(Ordering::Relaxed) > self.freezes_at_start
    }
}

impl AsyncRead for Freezable {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.is_frozen() {
            return Poll::Pending;
        }
        Pin::new(&mut self.connection).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Freezable {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_frozen() {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_frozen() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_frozen() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::MemoryNetwork;

    #[tokio::test]
    async fn gateway_redirects_and_counts_each_attempt() {
        let route = |address: &str| (address == "public:1").then(|| "private:1".to_owned());
        let gateway = Gateway::to(Arc::new(MemoryNetwork::default())).redirecting(route);
        let _listener = gateway.listen("private:1").await.unwrap();
        assert!(gateway.connect("public:1").await.is_ok());
        let error = gateway.connect("private:1").await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::HostUnreachable);
        assert_eq!(gateway.attempts(), 2);
    }

    #[tokio::test]
    async fn frozen_connection_transfers_nothing_and_a_new_one_works() {
        let gateway = Gateway::to(Arc::new(MemoryNetwork::default()));
        let mut listener = gateway.listen("server:1").await.unwrap();
        let mut old = gateway.connect("server:1").await.unwrap();
        gateway.freeze();
        let mut new = gateway.connect("server:1").await.unwrap();
        for (client, works) in [(&mut old, false), (&mut new, true)] {
            let (mut server, _) = listener.accept().await.unwrap();
            client.write_u8(1).await.unwrap();
            server.write_u8(2).await.unwrap();
            assert_eq!(server.read_u8().now_or_never().is_some(), works);
            assert_eq!(client.read_u8().now_or_never().is_some(), works);
        }
    }
}
