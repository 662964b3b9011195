//! Wraps a network, and reports the answers to appends to an [`AckTracker`].

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;
use quipu_protocol::Term;

use super::{AckTracker, Request};
use crate::group::purges::PendingPurge;
use crate::types::{Member, TypeConfig, Vote};

/// Wraps the network of one replica.
pub(in crate::group) struct AckNetwork<N> {
    network: N,
    acks: Arc<AckTracker>,
    purges: Arc<PendingPurge>,
}

impl<N> AckNetwork<N> {
    pub(in crate::group) fn new(network: N, acks: Arc<AckTracker>, purges: Arc<PendingPurge>) -> Self {
        Self { network, acks, purges }
    }

    fn wrap<T>(&self, replica: u64, client: T) -> AckClient<T> {
        AckClient { client, replica, acks: Arc::clone(&self.acks), purges: Some(Arc::clone(&self.purges)) }
    }
}

impl<N: RaftNetworkFactory<TypeConfig>> RaftNetworkFactory<TypeConfig> for AckNetwork<N> {
    type Network = AckClient<N::Network>;

    async fn new_client(&mut self, target: u64, node: &Member) -> Self::Network {
        let client = self.network.new_client(target, node).await;
        self.wrap(target, client)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Self::Network {
        let client = self.network.new_heartbeat_client(target, node).await;
        // A heartbeat needs no entries, and the leader's lease depends on its answer.
        AckClient { purges: None, ..self.wrap(target, client) }
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Member) -> Self::Network {
        let client = self.network.new_snapshot_client(target, node).await;
        self.wrap(target, client)
    }
}

/// Wraps the connection to one replica.
pub(in crate::group) struct AckClient<T> {
    client: T,
    replica: u64,
    acks: Arc<AckTracker>,
    /// Ends streams that delay a purge; `None` for heartbeats.
    purges: Option<Arc<PendingPurge>>,
}

impl<T: NetStreamAppend<TypeConfig>> NetStreamAppend<TypeConfig> for AckClient<T> {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Answers<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + openraft::OptionalSend + Unpin + 'static,
    {
        // A client for replication sends everything. Only a client for heartbeats may skip a message.
        if self.purges.is_some() {
            return self.send(input, option);
        }
        Box::pin(async move {
            // openraft passes one heartbeat at a time.
            let mut input = input;
            let mut heartbeat = input.next().await;
            if let Some(request) = &heartbeat {
                let term = Term::new(request.vote.leader_id.term);
                if self.acks.is_silent_to(term, self.replica) {
                    heartbeat = None;
                } else if self.acks.take_answer(term, self.replica) {
                    return Ok(stream::iter([Ok(Ok(request.prev_log_id))]).boxed());
                }
            }
            self.send(stream::iter(heartbeat), option).await
        })
    }
}

/// An append that is not answered yet.
#[derive(Clone, Copy)]
struct InFlight {
    term: Term,
    request: Request,
    has_entries: bool,
}

type Answers<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

impl<T: NetStreamAppend<TypeConfig>> AckClient<T> {
    /// Sends appends, and reports each one and its answer to the tracker.
    ///
    /// openraft requires that each request is answered, in order. So an answer belongs to the
    /// oldest request in flight.
    fn send<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Answers<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let under_way = Arc::new(Mutex::new(VecDeque::new()));
        let sent = Arc::clone(&under_way);
        let acks = Arc::clone(&self.acks);
        let input = input.inspect(move |request| {
            let term = Term::new(request.vote.leader_id.term);
            let has_entries = !request.entries.is_empty();
            sent.lock().push_back(InFlight { term, request: acks.on_send(), has_entries });
        });
        let replica = self.replica;
        let acks = Arc::clone(&self.acks);
        let purges = self.purges.clone();
        let answers = self.client.stream_append(input, option);
        Box::pin(async move {
            let answers = answers.await?.inspect(move |answer| {
                let answered = under_way.lock().pop_front();
                let Some(InFlight { term, request, has_entries }) = answered else { return };
                match answer {
                    Ok(Ok(_)) => {
                        acks.on_answer(term, replica, request);
                        if has_entries {
                            acks.on_entries_delivered(replica);
                        }
                    }
                    // A timeout means that the link delivers other data, and is only slow.
                    Err(RPCError::Unreachable(_)) if has_entries => acks.on_entries_lost(term, replica, request),
                    Ok(Err(_)) | Err(_) => {}
                }
            });
            let answers = answers.map(move |answer| match &purges {
                Some(purges) => purges.check(answer),
                None => answer,
            });
            // An answer that reports the same entry as the previous one, as the answer to a commit notice does, is
            // dropped. It would wake openraft for nothing.
            let mut last = None;
            let is_news = move |answer: &Result<AppendResult<TypeConfig>, _>| {
                let Ok(Ok(matched)) = answer else { return ready(true) };
                let before = last.replace(*matched);
                ready(before != Some(*matched))
            };
            Ok(answers.filter(is_news).boxed())
        })
    }
}

impl<T: NetVote<TypeConfig>> NetVote<TypeConfig> for AckClient<T> {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.client.vote(rpc, option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.client.pre_vote(rpc, option).await
    }
}

impl<T: NetSnapshot<TypeConfig>> NetSnapshot<TypeConfig> for AckClient<T> {
    type SnapshotData = T::SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, Self::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + openraft::OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.client.full_snapshot(vote, snapshot, cancel, option).await
    }
}

impl<T: NetTransferLeader<TypeConfig>> NetTransferLeader<TypeConfig> for AckClient<T> {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.client.transfer_leader(req, option).await
    }
}

impl<T: NetBackoff<TypeConfig>> NetBackoff<TypeConfig> for AckClient<T> {
    fn backoff(&self) -> Option<Backoff> {
        self.client.backoff()
    }
}
