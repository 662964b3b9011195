//! Implements openraft's network on top of the links: the connections of one replica to the
//! others of its group.
//!
//! Heartbeats and votes use the control stream. Appends and snapshots use the data stream, with
//! several appends in flight, in order.

mod appends;
mod ballots;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use prost::Message;
use quipu_formats::peer::{self, Reply, Request, reply, request};
use quipu_protocol::{LogId, NodeId, ReplicaId};

use self::appends::Appends;
use super::link::CallError;
use super::matched::{AppendReply, Matched};
use crate::log_store::CopyRead;
use crate::peers::Peers;
use crate::peers::bounds::{FIRST_BACKOFF, MAX_BACKOFF};
use crate::peers::copy_pace::CopyCredit;
use crate::peers::framing::StreamKind;
use crate::peers::framing::buffers::Buffers;
use crate::peers::framing::convert::{self, RaftSnapshot};
use crate::peers::framing::pieces::Flow;
use crate::types::{AppendAnswer, Member, TypeConfig, Volume, Vote};

type RpcError = RPCError<TypeConfig>;

/// Connects one local replica to the others of its group.
#[derive(Clone)]
pub struct GroupNetwork {
    peers: Arc<Peers>,
    group: LogId,
    from: ReplicaId,
    /// Newest replica of each node, as far as it is known.
    newest: Vec<(NodeId, ReplicaId)>,
}

impl GroupNetwork {
    /// Creates the network of the local replica `from` of `group`.
    pub fn new(peers: Arc<Peers>, group: LogId, from: ReplicaId) -> Self {
        Self { peers, group, from, newest: Vec::new() }
    }

    /// Sends nothing to the older replicas of these nodes, which never answer again.
    pub fn set_newest(&mut self, replicas: impl Iterator<Item = (NodeId, ReplicaId)>) {
        self.newest = replicas.collect();
    }

    /// Sends a request to sleep or to wake up at once, and returns a future of the answer: true if
    /// the replica agrees, and `None` if it does not answer.
    pub fn ask(
        &self,
        to: ReplicaId,
        node: NodeId,
        request: request::Kind,
    ) -> impl Future<Output = Option<bool>> + Send + use<> {
        let link = self.to(to.get(), &Member { node }, StreamKind::Control);
        // This flow keeps the request in order with heartbeats.
        link.send(StreamKind::Control, FlowKind::Append, request).map(|reply| match reply {
            Ok(reply::Kind::Agrees(agrees)) => Some(agrees),
            Ok(_) | Err(_) => None,
        })
    }

