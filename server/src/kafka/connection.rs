//! One connection: the order of its requests, and its limits.
//!
//! ```text
//!   read ─▶ Produce: propose ────────────────▶ ┐
//!    ▲  └─▶ other: after all earlier ones ───▶ ┴ responses, in order ─▶ write
//!    └── while the window has room, and the quota allows
//! ```
//!
//! The window counts the requests whose responses are not written yet, and their bytes. While it is full, the
//! connection stops reading. It must not refuse a batch instead, because the producer's next batch could then be stored
//! before the refused one.
//!
//! A proposed batch is still committed after its connection has closed: with `acks=0`, a client may close the
//! connection right after its last write.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{join, ready};
use quipu_kafka::{ApiKey, RequestHeader, decode_request};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::transport::Incoming;
use tokio::io::WriteHalf;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::call::Call;
use super::dispatch::{MAX_ELEMENTS, Response, dispatch};
use super::failure::Close;
use super::frames::{self, FrameReader};
use super::sasl::Login;
use super::unconfirmed::Unconfirmed;
use super::{fetch, metadata, produce, shares};
use crate::security::{Accepted, KafkaListener, Traffic};
use crate::services::arrival::Arrival;
use crate::services::read_buffers::SendQueue;
use crate::services::windows::{ALWAYS_ACCEPTED_BYTES, LARGE_BYTES, Window, Windows};
use crate::services::{MAX_BATCH_BYTES, Sender, Services, Shared};

/// Size limit of a request before the login, in bytes.
const ANONYMOUS_BYTES: usize = 16 << 10;

/// Memory for the outcome of one topic or partition of a Produce request, in bytes.
const OUTCOME_BYTES: usize = 1 << 10;

/// Number of bytes of a large request after which its [`Arrival`] advances.
const BODY_STEP_BYTES: usize = 256 << 10;

/// Interval at which a throttled connection checks its quota again.
const QUOTA_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time after which a connection is closed if its client sends nothing after `AddOffsetsToTxn`.
///
/// This works around issue 5511 of librdkafka. If a group's coordinator has disappeared from the metadata, librdkafka
/// waits for it for ever. The wait ends only if a connection changes its state more than a second later.
const IDLE_AFTER_OFFSETS: Duration = Duration::from_secs(2);

/// A request whose response is not written yet.
struct Pending {
    /// Memory that the request occupies in the window, in bytes.
    bytes: usize,
    response: BoxFuture<'static, Result<Response, Close>>,
}

impl Pending {
    /// Returns a request whose response is complete already.
    fn answered(bytes: usize, response: Response) -> Self {
        Self { bytes, response: ready(Ok(response)).boxed() }
    }
}

/// State that the reading and the writing side share.
struct Link {
    services: Services,
    /// Number and size of the requests whose responses are not written yet.
    window: watch::Sender<Window>,
    /// Accounts for the memory of fetched records until they are written.
    send_queue: Arc<SendQueue>,
    /// Cancelled when no further request is to be read.
    ended: CancellationToken,
}

/// The reading side of a connection: it decodes the requests, and runs their handlers.
struct Requests<'a> {
    link: &'a Link,
    from: SocketAddr,
    listener: Arc<KafkaListener>,
    /// Number of the connection, for [`Call::connection`].
    number: u64,
    frames: FrameReader,
    login: Login,
    fetches: fetch::Session,
    share_sessions: &'a mut shares::Sessions,
    /// True once a ConsumerGroupHeartbeat has succeeded.
    has_answered_heartbeat: bool,
    unconfirmed: Arc<Unconfirmed>,
    /// Kind of the previous request, which decides whether [`IDLE_AFTER_OFFSETS`] applies.
    last_key: Option<ApiKey>,
}

