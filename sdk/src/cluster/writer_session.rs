//! The client's session at a coordinator. One heartbeat keeps all its leaderships.
//!
//! ```text
//!   every quarter of the timeout, or request_timeout ─▶ the coordinator's leader ─▶ acknowledged: valid for 0.9 timeouts
//!   every eighth, after a failure ─▶ all nodes at once
//! ```
//!
//! A new leader of the coordinator waits for only one session timeout before it expires the session. Heartbeats to
//! different nodes therefore overlap, so that a silent node cannot delay the search for that leader. Heartbeats use
//! connections of their own, so that they do not queue behind records.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, WeakShared};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use quipu_protocol::{WriterSessionId, v1};
use tokio::sync::{oneshot, watch};

use super::error_class::{self, ErrorClass};
use super::{CallError, Channel, Cluster, Target};
use crate::{Lost, RequestError};

/// Largest number of nodes that get a heartbeat at once.
const MAX_NODES: usize = 16;
/// Longest pause between two rounds of a search.
const MAX_SEARCH_PAUSE: Duration = Duration::from_millis(500);
/// Shortest timeout of an attempt during a takeover, in which nodes may be silent.
const MIN_TAKEOVER_ATTEMPT: Duration = Duration::from_secs(1);

/// An open session. It is closed when the last reference is dropped.
pub(crate) struct WriterSession {
    pub(crate) id: WriterSessionId,
    pub(crate) state: watch::Receiver<SessionState>,
    _in_use: oneshot::Sender<()>,
}

/// State of a session, as far as its client knows. Receivers are not woken if a heartbeat merely extends `valid_until`
/// before it has passed.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionState {
    /// Time of the monotonic clock before which the session cannot have expired.
    pub(crate) valid_until: Duration,
    /// Number of reports that one of its writer epochs was fenced.
    pub(crate) fences: u64,
    /// The reason why the session has ended; `None` while it is open.
    pub(crate) end: Option<Lost>,
}

/// The session that a client's leaderships share, while there are any.
#[derive(Default)]
pub(super) struct SharedSession {
    open: Weak<WriterSession>,
    /// The request for a session. It makes progress while any campaign is polled.
    opening: Option<WeakShared<BoxFuture<'static, Opened>>>,
}

type Opened = Result<Arc<WriterSession>, CallError>;

impl Cluster {
    /// Returns the client's session. Opens one if it has none.
    pub(crate) async fn writer_session(self: &Arc<Self>) -> Opened {
        let opening = {
            let mut shared = self.writer_session.lock();
            if let Some(session) = shared.open.upgrade().filter(|session| session.state.borrow().end.is_none()) {
                return Ok(session);
            }
            let cluster = Arc::clone(self);
            let open = async move {
                let opened = cluster.open_session().await;
                let open = opened.as_ref().map(Arc::downgrade).unwrap_or_default();
                *cluster.writer_session.lock() = SharedSession { open, opening: None };
                opened
            };
            let opening =
                shared.opening.as_ref().and_then(WeakShared::upgrade).unwrap_or_else(|| open.boxed().shared());
            shared.opening = opening.downgrade();
            opening
        };
        opening.await
    }

    async fn open_session(self: &Arc<Self>) -> Opened {
        let shard = u32::from(self.environment.random.next().to_le_bytes()[0]);
        let timeout_ms = u64::try_from(self.config.session_timeout.as_millis()).unwrap_or(u64::MAX);
        let request = v1::OpenWriterSessionRequest { shard, timeout_ms };
        let call = |channel| async move { WriterSessionsClient::new(channel).open(request).await };
        // An unused session expires, and has no other effect.
        let answer = self.call_until_answered(self.takeover_attempt(), Target::Shard(shard), call).await?;
        let Some(id) = answer.value.session.map(WriterSessionId::from) else {
            let violation = "a new session has no id".to_owned();
            return Err(CallError::GivenUp(RequestError::Protocol { address: answer.address, violation }));
        };
        let (updates, state) = watch::channel(SessionState::default());
        let (in_use, unused) = oneshot::channel();
        let timeout = Duration::from_millis(timeout_ms);
        let heartbeats = Heartbeats { cluster: Arc::clone(self), id, timeout, updates };
        self.environment.tasks.spawn("writer-session", Box::pin(heartbeats.run(unused))).detach();
        Ok(Arc::new(WriterSession { id, state, _in_use: in_use }))
    }

    /// Timeout of one attempt of a request that a takeover waits for.
    pub(crate) fn takeover_attempt(&self) -> Duration {
        self.config.session_timeout.max(MIN_TAKEOVER_ATTEMPT).min(self.config.request_timeout)
    }
}

/// The task of a session.
struct Heartbeats {
    cluster: Arc<Cluster>,
    id: WriterSessionId,
    timeout: Duration,
    updates: watch::Sender<SessionState>,
}

/// One heartbeat to one node.
struct Attempt {
    address: String,
    sent_at: Duration,
    /// True if a node of another cluster has answered. A new connection may reach the right one.
    is_foreign: bool,
    outcome: Outcome,
}

enum Outcome {
    Answered(v1::WriterSessionState),
    /// The node has not answered, or does not lead. These nodes may lead instead.
    Failed {
        others: Vec<String>,
    },
}

/// Connection to a node, and the time of its unanswered heartbeat.
struct Connection {
    channel: Channel,
    waits_since: Option<Duration>,
}

