//! Task of a link: opens the stream when there is a call, and pauses after it breaks.

use futures_util::future::{self, Either};
use quipu_formats::peer::peers_client::PeersClient;
use quipu_formats::peer::{Frame, frame};
use quipu_protocol::NodeId;
use quipu_protocol::transport::{self, ChannelOptions};
use tonic::Streaming;

use super::stream::Stream;
use super::{CallError, LinkTask, StreamKind};
use crate::peers::DiskReports;
use crate::peers::bounds::{FIRST_BACKOFF, MAX_BACKOFF, OPEN_TIMEOUT};
use crate::peers::framing::bundles;
use crate::peers::framing::readings::ReportedClocks;

/// Number of consecutive failures after which the operator is informed. A peer that restarts is
/// back by then. One whose address does not resolve is not.
const REPORTED_FAILURE: u32 = 6;

impl LinkTask {
    pub(super) async fn run(mut self) {
        let mut failures: u32 = 0;
        while let Some(first) = self.calls.recv().await {
            let (why, served) = match self.open().await {
                Ok((outbound, inbound, reports)) => {
                    let stream = Stream::new(&mut self, outbound, inbound, reports);
                    stream.serve(first).await
                }
                Err(why) => {
                    let _ = first.reply.send(Err(CallError::Unreachable(why.clone())));
                    (why, false)
                }
            };
            failures = if served { 0 } else { failures + 1 };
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
    async fn open(&self) -> Result<(bundles::Sender, Streaming<Frame>, DiskReports), String> {
        let peers = self.peers.upgrade().ok_or("this node is shutting down")?;
        let address = peers.address(self.node).ok_or_else(|| format!("node {}'s address is not known", self.node))?;
        let channel = transport::channel(&peers.routed_environment(), &address, ChannelOptions::to_node(self.node))
            .map_err(|error| error.to_string())?;
        let mut client = PeersClient::new(channel);
        let (outbound, frames) = bundles::channel();
        let introduction = bundles::single(frame::Kind::Introduction(peers.me()));
        outbound.try_send(introduction).map_err(|error| error.to_string())?;
        let opening = async {
            let reply = match self.stream_kind {
                StreamKind::Control => client.control(frames).await,
                StreamKind::Data => client.data(frames).await,
            };
            let mut inbound =
                reply.map_err(|status| format!("{address}: {}", transport::cause_of(&status)))?.into_inner();
            let first =
                inbound.message().await.map_err(|status| format!("{address}: {}", transport::cause_of(&status)))?;
            match first.and_then(|frame| frame.kind) {
                Some(frame::Kind::Introduction(from)) if NodeId::new(from.node) == self.node => {
                    let reports = peers.admit(&from).map_err(|refusal| {
                        let message = refusal.message.clone();
                        // The peer may have no other way to learn of the refusal.
                        let _ = outbound.try_send(bundles::single(frame::Kind::Refusal(refusal)));
                        message
                    })?;
                    Ok((inbound, reports))
                }
                Some(frame::Kind::Introduction(from)) => {
                    Err(format!("{address} is node {}, not node {}", from.node, self.node))
                }
                Some(frame::Kind::Refusal(refusal)) => {
                    peers.refuse_own_disk(self.node, &refusal);
                    Err(format!("{address} refuses: {}", refusal.message))
                }
                _ => Err(format!("{address} did not introduce itself")),
            }
        };
        let opened: Result<Result<_, String>, _> =
            self.clock.timeout(OPEN_TIMEOUT, peers.doubting(&address, opening)).await;
        let (inbound, reports) = opened.map_err(|_| format!("{address} did not answer within {OPEN_TIMEOUT:?}"))??;
        Ok((outbound, inbound, reports))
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