/// Serves a connection until it ends, its batches are committed, and the records of its share sessions are released.
pub(super) async fn serve(
    services: Services,
    listener: Arc<KafkaListener>,
    incoming: Incoming,
    number: u64,
) -> Result<(), Close> {
    let shared = Arc::clone(&services.0);
    let from = incoming.peer_address();
    let accepted = Accepted::of_kafka(shared.security.as_ref(), incoming, Arc::clone(&listener));
    let login = Login::new(shared.security.clone().zip(accepted.client()));
    let link = Link {
        services,
        window: watch::Sender::new(Window::open(&shared.windows)),
        send_queue: shared.read_buffers.send_queue(accepted.close_handle()),
        ended: shared.shutdown.child_token(),
    };
    let (reading, writing) = tokio::io::split(accepted);
    let mut share_sessions = shares::Sessions::default();
    let requests = Requests {
        link: &link,
        number,
        from,
        listener,
        frames: FrameReader::new(reading),
        login,
        fetches: fetch::Session::default(),
        share_sessions: &mut share_sessions,
        has_answered_heartbeat: false,
        unconfirmed: Arc::default(),
        last_key: None,
    };
    // The channel needs no bound of its own: it holds only the requests in the window.
    let (responses, pending) = mpsc::unbounded_channel();
    let (read, written) = join(requests.read(responses), link.write(writing, pending)).await;
    Box::pin(share_sessions.end_all()).await;
    read.and(written)
}

impl Link {
    fn shared(&self) -> &Shared {
        &self.services.0
    }

    /// Runs `step`, which waits for the client. Returns `None` if it takes longer than `limit`, or than the configured
    /// idle timeout if `limit` is `None`.
    async fn with_idle_timeout<T>(&self, limit: Option<Duration>, step: impl Future<Output = T>) -> Option<T> {
        let limit = limit.unwrap_or(Duration::from_millis(self.shared().settings.kafka_idle_timeout_ms));
        self.shared().environment.clock.timeout(limit, step).await.ok()
    }

    async fn wait_for_window(&self, is_ready: impl FnMut(&Window) -> bool) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.window.subscribe().wait_for(is_ready).await;
    }

    /// Waits until the window has room for another request.
    async fn wait_for_room(&self) {
        let settings = &self.shared().settings;
        self.wait_for_window(|window| window.has_room(settings)).await;
    }

    /// Makes the window count for the user who has sent a request.
    fn assign_window(&self, sender: &Sender) {
        if !sender.caller.is_unchecked() && !self.window.borrow().has_user() {
            self.window.send_modify(|window| window.assign(sender.caller.user()));
        }
    }

    /// Writes the responses in the order of their requests. Returns the first reason to close the connection.
    ///
    /// After a failure it writes nothing more, but still awaits each response: proposed batches outlive the connection.
    async fn write(
        &self,
        connection: WriteHalf<Accepted>,
        mut pending: mpsc::UnboundedReceiver<Pending>,
    ) -> Result<(), Close> {
        let mut connection = Some(connection);
        let mut outcome = Ok(());
        while let Some(Pending { bytes, response }) = pending.recv().await {
            let is_written = match (response.await, &mut connection) {
                (Ok(response), Some(connection)) => self.write_response(connection, &response.pieces).await,
                (Ok(_), None) => false,
                (Err(close), _) => {
                    if outcome.is_ok() {
                        outcome = Err(close);
                    }
                    false
                }
            };
            if !is_written {
                connection = None;
                self.ended.cancel();
            }
            self.window.send_modify(|window| window.remove(bytes));
        }
        outcome
    }

    /// Writes one response. Returns false if the connection has failed, or the client does not read the response in
    /// time.
    async fn write_response(&self, connection: &mut WriteHalf<Accepted>, pieces: &[Bytes]) -> bool {
        // A Produce request with `acks=0` has no response.
        if pieces.is_empty() {
            return true;
        }
        let written = frames::write(connection, pieces, || self.send_queue.on_progress());
        matches!(self.with_idle_timeout(None, written).await, Some(Ok(())))
    }
}

