//! A relay's connection to the node behind it.

use std::sync::Arc;

use quipu_formats::peer::Frame;
use quipu_formats::peer::peers_client::PeersClient;
use quipu_protocol::environment::Environment;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::message_faults::MessageFaults;

/// Number of messages that wait in a relay, in either direction of a stream.
pub(super) const QUEUE: usize = 4;

/// Everything that a relay needs.
#[derive(Clone)]
pub(super) struct RelayService {
    pub(super) node: PeersClient,
    pub(super) environment: Environment,
    pub(super) message_faults: Arc<MessageFaults>,
    /// Cancelled when either side of the connection is gone.
    pub(super) ended: CancellationToken,
}

/// One of the two streams between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerStream {
    Control,
    Data,
}

/// The peer or the node is gone.
pub(super) struct Disconnected;

impl RelayService {
    /// Opens a stream to the node.
    pub(super) async fn open(&self, stream: PeerStream) -> Result<(mpsc::Sender<Frame>, Streaming<Frame>), Status> {
        let (requests, frames) = mpsc::channel(QUEUE);
        let mut node = self.node.clone();
        let frames = ReceiverStream::new(frames);
        let replies = match stream {
            PeerStream::Control => node.control(frames).await?,
            PeerStream::Data => node.data(frames).await?,
        };
        Ok((requests, replies.into_inner()))
    }
}
