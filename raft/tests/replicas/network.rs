//! Network between replicas, with connections that can be cut. Appends are sent without waiting
//! for the answers to earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use quipu_raft::{Member, Raft, TypeConfig};
use tokio::sync::watch;

/// Connects the replicas.
#[derive(Clone, Default)]
pub(crate) struct Switch {
    inner: Arc<Mutex<Inner>>,
    paused: Arc<watch::Sender<Paused>>,
}

#[derive(Default)]
struct Inner {
    connected: BTreeMap<u64, Raft>,
    cut: BTreeSet<u64>,
    /// Number of appends that were sent to replicas, including heartbeats.
    appends: u64,
}

impl Switch {
    pub(crate) fn connect(&self, replica: u64, raft: Raft) {
        self.inner.lock().connected.insert(replica, raft);
    }

    pub(crate) fn disconnect(&self, replica: u64) {
        self.inner.lock().connected.remove(&replica);
    }

    /// Cuts all connections of `replica`, until it is mended.
    pub(crate) fn cut(&self, replica: u64) {
        self.inner.lock().cut.insert(replica);
    }

    pub(crate) fn mend(&self, replica: u64) {
        self.inner.lock().cut.remove(&replica);
    }

    /// Number of appends that were sent to all replicas so far, including heartbeats.
    pub(crate) fn appends(&self) -> u64 {
        self.inner.lock().appends
    }

    /// Network of the replica `from`.
    pub(crate) fn port(&self, from: u64) -> Port {
        Port { switch: self.clone(), from }
    }

    fn reach(&self, from: u64, to: u64) -> Result<Raft, Unreachable<TypeConfig>> {
        let inner = self.inner.lock();
        let paused = self.paused.borrow();
        let cut_off = |replica: u64| paused.cut_off && paused.replica == Some(replica);
        let severed = inner.cut.contains(&from) || inner.cut.contains(&to) || cut_off(from) || cut_off(to);
        let target = inner.connected.get(&to).filter(|_| !severed).cloned();
        target.ok_or_else(|| Unreachable::new(&io::Error::from(io::ErrorKind::NotConnected)))
    }
}

/// The replica that is paused, if any is.
#[derive(Default)]
struct Paused {
    replica: Option<u64>,
    /// True once its connections are cut.
    cut_off: bool,
    /// Replicas whose answers it has read since. They had arrived in time.
    read_from: BTreeSet<u64>,
    /// Number of messages that it has sent to each other replica since, in vain.
    sent: BTreeMap<u64, u64>,
}

impl Switch {
    /// Pauses `replica`: it reads no answers from now on. Those that arrive wait.
    pub(crate) fn pause(&self, replica: u64) {
        self.paused.send_replace(Paused { replica: Some(replica), ..Paused::default() });
    }

    /// Cuts all connections of the paused replica.
    pub(crate) fn cut_off_paused(&self) {
        self.paused.send_modify(|paused| paused.cut_off = true);
    }

    /// Resumes the paused replica, which reads the answer of the replica `from`.
    pub(crate) fn read_from(&self, from: u64) {
        self.paused.send_if_modified(|paused| paused.read_from.insert(from));
    }

    /// Number of messages that it has sent to the replica `to` since it was cut off.
    pub(crate) fn sent(&self, to: u64) -> u64 {
        self.paused.borrow().sent.get(&to).copied().unwrap_or_default()
    }

    /// Waits until it has sent more than `before` messages to the replica `to`.
    pub(crate) async fn sends(&self, to: u64, before: u64) {
        let mut paused = self.paused.subscribe();
        let sent = paused.wait_for(|paused| paused.sent.get(&to).is_some_and(|sent| *sent > before));
        sent.await.map(drop).expect("the switch is there");
    }
}

/// Longest wait for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Port {
    switch: Switch,
    from: u64,
}

impl RaftNetworkFactory<TypeConfig> for Port {
    type Network = Cable;

    async fn new_client(&mut self, target: u64, _node: &Member) -> Cable {
        Cable { switch: self.switch.clone(), from: self.from, to: target }
    }
}

#[derive(Clone)]
pub(crate) struct Cable {
    switch: Switch,
    from: u64,
    to: u64,
}

impl Cable {
    fn target(&self) -> Result<Raft, Unreachable<TypeConfig>> {
        self.switch.reach(self.from, self.to)
    }

    /// Calls the target. An answer arrives only if the connection still exists, and only in
    /// time: a node that died does not close its connections.
    async fn call<T, E, F>(&self, call: impl FnOnce(Raft) -> F) -> Result<T, Unreachable<TypeConfig>>
    where
        E: std::error::Error + 'static,
        F: Future<Output = Result<T, E>>,
    {
        if self.is_sent_in_vain() {
            return std::future::pending().await;
        }
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, call(self.target()?)).await;
        if !self.has_arrived().await {
            self.target()?;
        }
        answer.map_err(|late| Unreachable::new(&late))?.map_err(|error| Unreachable::new(&error))
    }
}

impl Cable {
    /// True if the sender is cut off and does not know it. Counts the message.
    fn is_sent_in_vain(&self) -> bool {
        self.switch.paused.send_if_modified(|paused| {
            let in_vain = paused.cut_off && paused.replica == Some(self.from);
            if in_vain {
                *paused.sent.entry(self.to).or_default() += 1;
            }
            in_vain
        })
    }

    /// True if the answer arrived while the sender was paused. In that case, waits until the
    /// sender reads it, even if the sender has been cut off since.
    async fn has_arrived(&self) -> bool {
        let mut paused = self.switch.paused.subscribe();
        if paused.borrow().replica != Some(self.from) {
            return false;
        }
        paused.wait_for(|paused| paused.read_from.contains(&self.to)).await.is_ok()
    }

    async fn append(
        self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.switch.inner.lock().appends += 1;
        Ok(self.call(async move |target| target.append_entries(request).await).await?)
    }
}

/// Largest number of appends in flight to one replica.
const APPENDS: usize = 64;

impl RaftNetworkV2<TypeConfig> for Cable {
    type SnapshotData = Bytes;

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let cable = self.clone();
        let answers = input.map(move |request| cable.clone().append(request)).buffered(APPENDS);
        // Appends after a failure fail with it.
        let answers = answers.scan(true, |going, answer| {
            let goes = std::mem::replace(going, matches!(answer, Ok(Ok(_))));
            std::future::ready(goes.then_some(answer))
        });
        let answers: BoxStream<'s, _> = Box::pin(answers);
        Box::pin(std::future::ready(Ok(answers)))
    }

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(async move |target| target.append_entries(rpc).await).await?)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(async move |target| target.vote(rpc).await).await?)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(async move |target| target.pre_vote(rpc).await).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: openraft::type_config::alias::VoteOf<TypeConfig>,
        snapshot: openraft::type_config::alias::SnapshotOf<TypeConfig, Bytes>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        Ok(self.call(async move |target| target.install_full_snapshot(vote, snapshot).await).await?)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(async move |target| target.handle_transfer_leader(rpc).await).await?)
    }
}