impl Requests<'_> {
    /// Reads and handles requests until the connection ends. Passes their responses to the writing side.
    async fn read(mut self, responses: mpsc::UnboundedSender<Pending>) -> Result<(), Close> {
        loop {
            self.login.check_not_failed()?;
            self.link.wait_for_room().await;
            let Some((frame, reservation)) = self.next_frame().await? else { return Ok(()) };
            let Some(pending) = self.handle(frame).await? else { return Ok(()) };
            self.link.window.send_modify(|window| window.add(pending.bytes));
            drop(reservation);
            // The send cannot fail, because the writing side ends after the reading side.
            let _ = responses.send(pending);
        }
    }

    /// Returns the next request; `None` if the connection has ended, or was idle for too long.
    ///
    /// A large request is read only once the node has memory for it. The returned window reserves that memory.
    async fn next_frame(&mut self) -> Result<Option<(Bytes, Option<Window>)>, Close> {
        let link = self.link;
        let login = &self.login;
        let next = self.frames.peek(|key| size_limit(login, key, &link.shared().windows));
        let idle_limit = (self.last_key == Some(ApiKey::AddOffsetsToTxn)).then_some(IDLE_AFTER_OFFSETS);
        let peeked = link.ended.run_until_cancelled(link.with_idle_timeout(idle_limit, next)).await;
        let Some((code, length)) = peeked.flatten().transpose()?.flatten() else { return Ok(None) };

        let mut reservation = None;
        if length > LARGE_BYTES {
            let Some(key) = ApiKey::from_code(code) else {
                return Err(Close(format!("a client has sent the unsupported request {code}")));
            };
            let has_user = link.window.borrow().has_user();
            if !has_user {
                // A client with a certificate may begin with this request.
                link.assign_window(&login.sender(key).await?);
            }
            let received = link.ended.run_until_cancelled(Box::pin(self.receive_large(length))).await;
            let Some(window) = received.flatten() else { return Ok(None) };
            // These two wait for the requests of other members, which need memory too.
            let waits_for_others = matches!(key, ApiKey::JoinGroup | ApiKey::SyncGroup);
            reservation = (!waits_for_others).then_some(window);
        }
        let taken = link.ended.run_until_cancelled(link.with_idle_timeout(None, self.frames.take(length))).await;
        Ok(taken.flatten().flatten().map(|frame| (frame, reservation)))
    }

    /// Reserves memory for a frame of `length` bytes, and waits for its bytes. Returns `None` if the connection ends, or
    /// is too slow.
    async fn receive_large(&mut self, length: usize) -> Option<Window> {
        let reserving = self.link.window.borrow().reserve(length);
        let reservation = reserving.await;
        let clock = &self.link.shared().environment.clock;
        let mut arrival = Arrival::begin(&**clock);
        let mut received = 0;
        while received < length {
            received = length.min(received + BODY_STEP_BYTES);
            clock.timeout(arrival.time_left(), self.frames.receive(received, length)).await.ok()??;
            arrival.advance(BODY_STEP_BYTES);
        }
        Some(reservation)
    }

    /// Handles one request. Returns `None` if the connection has ended meanwhile.
    ///
    /// 1. Every request but Produce waits until the earlier ones are answered.
    /// 2. ApiVersions and the steps of SASL are answered, since they need no login.
    /// 3. The sender is identified, and waits for its quota.
    /// 4. The batches of a Produce request are proposed, and answered later. Any other request is answered now.
    async fn handle(&mut self, mut body: Bytes) -> Result<Option<Pending>, Close> {
        let bytes = body.len();
        let answered = |pieces| Some(Pending::answered(bytes, Response::without_records(pieces)));
        if self.login.expects_raw_token() {
            let pieces = Box::pin(self.login.answer_raw_token(self.link.shared(), &body)).await?;
            return Ok(answered(pieces));
        }

        let header = RequestHeader::decode(&mut body)?;
        let Some(key) = ApiKey::from_code(header.key) else {
            return Err(Close(format!(
                "client {:.100} has sent the unsupported request {}",
                header.client_id, header.key
            )));
        };
        self.last_key = Some(key);
        tracing::trace!(from = %self.from, ?key, header.version, header.client_id, "Kafka request");
        if key != ApiKey::Produce {
            self.link.wait_for_window(Window::is_empty).await;
        }

        if key == ApiKey::ApiVersions {
            return Ok(answered(metadata::api_versions(&header)));
        }
        if matches!(key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) {
            let pieces = Box::pin(self.login.answer(self.link.shared(), &header, body)).await?;
            return Ok(answered(pieces));
        }

        let sender = self.login.sender(key).await?;
        self.link.assign_window(&sender);
        let listener = Arc::clone(&self.listener);
        let call = Call::new(self.link.services.clone(), sender, header, self.from, listener, self.number).await?;
        if self.wait_for_quota(&call, key, body.len()).await.is_break() {
            return Ok(None);
        }

        if key == ApiKey::Produce {
            let pending = self.propose(call, body, bytes).await?;
            return Ok(Some(pending));
        }
        let response = self.answer(&call, key, body).await?;
        Ok(response.map(|response| Pending::answered(bytes, response)))
    }

    /// Proposes the batches of a Produce request, whose frame has `frame_bytes`.
    async fn propose(&mut self, call: Call, body: Bytes, frame_bytes: usize) -> Result<Pending, Close> {
        let request: quipu_kafka::produce::Request = decode_request(&call.header, body, MAX_ELEMENTS)?;
        let outcomes: usize = request.topic_data.iter().map(|topic| 1 + topic.partition_data.len()).sum();
        let bytes = (frame_bytes + outcomes * OUTCOME_BYTES).min(MAX_BATCH_BYTES);
        let pieces = produce::produce(call, request, &self.unconfirmed).await;
        let response = async move { pieces.await.map(Response::without_records) };
        Ok(Pending { bytes, response: response.boxed() })
    }

    /// Runs the handler of a request, and charges the response to the read quota.
    ///
    /// Fetch, ShareFetch, JoinGroup and SyncGroup may wait for a long time. They are cancelled if the connection ends, and
    /// the result is then `None`.
    async fn answer(&mut self, call: &Call, key: ApiKey, body: Bytes) -> Result<Option<Response>, Close> {
        let may_wait = matches!(key, ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::JoinGroup | ApiKey::SyncGroup);
        let Self { fetches, share_sessions, has_answered_heartbeat, .. } = self;
        let answer = dispatch(key, call, body, fetches, share_sessions, has_answered_heartbeat, &self.link.send_queue);
        let response = tokio::select! {
            biased;
            response = answer => response?,
            _ = self.link.ended.run_until_cancelled(self.frames.closed()), if may_wait => return Ok(None),
        };
        let bytes = response.pieces.iter().map(|piece| piece.len() as u64).sum();
        call.directory.charge(Traffic::Read, bytes);
        Ok(Some(response))
    }

    /// Delays a request until the user's earlier traffic is within its quota. A request that writes is charged its
    /// `bytes` here, while a read is charged later, for its response. Returns `Break` if the connection ends during a
    /// long pause.
    async fn wait_for_quota(&mut self, call: &Call, key: ApiKey, bytes: usize) -> ControlFlow<()> {
        let (traffic, bytes) = match key {
            ApiKey::Produce | ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit | ApiKey::ShareAcknowledge => {
                (Traffic::Append, bytes as u64)
            }
            ApiKey::Fetch
            | ApiKey::DescribeGroups
            | ApiKey::DescribeLogDirs
            | ApiKey::ListGroups
            | ApiKey::ConsumerGroupDescribe
            | ApiKey::ShareFetch
            | ApiKey::ShareGroupDescribe
            | ApiKey::DescribeShareGroupOffsets
            | ApiKey::DescribeProducers
            | ApiKey::DescribeTransactions
            | ApiKey::ListTransactions => (Traffic::Read, 0),
            _ => return ControlFlow::Continue(()),
        };
        // A long pause is taken in steps, because the quota may change meanwhile. Charging 0 bytes only asks for the
        // remaining pause.
        let mut pause = call.directory.charge(traffic, 0);
        while pause > QUOTA_CHECK_INTERVAL {
            tokio::select! {
                biased;
                () = call.clock().sleep(QUOTA_CHECK_INTERVAL) => {}
                _ = self.link.ended.run_until_cancelled(self.frames.closed()) => return ControlFlow::Break(()),
            }
            pause = call.directory.charge(traffic, 0);
        }
        call.directory.charge(traffic, bytes);
        if !pause.is_zero() {
            call.clock().sleep(pause).await;
        }
        ControlFlow::Continue(())
    }
}

/// Returns the size limit of a request with the API key `key`, in bytes.
fn size_limit(login: &Login, key: i16, windows: &Windows) -> usize {
    if !login.is_complete() {
        ANONYMOUS_BYTES
    } else if key == ApiKey::Produce.code() {
        windows.max_request_bytes()
    } else {
        ALWAYS_ACCEPTED_BYTES
    }
}
