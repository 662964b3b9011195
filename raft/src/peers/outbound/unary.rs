//! Unary calls to a peer, which have one request and one reply.
//!
//! Most are rare and small, and work before either side has a cluster. Therefore each call
//! contains an introduction, and the calls share a connection apart from the streams.

use std::ops::Range;
use std::time::Duration;

use quipu_formats::peer::peers_client::PeersClient;
use quipu_formats::peer::refusal::Reason;
use quipu_formats::peer::{
    AdministerQueuesReply, AdministerQueuesRequest, CompareReply, CompareRequest, ConfirmDownRequest,
    ConfirmStoreRequest, ElectionState, FetchChunkReply, FetchChunkRequest, FetchRequest, FetchedEntry,
    ForwardPageRequest, HandOverRequest, HelloRequest, HttpRequest, HttpResponse, Introduction, JoinReply, JoinRequest,
    LastEntry, LocateRequest, LocatedReplica, NodeReport, ProposeReply, ProposeRequest, Refusal, SecureChunksRequest,
    StatusRequest, StoreClaim, StoreDeadLettersReply, StoreDeadLettersRequest, TransactReply, TransactRequest,
    fetch_reply, propose_reply, secure_chunks_request, status_reply,
};
use quipu_protocol::transport::{self, ChannelOptions};
use quipu_protocol::{ClusterId, Digest, Index, LogId, NodeId, Term, v1};
use quipu_storage::journal::{Entry, EntryId, ReplicaKey};

use crate::peers::bounds::MAX_MESSAGE_BYTES;
use crate::peers::{Peers, StreamKind};

/// A unary call to a peer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnaryError {
    /// The peer could not be reached or could not answer. It may have acted on the call.
    #[error("{0}")]
    Unreachable(String),
    /// The peer did not answer in time. It may have acted on the call.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// The peer refused the call.
    #[error("{0}")]
    Refused(String),
}

impl Peers {
    /// Returns the introduction of the node at `address`, which with TLS has to be `node`, if one is given.
    pub async fn hello(
        &self,
        node: impl Into<Option<NodeId>>,
        address: &str,
        deadline: Duration,
    ) -> Result<Introduction, UnaryError> {
        let mut client = self.client(node, address)?;
        let request = HelloRequest { from: Some(self.me()) };
        let reply = self.within(address, deadline, client.hello(request)).await?;
        let from = reply.from;
        let from = from.ok_or_else(|| UnaryError::Unreachable(format!("{address} did not introduce itself")))?;
        if let Some(refusal) = reply.refusal
            && self.cluster() == Some(ClusterId::new(from.cluster_id))
        {
            self.refuse_own_disk(NodeId::new(from.node), &refusal);
        }
        if self.cluster().is_some_and(|own| own.get() != from.cluster_id) {
            self.discard_channel(address);
        }
        Ok(from)
    }

    /// Asks `node` at `address` to add this node to its cluster.
    pub async fn join(&self, node: NodeId, address: &str, deadline: Duration) -> Result<JoinReply, UnaryError> {
        let mut client = self.client(node, address)?;
        self.within(address, deadline, client.join(JoinRequest { from: Some(self.me()) })).await
    }

