//! The bytes of a connection: its handshake, the limits before its login, and its end.
//!
//! The handshake runs in the connection's own task, at its first read or write. A slow one
//! therefore delays no other connection.

use std::future::{Pending, pending};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable, abortable};
use quipu_protocol::environment::{BoxFuture, Connection, Handshake, HttpVersion};
use quipu_protocol::transport::Incoming;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Security;
use super::connections::{self, Port, Registration};

/// Bytes that are read from a connection before its login. Reading then pauses, since the first
/// call of a real client may carry a large batch. The count begins anew after a health check.
const BYTES_BEFORE_LOGIN: usize = 64 << 10;
/// Time for a client to receive the answer to a failed login.
const TIME_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// A connection that the node has accepted.
pub(crate) struct Accepted {
    state: State,
    /// `None` on a node without TLS.
    client: Option<Arc<connections::Connection>>,
    /// Completes when the node closes the connection, and the handle that does so.
    closed: (Abortable<Pending<()>>, AbortHandle),
}

enum State {
    Handshake(BoxFuture<'static, io::Result<Box<dyn Connection>>>),
    Open(Box<dyn Connection>),
    Failed,
}

impl Accepted {
    /// Accepts a connection on `port`. Without `security`, it is used as it is.
    pub(crate) fn new(security: Option<&Arc<Security>>, connection: Incoming, port: Port) -> Self {
        Self::speaking(
            security,
            connection,
            port,
            if port == Port::Grpc { HttpVersion::Http2 } else { HttpVersion::Http1 },
        )
    }

    /// Accepts a connection of one of Kafka's clients, whose handshake selects no protocol.
    pub(crate) fn of_kafka(security: Option<&Arc<Security>>, connection: Incoming) -> Self {
        Self::speaking(security, connection, Port::Grpc, HttpVersion::Http1)
    }

    fn speaking(security: Option<&Arc<Security>>, connection: Incoming, port: Port, protocol: HttpVersion) -> Self {
        let closed = abortable(pending());
        let Some(security) = security.cloned() else {
            return Self { state: State::Open(Box::new(connection)), client: None, closed };
        };
        let registration = security.connections.register(connection.peer_address(), port);
        let client = Arc::clone(&registration.client);
        // The time for the login applies instead, and its end is counted.
        let connection = connection.close_if_silent_until(Box::pin(pending()));
        let gate = Box::new(Gate::new(Box::new(connection), registration));
        let shaking = Arc::clone(&client);
        let handshake = async move {
            let accepted = security.connections.tls().accept(gate, shaking.from, protocol).await;
            if let Err(error) = &accepted {
                security.on_failed_handshake(&shaking, error);
            }
            let Handshake { connection, peer } = accepted?;
            security.on_handshake(&shaking, peer);
            Ok(connection)
        };
        Self { state: State::Handshake(Box::pin(handshake)), client: Some(client), closed }
    }

    /// The connection's client; `None` on a node without TLS.
    pub(crate) fn client(&self) -> Option<Arc<connections::Connection>> {
        self.client.clone()
    }

    /// Returns a handle that closes the connection.
    pub(crate) fn close_handle(&self) -> AbortHandle {
        self.closed.1.clone()
    }

    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Box<dyn Connection>>>> {
        if Pin::new(&mut self.closed.0).poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if let State::Handshake(handshake) = &mut self.state {
            let opened = ready!(handshake.as_mut().poll(cx));
            self.state = State::Failed;
            self.state = State::Open(opened?);
        }
        Poll::Ready(match &mut self.state {
            State::Open(connection) => Ok(Pin::new(connection)),
            State::Handshake(_) | State::Failed => Err(closed()),
        })
    }
}

/// A connection that fails once its client is closed, or has neither logged in nor checked the
/// node's health in time.
pub(super) struct Gate {
    connection: Box<dyn Connection>,
    /// `None` once it has resolved.
    end: Option<BoxFuture<'static, ()>>,
    /// Bytes that may still be read, and the login that lifts this limit.
    before_login: Option<(usize, BoxFuture<'static, ()>)>,
    client: Arc<connections::Connection>,
    /// Number of finished health checks that have renewed the limit.
    checks: u64,
}

impl Gate {
    pub(super) fn new(connection: Box<dyn Connection>, registration: Registration) -> Self {
        let login: BoxFuture<'static, ()> = Box::pin(registration.client.logged_in.clone().cancelled_owned());
        let client = Arc::clone(&registration.client);
        let end = async move {
            let Registration { connections, client } = &registration;
            let clock = connections.clock();
            let timeout = Duration::from_millis(connections.settings.login_timeout_ms);
            let after_failure = async {
                client.failed.cancelled().await;
                clock.sleep(TIME_AFTER_FAILURE).await;
            };
            let deadline = async {
                if client.probed.run_until_cancelled(clock.sleep(timeout)).await.is_none() {
                    pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                () = client.closed.cancelled() => {}
                () = client.logged_in.cancelled() => client.closed.cancelled().await,
                () = after_failure => {}
                () = deadline => connections.on_login_timeout(),
            }
        };
        Self {
            connection,
            end: Some(Box::pin(end)),
            before_login: Some((BYTES_BEFORE_LOGIN, login)),
            client,
            checks: 0,
        }
    }

    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Box<dyn Connection>>>> {
        self.end.take_if(|end| end.as_mut().poll(cx).is_ready());
        Poll::Ready(if self.end.is_some() { Ok(Pin::new(&mut self.connection)) } else { Err(closed()) })
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the connection has no valid login")
}

impl AsyncRead for Accepted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_read(cx, buffer)
    }
}

impl AsyncRead for Gate {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.before_login.take_if(|(_, login)| login.as_mut().poll(cx).is_ready());
        let gate = &mut *self;
        if let Some((left, _)) = &mut gate.before_login {
            let checks = gate.client.finished_checks.load(Ordering::Relaxed);
            if std::mem::replace(&mut gate.checks, checks) != checks {
                *left = BYTES_BEFORE_LOGIN;
            }
        }
        let is_paused = matches!(self.before_login, Some((0, _)));
        let before = buffer.filled().len();
        let connection = ready!(self.poll_open(cx))?;
        if is_paused {
            return Poll::Pending;
        }
        ready!(connection.poll_read(cx, buffer))?;
        if let Some((left, _)) = &mut self.before_login {
            *left = left.saturating_sub(buffer.filled().len() - before);
        }
        Poll::Ready(Ok(()))
    }
}

/// Implements writing for types with a `poll_open`.
macro_rules! write_when_open {
    ($($name:ty),*) => {$(
        impl AsyncWrite for $name {
            fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                ready!(self.poll_open(cx))?.poll_write(cx, bytes)
            }

            fn poll_write_vectored(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                slices: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                ready!(self.poll_open(cx))?.poll_write_vectored(cx, slices)
            }

            fn is_write_vectored(&self) -> bool {
                self.writes_vectored()
            }

            fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                ready!(self.poll_open(cx))?.poll_flush(cx)
            }

            fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                ready!(self.poll_open(cx))?.poll_shutdown(cx)
            }
        }
    )*};
}

write_when_open!(Accepted, Gate);

impl Accepted {
    /// HTTP/2 asks once, before the handshake.
    fn writes_vectored(&self) -> bool {
        !matches!(&self.state, State::Open(connection) if !connection.is_write_vectored())
    }
}

impl Gate {
    fn writes_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }
}
