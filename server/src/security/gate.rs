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
use super::kafka_listener::KafkaListener;

/// Number of bytes that are read from a connection before its login.
///
/// At this limit, reading pauses until the login. The connection is not closed, because the first call of a real client
/// may carry a large batch. The count starts again after each health check.
const BYTES_BEFORE_LOGIN: usize = 64 << 10;
/// Time for a client to receive the answer to a failed login.
const TIME_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// A connection that the node has accepted.
pub(crate) struct Accepted {
    state: State,
    /// `None` on a node without TLS.
    client: Option<Arc<connections::Connection>>,
    /// Completes when the node closes the connection.
    closed: Abortable<Pending<()>>,
    close: AbortHandle,
}

enum State {
    Handshake(BoxFuture<'static, io::Result<Box<dyn Connection>>>),
    Open(Box<dyn Connection>),
    Failed,
}

impl Accepted {
    /// Accepts a connection on `port`. Without `security`, it is used as it is.
    pub(crate) fn new(security: Option<&Arc<Security>>, connection: Incoming, port: Port) -> Self {
        Self::on(security, connection, port, None)
    }

    /// Accepts a connection of one of Kafka's clients, with the handshake of its `listener`.
    pub(crate) fn of_kafka(
        security: Option<&Arc<Security>>,
        connection: Incoming,
        listener: Arc<KafkaListener>,
    ) -> Self {
        Self::on(security, connection, Port::Grpc, Some(listener))
    }

    fn on(
        security: Option<&Arc<Security>>,
        connection: Incoming,
        port: Port,
        listener: Option<Arc<KafkaListener>>,
    ) -> Self {
        let (closed, close) = abortable(pending());
        let Some(security) = security.cloned() else {
            return Self { state: State::Open(Box::new(connection)), client: None, closed, close };
        };
        let registration = security.connections.register(connection.peer_address(), port, listener);
        let client = Arc::clone(&registration.client);
        // This disables the listener's timeout for the first bytes. The gate's login timeout replaces it, and is
        // counted in a metric.
        let connection = connection.close_if_silent_until(Box::pin(pending()));
        let gate = Box::new(Gate::new(Box::new(connection), registration));
        let handshake_client = Arc::clone(&client);
        let handshake = async move {
            let tls = security.connections.tls();
            let from = handshake_client.from;
            let accepted = match (&handshake_client.listener, port) {
                (Some(listener), _) => listener.accept(gate, from, &**tls).await,
                (None, Port::Grpc) => tls.accept(gate, from, HttpVersion::Http2).await,
                (None, Port::Http) => tls.accept(gate, from, HttpVersion::Http1).await,
            };
            if let Err(error) = &accepted {
                security.on_failed_handshake(&handshake_client, error);
            }
            let Handshake { connection, peer } = accepted?;
            security.on_handshake(&handshake_client, peer);
            Ok(connection)
        };
        Self { state: State::Handshake(Box::pin(handshake)), client: Some(client), closed, close }
    }

    /// The connection's client; `None` on a node without TLS.
    pub(crate) fn client(&self) -> Option<Arc<connections::Connection>> {
        self.client.clone()
    }

    /// Returns a handle that closes the connection.
    pub(crate) fn close_handle(&self) -> AbortHandle {
        self.close.clone()
    }

    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Box<dyn Connection>>>> {
        if Pin::new(&mut self.closed).poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if let State::Handshake(handshake) = &mut self.state {
            match ready!(handshake.as_mut().poll(cx)) {
                Ok(connection) => self.state = State::Open(connection),
                Err(error) => {
                    self.state = State::Failed;
                    return Poll::Ready(Err(error));
                }
            }
        }
        Poll::Ready(match &mut self.state {
            State::Open(connection) => Ok(Pin::new(connection)),
            State::Handshake(_) | State::Failed => Err(closed()),
        })
    }
}

/// A connection that fails when the node closes it, shortly after a failed login, or when its client has neither logged
/// in nor called the health service within the login timeout.
pub(super) struct Gate {
    connection: Box<dyn Connection>,
    /// Completes when the connection has to fail. It is `None` from then on.
    end: Option<BoxFuture<'static, ()>>,
    /// `None` after the login.
    before_login: Option<ReadLimit>,
    client: Arc<connections::Connection>,
}

/// The limit of the bytes that are read before a login.
struct ReadLimit {
    /// Bytes that may still be read.
    bytes_left: usize,
    /// Number of finished health checks that have renewed `bytes_left`.
    checks: u64,
    /// Completes at the login, which lifts the limit.
    login: BoxFuture<'static, ()>,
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
        let limit = ReadLimit { bytes_left: BYTES_BEFORE_LOGIN, checks: 0, login };
        Self { connection, end: Some(Box::pin(end)), before_login: Some(limit), client }
    }

    /// Lifts the limit of bytes after a login, and renews it after a health check.
    fn update_limit(&mut self, cx: &mut Context<'_>) {
        let Some(limit) = &mut self.before_login else { return };
        if limit.login.as_mut().poll(cx).is_ready() {
            self.before_login = None;
            return;
        }
        let checks = self.client.finished_checks.load(Ordering::Relaxed);
        if checks != limit.checks {
            limit.checks = checks;
            limit.bytes_left = BYTES_BEFORE_LOGIN;
        }
    }

    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Box<dyn Connection>>>> {
        if let Some(end) = &mut self.end
            && end.as_mut().poll(cx).is_ready()
        {
            self.end = None;
        }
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
        self.update_limit(cx);
        let is_paused = self.before_login.as_ref().is_some_and(|limit| limit.bytes_left == 0);
        let before = buffer.filled().len();
        let connection = ready!(self.poll_open(cx))?;
        if is_paused {
            return Poll::Pending;
        }
        ready!(connection.poll_read(cx, buffer))?;
        if let Some(limit) = &mut self.before_login {
            limit.bytes_left = limit.bytes_left.saturating_sub(buffer.filled().len() - before);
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
    /// Returns true if the connection supports vectored writes. Before the handshake that is unknown, and true is
    /// assumed, because HTTP/2 asks only once, at that time.
    fn writes_vectored(&self) -> bool {
        match &self.state {
            State::Open(connection) => connection.is_write_vectored(),
            State::Handshake(_) | State::Failed => true,
        }
    }
}

impl Gate {
    fn writes_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }
}