    /// Sends a command to `node`, which is expected to lead the catalog.
    pub async fn propose(
        &self,
        node: NodeId,
        command: bytes::Bytes,
        deadline: Duration,
    ) -> Result<ProposeReply, UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let request = ProposeRequest { from: Some(self.me()), to: node.get(), command };
        let reply = self.within(&address, deadline, client.propose(request)).await?;
        if let Some(propose_reply::Outcome::Refusal(refusal)) = &reply.outcome {
            self.discard_if_misdirected(&address, refusal);
        }
        Ok(reply)
    }

    /// Report of `node` on itself and on its replicas of `groups`.
    pub async fn report(
        &self,
        node: NodeId,
        request: StatusRequest,
        deadline: Duration,
    ) -> Result<NodeReport, UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let request = StatusRequest { from: Some(self.me()), to: node.get(), ..request };
        match self.within(&address, deadline, client.status(request)).await?.outcome {
            Some(status_reply::Outcome::Report(report)) => Ok(report),
            Some(status_reply::Outcome::Refusal(refusal)) => Err(self.refused(&address, refusal)),
            None => Err(UnaryError::Unreachable(format!("node {node}'s report is empty"))),
        }
    }

    /// Entries of `group` in `range` that `node` has, from the first on, as many as fit into
    /// one answer.
    pub async fn fetch(
        &self,
        node: NodeId,
        group: LogId,
        range: Range<Index>,
        deadline: Duration,
    ) -> Result<Vec<Entry>, UnaryError> {
        let (address, client) = self.client_of(node)?;
        let mut client = client.max_decoding_message_size(MAX_MESSAGE_BYTES);
        let first = range.start.get();
        let end = range.end.get();
        let request = FetchRequest { from: Some(self.me()), to: node.get(), group: group.get(), first, end };
        match self.within(&address, deadline, client.fetch(request)).await?.outcome {
            Some(fetch_reply::Outcome::Fetched(fetched)) => Ok(fetched.entries.into_iter().map(entry_of).collect()),
            Some(fetch_reply::Outcome::Refusal(refusal)) => Err(self.refused(&address, refusal)),
            None => Err(UnaryError::Unreachable(format!("node {node}'s answer is empty"))),
        }
    }

    /// States of the replicas of `groups` on `node`. Empty unless `node` confirms that the
    /// process of `down` has ended.
    pub async fn confirm_down(
        &self,
        node: NodeId,
        down: NodeId,
        groups: Vec<u64>,
        deadline: Duration,
    ) -> Result<Vec<ElectionState>, UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let request = ConfirmDownRequest { from: Some(self.me()), to: node.get(), node: down.get(), groups };
        let reply = self.within(&address, deadline, client.confirm_down(request)).await?;
        self.resume_links(node);
        if let Some(refusal) = reply.refusal {
            return Err(self.refused(&address, refusal));
        }
        Ok(reply.replicas)
    }

    /// Compares the last entries of local replicas with those on `node`.
    pub async fn compare(
        &self,
        node: NodeId,
        replicas: Vec<LastEntry>,
        deadline: Duration,
    ) -> Result<CompareReply, UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let request = CompareRequest { from: Some(self.me()), to: node.get(), replicas };
        let mut reply = self.within(&address, deadline, client.compare(request)).await?;
        self.resume_links(node);
        if let Some(refusal) = reply.refusal.take() {
            return Err(self.refused(&address, refusal));
        }
        Ok(reply)
    }

    /// Leaders of groups, as the replicas on `node` know them.
    pub async fn locate(
        &self,
        node: NodeId,
        request: LocateRequest,
        deadline: Duration,
    ) -> Result<Vec<LocatedReplica>, UnaryError> {
        let (address, client) = self.client_of(node)?;
        let mut client = client.max_decoding_message_size(MAX_MESSAGE_BYTES);
        let request = LocateRequest { from: Some(self.me()), to: node.get(), ..request };
        let reply = self.within(&address, deadline, client.locate(request)).await?;
        if let Some(refusal) = reply.refusal {
            return Err(self.refused(&address, refusal));
        }
        Ok(reply.replicas)
    }

    /// Asks `node` to execute one step of a transaction.
    pub async fn transact(
        &self,
        node: NodeId,
        request: TransactRequest,
        deadline: Duration,
    ) -> Result<TransactReply, UnaryError> {
        let (address, client) = self.client_of(node)?;
        let mut client = client.max_decoding_message_size(MAX_MESSAGE_BYTES);
        let request = TransactRequest { from: Some(self.me()), to: node.get(), ..request };
        let mut reply = self.within(&address, deadline, client.transact(request)).await?;
        if let Some(refusal) = reply.refusal.take() {
            return Err(self.refused(&address, refusal));
        }
        Ok(reply)
    }

    /// Asks `node` to append dead letters to a log that it leads.
    pub async fn store_dead_letters(
        &self,
        node: NodeId,
        request: StoreDeadLettersRequest,
        deadline: Duration,
    ) -> Result<StoreDeadLettersReply, UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let request = StoreDeadLettersRequest { from: Some(self.me()), to: node.get(), ..request };
        let mut reply = self.within(&address, deadline, client.store_dead_letters(request)).await?;
        if let Some(refusal) = reply.refusal.take() {
            return Err(self.refused(&address, refusal));
        }
        Ok(reply)
    }

    /// Asks `node` to describe, move or delete queues of logs that it leads.
    pub async fn administer_queues(
        &self,
        node: NodeId,
        request: AdministerQueuesRequest,
        deadline: Duration,
    ) -> Result<AdministerQueuesReply, UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let request = AdministerQueuesRequest { from: Some(self.me()), to: node.get(), ..request };
        let mut reply = self.within(&address, deadline, client.administer_queues(request)).await?;
        if let Some(refusal) = reply.refusal.take() {
            return Err(self.refused(&address, refusal));
        }
        Ok(reply)
    }

    /// Asks `node` to hand the leadership of the log `group` to the node `leader`. Returns true if that one leads now.
    pub async fn hand_over(
        &self,
        node: NodeId,
        group: LogId,
        leader: NodeId,
        deadline: Duration,
    ) -> Result<bool, UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let request =
            HandOverRequest { from: Some(self.me()), to: node.get(), group: group.get(), leader: leader.get() };
        let reply = self.within(&address, deadline, client.hand_over(request)).await?;
        if let Some(refusal) = reply.refusal {
            return Err(self.refused(&address, refusal));
        }
        Ok(reply.leads)
    }

    /// Fetches the chunk `hash` of the log `group`. The data of the reply match that hash, or are empty if `node` has no
    /// intact copy.
    pub async fn fetch_chunk(
        &self,
        node: NodeId,
        group: LogId,
        hash: Digest,
        deadline: Duration,
    ) -> Result<FetchChunkReply, UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let request =
            FetchChunkRequest { from: Some(self.me()), to: node.get(), group: group.get(), hash: hash.to_bytes() };
        let reply = self.within(&address, deadline, client.fetch_chunk(request)).await?;
        match reply.refusal {
            Some(refusal) => Err(self.refused(&address, refusal)),
            None if reply.data.is_empty() || Digest::of(&reply.data) == hash => Ok(reply),
            None => Err(UnaryError::Unreachable(format!("node {node} has sent other data than those of chunk {hash}"))),
        }
    }

    /// Makes the replica `key` on `node` fetch and fsync `chunks`. The inner result is true if the replica has them
    /// all, and an error if its disk is nearly full.
    pub async fn secure_chunks(
        &self,
        node: NodeId,
        key: ReplicaKey,
        chunks: secure_chunks_request::Chunks,
        deadline: Duration,
    ) -> Result<Result<bool, v1::LowSpace>, UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let group = key.group.get();
        let replica = key.replica.get();
        let request =
            SecureChunksRequest { from: Some(self.me()), to: node.get(), group, replica, chunks: Some(chunks) };
        let reply = self.within(&address, deadline, client.secure_chunks(request)).await?;
        if let Some(refusal) = reply.refusal {
            return Err(self.refused(&address, refusal));
        }
        match reply.low_space {
            Some(low_space) => Ok(Err(low_space)),
            None => Ok(Ok(reply.is_complete)),
        }
    }

    /// Succeeds if `node` finds `claim` true.
    pub async fn confirm_store(&self, node: NodeId, claim: StoreClaim, deadline: Duration) -> Result<(), UnaryError> {
        let (address, mut client) = self.client_of(node)?;
        let request = ConfirmStoreRequest { from: Some(self.me()), to: node.get(), claim: Some(claim) };
        let reply = self.within(&address, deadline, client.confirm_store(request)).await?;
        if let Some(refusal) = reply.refusal {
            return Err(self.refused(&address, refusal));
        }
        Ok(())
    }

    /// Returns the answer of the console of `node` to a browser's `request`.
    pub async fn forward_page(
        &self,
        node: NodeId,
        request: HttpRequest,
        deadline: Duration,
    ) -> Result<HttpResponse, UnaryError> {
        let (address, client) = self.client_of(node)?;
        // The answer may be the download of a record.
        let mut client = client.max_decoding_message_size(MAX_MESSAGE_BYTES);
        let request = ForwardPageRequest { from: Some(self.me()), to: node.get(), request: Some(request) };
        let reply = self.within(&address, deadline, client.forward_page(request)).await?;
        if let Some(refusal) = reply.refusal {
            return Err(self.refused(&address, refusal));
        }
        reply.response.ok_or_else(|| UnaryError::Unreachable(format!("node {node}'s answer is empty")))
    }

    /// Ends the pauses of the links to `node`, which has just sent a message. Requests for votes
    /// may follow, and must not fail because `node` was down a moment ago.
    pub fn resume_links(&self, node: NodeId) {
        for stream_kind in [StreamKind::Control, StreamKind::Data] {
            if let Some(link) = self.links.lock().get(&(node, stream_kind)) {
                link.resume();
            }
        }
    }

    /// Waits for the reply to a call. After a timeout the connection is dropped, because it may
    /// be dead without an error. The next call opens a new one.
    async fn within<T>(
        &self,
        address: &str,
        deadline: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, UnaryError> {
        match self.environment.clock.timeout(deadline, self.doubting(address, call)).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(UnaryError::Unreachable(transport::cause_of(&status))),
            Err(_) => {
                self.discard_channel(address);
                Err(UnaryError::Timeout(deadline))
            }
        }
    }

    fn refused(&self, address: &str, refusal: Refusal) -> UnaryError {
        self.discard_if_misdirected(address, &refusal);
        UnaryError::Refused(refusal.message)
    }

    /// Drops a connection that may have reached another node than the intended one. It would keep doing
    /// so after the address has returned to that node.
    fn discard_if_misdirected(&self, address: &str, refusal: &Refusal) {
        if matches!(refusal.reason(), Reason::OtherCluster | Reason::NoCluster | Reason::Malformed) {
            self.discard_channel(address);
        }
    }

    fn discard_channel(&self, address: &str) {
        self.channels.lock().remove(address);
    }

    /// The address of `node`, and a client for it.
    fn client_of(&self, node: NodeId) -> Result<(String, PeersClient), UnaryError> {
        let unknown = || UnaryError::Unreachable(format!("node {node}'s address is not known"));
        let address = self.address(node).ok_or_else(unknown)?;
        self.client(node, &address).map(|client| (address, client))
    }

    /// Client over the connection that is kept for `node` at `address`.
    fn client(&self, node: impl Into<Option<NodeId>>, address: &str) -> Result<PeersClient, UnaryError> {
        let node = node.into();
        let mut channels = self.channels.lock();
        if let Some((_, channel)) = channels.get(address).filter(|(kept_for, _)| *kept_for == node) {
            return Ok(PeersClient::new(channel.clone()));
        }
        let channel = transport::channel(
            &self.routed_environment(),
            address,
            ChannelOptions { node, ..ChannelOptions::default() },
        )
        .map_err(|error| UnaryError::Unreachable(error.to_string()))?;
        // Addresses change over time, so any connection may be dropped.
        if channels.len() >= crate::peers::bounds::MAX_CHANNELS {
            channels.pop_first();
        }
        channels.insert(address.to_owned(), (node, channel.clone()));
        Ok(PeersClient::new(channel))
    }
}

fn entry_of(fetched: FetchedEntry) -> Entry {
    let id = EntryId { term: Term::new(fetched.term), index: Index::new(fetched.index) };
    Entry { id, payload: fetched.payload }
}
