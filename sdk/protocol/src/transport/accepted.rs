//! Connections that a server has accepted, and the conditions under which it closes them.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use crate::environment::{BoxFuture, Connection, Listener};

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

/// Returns a connection whose reads fail once `end` has resolved.
pub fn closed_when(connection: Box<dyn Connection>, end: BoxFuture<'static, ()>) -> Box<dyn Connection> {
    let unknown_peer = SocketAddr::from(([0, 0, 0, 0], 0));
    Box::new(Incoming::new(connection, unknown_peer).close_when(end))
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
    pub(super) fn new(connection: Box<dyn Connection>, from: SocketAddr) -> Self {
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
        // An open connection always has a read pending, so checking for the end here is enough. Writes need no check.
        match Pin::new(&mut self.connection).poll_read(cx, buffer) {
            Poll::Pending => {
                if let Some(deadline) = &mut self.silence
                    && deadline.as_mut().poll(cx).is_ready()
                {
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