impl Heartbeats {
    async fn run(self, unused: oneshot::Receiver<()>) {
        let end = tokio::select! {
            biased;
            _ = unused => Lost::Resigned,
            lost = self.send() => lost,
        };
        let has_expired = matches!(end, Lost::SessionExpired);
        self.updates.send_modify(|state| state.end = Some(end));
        if !has_expired {
            let request = v1::CloseWriterSessionRequest { session: Some(self.id.into()) };
            let call = |channel| async move { WriterSessionsClient::new(channel).close(request).await };
            // If this fails, the session expires.
            let _ = self.cluster.call(Target::Shard(self.id.shard), call).await;
        }
    }

    /// Sends heartbeats until the session is lost. Each round has two steps:
    ///
    /// 1. It sends a heartbeat to the known leader. After a round without an acknowledgement, it searches: it sends to
    ///    many nodes at once, first to those that others have named.
    /// 2. It handles answers until the pause ends, including answers to earlier rounds. A failure ends the round at
    ///    once, unless the round is a search or was acknowledged.
    async fn send(&self) -> Lost {
        let cluster = &self.cluster;
        let target = Target::Shard(self.id.shard);
        let mut connections = BTreeMap::new();
        let mut attempts = FuturesUnordered::new();
        let mut suggested_leaders = Vec::new();
        let mut acknowledged_at = cluster.now();
        let mut failed_rounds = 0_u32;
        loop {
            let waited = cluster.now().saturating_sub(acknowledged_at);
            if waited >= cluster.config.retry_timeout.max(2 * self.timeout) {
                return Lost::Unconfirmed { waited };
            }
            let is_search = failed_rounds > 0;
            let nodes = if is_search { MAX_NODES } else { 1 };
            let pause = if is_search { MAX_SEARCH_PAUSE.min(self.timeout / 8) } else { self.timeout / 4 };
            let candidates = cluster.directory.lock().candidates(&target, cluster.environment.random.next());
            for address in suggested_leaders.iter().cloned().chain(candidates).take(nodes) {
                if let Some(channel) = self.next_channel(&mut connections, &address) {
                    attempts.push(self.attempt(address, channel));
                }
            }
            failed_rounds = failed_rounds.saturating_add(1);
            let mut pause = cluster.environment.clock.sleep(pause.min(cluster.config.request_timeout));
            loop {
                let Attempt { address, sent_at, is_foreign, outcome } = tokio::select! {
                    biased;
                    Some(attempt) = attempts.next() => attempt,
                    () = &mut pause => break,
                };
                if is_foreign {
                    connections.remove(&address);
                } else if let Some(connection) = connections.get_mut(&address) {
                    connection.waits_since.take_if(|since| *since <= sent_at);
                }
                match outcome {
                    Outcome::Answered(answer) if !answer.alive => return Lost::SessionExpired,
                    Outcome::Answered(answer) => {
                        self.on_acknowledged(sent_at, answer.fences);
                        acknowledged_at = cluster.now();
                        failed_rounds = 0;
                        suggested_leaders = Vec::new();
                        cluster.directory.lock().set_leader(&target, &address);
                        connections.retain(|other, _| *other == address);
                    }
                    Outcome::Failed { .. } if failed_rounds == 0 => {}
                    Outcome::Failed { others } => {
                        // The client may not know these nodes yet.
                        suggested_leaders.retain(|known| !others.contains(known));
                        suggested_leaders.splice(..0, others);
                        suggested_leaders.truncate(MAX_NODES / 2);
                        if !is_search {
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Returns the connection for a heartbeat to `address`, or `None` while a recent heartbeat to it is unanswered. If
    /// a heartbeat stays unanswered for a fifth of the session timeout, the connection may be dead and is replaced.
    fn next_channel(&self, connections: &mut BTreeMap<String, Connection>, address: &str) -> Option<Channel> {
        let now = self.cluster.now();
        let channel = match connections.get(address) {
            Some(Connection { channel, waits_since: None }) => channel.clone(),
            Some(Connection { waits_since: Some(since), .. }) if now < *since + self.timeout / 5 => return None,
            _ => self.cluster.channels.dedicated(address).ok()?,
        };
        connections.insert(address.to_owned(), Connection { channel: channel.clone(), waits_since: Some(now) });
        Some(channel)
    }

    async fn attempt(&self, address: String, channel: Channel) -> Attempt {
        let mut client = WriterSessionsClient::new(channel);
        let sent_at = self.cluster.now();
        let heartbeat = client.heartbeat(v1::WriterHeartbeatRequest { session: Some(self.id.into()) });
        let mut is_foreign = false;
        // A later answer would be of no use.
        let outcome = match self.cluster.environment.clock.timeout(self.timeout, heartbeat).await {
            Ok(Ok(answer)) => Outcome::Answered(answer.into_inner()),
            Ok(Err(status)) => {
                let failure = error_class::of_status(&address, &status);
                tracing::debug!(session = %self.id, error = %failure.attempt, "a heartbeat has failed");
                is_foreign = matches!(failure.class, ErrorClass::OtherCluster(_));
                match failure.class {
                    ErrorClass::NotLeader { leader, others } => {
                        Outcome::Failed { others: leader.into_iter().chain(others).collect() }
                    }
                    _ => Outcome::Failed { others: Vec::new() },
                }
            }
            Err(_) => Outcome::Failed { others: Vec::new() },
        };
        Attempt { address, sent_at, is_foreign, outcome }
    }

    fn on_acknowledged(&self, sent_at: Duration, fences: u64) {
        // The coordinator's timer began after `sent_at`. Its clock may be up to 10 % faster.
        let valid_until = sent_at + self.timeout - self.timeout / 10;
        self.updates.send_if_modified(|state| {
            let must_wake_receivers = fences > state.fences || state.valid_until <= self.cluster.now();
            state.valid_until = state.valid_until.max(valid_until);
            state.fences = state.fences.max(fences);
            must_wake_receivers
        });
    }
}
