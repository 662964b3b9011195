//! Task of a link: opens the stream when there is a call, and pauses after it breaks.

use futures_util::future::{self, Either};
use quipu_formats::peer::peers_client::PeersClient;
use quipu_formats::peer::{Frame, frame};
use quipu_protocol::NodeId;
use quipu_protocol::transport::{self, AddressError, ChannelOptions};
use tonic::Streaming;

use super::stream::{Ended, Stream};
use super::{CallError, LinkTask, StreamKind};
use crate::peers::bounds::{FIRST_BACKOFF, MAX_BACKOFF, OPEN_TIMEOUT};
use crate::peers::framing::bundles;
use crate::peers::framing::readings::ReportedClocks;
use crate::peers::{DiskReports, Peers};

/// Number of consecutive failures after which a warning is logged. A peer that merely restarts is back by then, so
/// the warning points to a lasting problem, such as an address that does not resolve.
const REPORTED_FAILURE: u32 = 6;

/// Reason why a stream was not opened.
#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("this node is shutting down")]
    ShuttingDown,
    #[error("node {0}'s address is not known")]
    UnknownAddress(NodeId),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("{address}: {cause}")]
    Unreachable { address: String, cause: String },
    #[error("{address} did not answer within {OPEN_TIMEOUT:?}")]
    Timeout { address: String },
    #[error("{address} did not introduce itself")]
    NoIntroduction { address: String },
    #[error("{address} is node {found}, not node {expected}")]
    OtherNode { address: String, found: u64, expected: NodeId },
    #[error("{address} refuses: {message}")]
    RefusedByPeer { address: String, message: String },
    /// This node has refused the peer with this message.
    #[error("{0}")]
    NotAdmitted(String),
}

impl LinkTask {
    pub(super) async fn run(mut self) {
        let mut failures: u32 = 0;
        while let Some(first) = self.calls.recv().await {
            let Ended { why, has_answered } = match self.open().await {
                Ok((outbound, inbound, reports)) => {
                    let stream = Stream::new(&mut self, outbound, inbound, reports);
                    stream.serve(first).await
                }
                Err(error) => {
                    let why = error.to_string();
                    let _ = first.reply.send(Err(CallError::Unreachable(why.clone())));
                    Ended { why, has_answered: false }
                }
            };
            failures = if has_answered { 0 } else { failures + 1 };
            tracing::debug!(node = self.node.get(), stream_kind = ?self.stream_kind, %why, failures, "link to peer down");
            if failures == REPORTED_FAILURE && self.stream_kind == StreamKind::Control {
                tracing::warn!(peer = self.node.get(), reason = %why, "peer cannot be reached");
            }
            if self.peers.strong_count() == 0 || !self.pause(failures, &why).await {
                return;
            }
        }
    }

    /// Opens the stream and exchanges introductions.
    async fn open(&self) -> Result<(bundles::Sender, Streaming<Frame>, DiskReports), OpenError> {
        let peers = self.peers.upgrade().ok_or(OpenError::ShuttingDown)?;
        let address = peers.address(self.node).ok_or(OpenError::UnknownAddress(self.node))?;
        let channel = transport::channel(&peers.routed_environment(), &address, ChannelOptions::to_node(self.node))?;
        let mut client = PeersClient::new(channel);
        let (outbound, frames) = bundles::channel();
        let introduction = bundles::single(frame::Kind::Introduction(peers.me()));
        outbound.try_send(introduction).expect("a new channel has room");

        let unreachable = |status: tonic::Status| OpenError::Unreachable {
            address: address.clone(),
            cause: transport::cause_of(&status),
        };
        let opening = async {
            let reply = match self.stream_kind {
                StreamKind::Control => client.control(frames).await,
                StreamKind::Data => client.data(frames).await,
            };
            let mut inbound = reply.map_err(unreachable)?.into_inner();
            let first = inbound.message().await.map_err(unreachable)?;
            let reports = self.admit(&peers, address.clone(), first, &outbound)?;
            Ok::<_, OpenError>((inbound, reports))
        };
        let opened = self.clock.timeout(OPEN_TIMEOUT, peers.doubting(&address, opening)).await;
        let Ok(opened) = opened else { return Err(OpenError::Timeout { address }) };
        let (inbound, reports) = opened?;
        Ok((outbound, inbound, reports))
    }

    /// Checks the `first` message from `address`, which has to be the introduction of the link's peer.
    fn admit(
        &self,
        peers: &Peers,
        address: String,
        first: Option<Frame>,
        outbound: &bundles::Sender,
    ) -> Result<DiskReports, OpenError> {
        let from = match first.and_then(|frame| frame.kind) {
            Some(frame::Kind::Introduction(from)) => from,
            Some(frame::Kind::Refusal(refusal)) => {
                peers.refuse_own_disk(self.node, &refusal);
                return Err(OpenError::RefusedByPeer { address, message: refusal.message });
            }
            _ => return Err(OpenError::NoIntroduction { address }),
        };
        if NodeId::new(from.node) != self.node {
            return Err(OpenError::OtherNode { address, found: from.node, expected: self.node });
        }
        match peers.admit(&from) {
            Ok(reports) => Ok(reports),
            Err(refusal) => {
                let message = refusal.message.clone();
                // The peer may have no other way to learn of the refusal.
                let _ = outbound.try_send(bundles::single(frame::Kind::Refusal(refusal)));
                Err(OpenError::NotAdmitted(message))
            }
        }
    }

    pub(super) fn record_clocks(&self, seen: ReportedClocks) {
        if let Some(peers) = self.peers.upgrade() {
            peers.record_clocks(self.node, seen);
        }
    }

    /// Waits before the stream is opened again. Calls fail meanwhile. Returns false if the link
    /// has ended.
    async fn pause(&mut self, failures: u32, why: &str) -> bool {
        let longest = MAX_BACKOFF.min(FIRST_BACKOFF * 2u32.saturating_pow(failures.min(8)));
        let Some(peers) = self.peers.upgrade() else { return false };
        peers.doubt_route(self.node);
        let wait = peers.environment.random.jittered(longest);
        drop(peers);
        let resumed = std::pin::pin!(self.resume.notified());
        let mut wait = future::select(self.clock.sleep(wait), resumed);
        loop {
            let call = std::pin::pin!(self.calls.recv());
            match future::select(&mut wait, call).await {
                Either::Left(_) => return true,
                Either::Right((Some(call), _)) => {
                    let _ = call.reply.send(Err(CallError::Unreachable(why.to_owned())));
                }
                Either::Right((None, _)) => return false,
            }
        }
    }
}