    fn to(&self, target: u64, member: &Member, stream_kind: StreamKind) -> ReplicaLink {
        ReplicaLink {
            peers: Arc::clone(&self.peers),
            group: self.group,
            from: self.from,
            to: ReplicaId::new(target),
            node: member.node,
            is_replaced: self.newest.iter().any(|(node, newest)| *node == member.node && newest.get() > target),
            stream_kind,
            matched: Mutex::default(),
            echo: Arc::default(),
            is_peer_busy: Arc::default(),
            is_unread: Arc::default(),
            credit: Mutex::default(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = ReplicaLink;

    async fn new_client(&mut self, target: u64, node: &Member) -> ReplicaLink {
        self.to(target, node, StreamKind::Data)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> ReplicaLink {
        self.to(target, node, StreamKind::Control)
    }
}

/// Connection from one replica to another.
pub struct ReplicaLink {
    peers: Arc<Peers>,
    group: LogId,
    from: ReplicaId,
    to: ReplicaId,
    node: NodeId,
    /// True if the node has a newer replica of the group than `to`. Every request then fails without being sent.
    is_replaced: bool,
    /// Stream on which the appends travel: the control stream for heartbeats, and the data stream for entries.
    stream_kind: StreamKind,
    matched: Mutex<Matched>,
    /// Stamp of the last answer to a heartbeat; 0 before the first one.
    echo: Arc<AtomicU64>,
    /// True if the last answer has reported that the follower's node is busy with appends of clients.
    is_peer_busy: Arc<AtomicBool>,
    /// True if the last answer has reported that nobody reads the follower.
    is_unread: Arc<AtomicBool>,
    /// Growth of the log during the copy for a learner.
    credit: Mutex<CopyCredit>,
}

/// Requests whose order is kept on a stream.
#[derive(Clone, Copy)]
enum FlowKind {
    Append = 0,
    Snapshot = 1,
    Ballot = 2,
}

impl ReplicaLink {
    /// Queues a request at once, and returns a future of its reply.
    fn send(
        &self,
        stream_kind: StreamKind,
        flow: FlowKind,
        kind: request::Kind,
    ) -> impl Future<Output = Result<reply::Kind, CallError>> + Send + use<> {
        let request = Request {
            group: self.group.get(),
            from: self.from.get(),
            to: self.to.get(),
            catalog_version: self.peers.registry().settled(),
            kind: Some(kind),
        };
        // Replica ids are unique in the cluster, so the id and the kind identify the flow.
        let flow = Flow(self.to.get() << 2 | flow as u64);
        let reply = if self.is_replaced {
            None
        } else {
            let link = self.peers.link(self.node, stream_kind);
            Some(link.call(flow, Buffers::encode(request), stream_kind))
        };
        let node = self.node;
        async move {
            let reply = reply.ok_or_else(|| CallError::Unreachable("the replica was replaced".to_owned()))?;
            let unreadable = |why: String| CallError::Unreachable(format!("node {node}'s reply: {why}"));
            let reply = Reply::decode(reply.await?).map_err(|error| unreadable(error.to_string()))?;
            match reply.kind {
                Some(reply::Kind::Refusal(refusal)) => Err(CallError::Refused(refusal.message)),
                Some(kind) => Ok(kind),
                None => Err(unreadable("it is empty".to_owned())),
            }
        }
    }

    fn append(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        pipeline: u64,
    ) -> impl Future<Output = Result<AppendReply, RpcError>> + Send + use<> {
        let heartbeat = self.heartbeat();
        let append = peer::Append { heartbeat, retained: self.retained(), ..convert::send_append(request, pipeline) };
        let reports_space = (self.stream_kind == StreamKind::Control).then(|| (self.peers.space().clone(), self.node));
        let echo = Arc::clone(&self.echo);
        let is_peer_busy = Arc::clone(&self.is_peer_busy);
        let is_unread = Arc::clone(&self.is_unread);
        let reply = self.send(self.stream_kind, FlowKind::Append, request::Kind::Append(append));
        let failed = self.failed(RPCTypes::AppendEntries);
        let term = request.vote.leader_id.term;
        async move {
            match reply.await {
                Ok(reply::Kind::Appended(appended)) => {
                    if appended.stamp != 0 {
                        echo.store(appended.stamp, Ordering::Release);
                    }
                    if let Some((space, node)) = reports_space {
                        space.record(node, appended.low_space.map(convert::receive_low_space));
                    }
                    is_peer_busy.store(appended.is_busy, Ordering::Relaxed);
                    is_unread.store(appended.is_unread, Ordering::Relaxed);
                    let boot = appended.boot;
                    let response = convert::receive_appended(appended).map_err(|error| unreachable(&error))?;
                    if let AppendAnswer::HigherVote(vote) = &response {
                        convert::check_answer(vote, term).map_err(|error| unreachable(&error))?;
                    }
                    Ok(AppendReply { response, boot })
                }
                Ok(_) => Err(unreachable(&WrongReply)),
                Err(error) => Err(failed(error)),
            }
        }
    }

    /// Returns `request` once the [pace of copies](crate::peers::copy_pace) allows it. Unless the copy lags far behind the
    /// log's growth, its next read also yields the disk to commits, and is short while either node is busy.
    async fn paced(&self, request: AppendEntriesRequest<TypeConfig>) -> AppendEntriesRequest<TypeConfig> {
        let current_growth = || self.peers.registry().get(self.group)?.endpoint.growth_for_learner(self.to);
        let is_committed = request.entries.first().is_some_and(|first| Some(first.log_id) <= request.leader_commit);
        if !is_committed {
            return request;
        }
        let Some(growth) = current_growth() else { return request };
        let charged = self.credit.lock().spend(growth, Volume::of(&request.entries));
        let clock = &*self.peers.environment().clock;
        if charged != Volume::default() {
            // The wait ends once the follower is no longer a learner of this leader.
            let is_peer_busy = || current_growth().map(|_| self.is_peer_busy.load(Ordering::Relaxed));
            self.peers.copy_pace().admit(clock, charged, is_peer_busy).await;
            self.peers.copy_pace().record_copy(self.node, clock.monotonic());
        }
        let lags_far = self.credit.lock().lags_far(growth);
        if !lags_far
            && let Some(last) = request.entries.last()
            && let Some(local) = self.peers.registry().get(self.group)
        {
            let is_busy =
                self.is_peer_busy.load(Ordering::Relaxed) || self.peers.copy_pace().is_busy(clock.monotonic());
            let read = if is_busy { CopyRead::Short } else { CopyRead::Full };
            local.endpoint.expect_copy_from(last.log_id.index + 1, read);
        }
        request
    }

    /// Progress of this leader, which a heartbeat reports in addition to openraft's content.
    fn heartbeat(&self) -> Option<peer::Heartbeat> {
        // The echo is read first: the reported state must be at least as new as the echoed stamp.
        let echo = self.echo.load(Ordering::Acquire);
        if self.stream_kind != StreamKind::Control || echo == 0 {
            return None;
        }
        let local = self.peers.registry().get(self.group).filter(|local| local.replica == self.from)?;
        local.endpoint.heartbeat(echo)
    }

    /// Data that the group still needs, for a heartbeat to a node whose disk is nearly full.
    fn retained(&self) -> Option<peer::Retained> {
        if self.stream_kind != StreamKind::Control || self.peers.space().low_space(self.node).is_none() {
            return None;
        }
        self.peers.registry().get(self.group).filter(|local| local.replica == self.from)?.endpoint.retained()
    }

    /// Returns a function that converts a failed call to openraft's error. openraft backs off after every error
    /// except a timeout.
    fn failed(&self, action: RPCTypes) -> impl Fn(CallError) -> RpcError + Send + use<> {
        let id = self.from.get();
        let target = self.to.get();
        move |error| match error {
            CallError::Timeout(timeout) => RPCError::Timeout(Timeout { action, id, target, timeout }),
            error => unreachable(&error),
        }
    }
}

fn unreachable<E: std::error::Error + 'static>(error: &E) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

/// The peer's reply does not fit the request.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the reply does not fit the request")]
struct WrongReply;

impl RaftNetworkV2<TypeConfig> for ReplicaLink {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let answer = self.append(&rpc, 0).await?.response;
        answer.into_result(rpc.prev_log_id, rpc.last_log_id()).map_err(|error| unreachable(&error))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + openraft::OptionalSend + Unpin + 'static,
    {
        match self.stream_kind {
            StreamKind::Control => stream_append_sequential(self, input, option),
            StreamKind::Data => {
                let link = &*self;
                let appends = Appends::new(link, input.then(|request| link.paced(request)).boxed());
                let answers: BoxStream<'s, _> = Box::pin(stream::unfold(Some(Box::new(appends)), Appends::next));
                Box::pin(async move { Ok(answers) })
            }
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.ballot(&rpc, request::Kind::Vote).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.ballot(&rpc, request::Kind::PreVote).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + openraft::OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sent = convert::send_snapshot(&vote, &snapshot);
        let reply = std::pin::pin!(self.send(StreamKind::Data, FlowKind::Snapshot, request::Kind::Snapshot(sent)));
        let cancel = std::pin::pin!(cancel);
        match futures_util::future::select(cancel, reply).await {
            futures_util::future::Either::Left((closed, _)) => Err(StreamingError::Closed(closed)),
            futures_util::future::Either::Right((reply, _)) => match reply {
                Ok(reply::Kind::Snapshot(reply)) => {
                    let response = convert::receive_snapshot_reply(reply).map_err(|error| unreachable(&error))?;
                    convert::check_answer(&response.vote, vote.leader_id.term).map_err(|error| unreachable(&error))?;
                    Ok(response)
                }
                Ok(_) => Err(unreachable(&WrongReply).into()),
                Err(error) => Err(self.failed(RPCTypes::InstallSnapshot)(error).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let kind = request::Kind::TransferLeader(convert::send_transfer(&req));
        match self.send(StreamKind::Control, FlowKind::Ballot, kind).await {
            Ok(reply::Kind::TransferLeader(peer::TransferLeaderReply { refused })) if refused.is_empty() => Ok(Ok(())),
            Ok(reply::Kind::TransferLeader(peer::TransferLeaderReply { refused })) => {
                tracing::info!(
                    group = self.group.get(),
                    to = self.to.get(),
                    refused,
                    "the replica did not accept leadership"
                );
                // openraft only logs this reason, so it need not be exact.
                Ok(Err(TransferLeaderError::LogNotFlushed { expected: req.last_log_id().copied(), actual: None }))
            }
            Ok(_) => Err(unreachable(&WrongReply)),
            Err(error) => Err(self.failed(RPCTypes::TransferLeader)(error)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let random = Arc::clone(&self.peers.environment().random);
        let mut longest = if self.is_replaced { MAX_BACKOFF } else { FIRST_BACKOFF };
        Some(Backoff::new(std::iter::from_fn(move || {
            let wait = random.jittered(longest);
            longest = MAX_BACKOFF.min(longest * 2);
            Some(wait)
        })))
    }
}
