//! The reasons for which a stream between two nodes ends, at either of its ends.

use std::time::Duration;

use quipu_protocol::NodeId;

use super::bounds::{MAX_LANES, PIECE_BYTES};
use super::disk_history::{LaterStart, LostCommits};
use super::framing::pieces::IncomingError;

/// Reason why an open stream has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamEnd {
    #[error("{}", .0.message())]
    Broken(Box<tonic::Status>),
    #[error("the peer ended the stream")]
    EndedByPeer,
    /// The peer has sent a refusal with this message.
    #[error("{0}")]
    Refused(String),
    #[error("the peer sent a message that is not a {expected}")]
    UnexpectedMessage { expected: &'static str },
    #[error(transparent)]
    LostCommits(#[from] LostCommits),
    #[error(transparent)]
    LaterStart(#[from] LaterStart),
    #[error(transparent)]
    Incoming(#[from] IncomingError),

    // These occur only at the node that serves the stream.
    #[error("the peer is gone")]
    PeerIsGone,
    #[error("the peer has opened another")]
    Replaced,
    #[error("a piece of {bytes} bytes exceeds the limit of {PIECE_BYTES} bytes")]
    PieceTooLarge { bytes: usize },
    #[error("the stream has {MAX_LANES} append lanes, which is the limit")]
    TooManyLanes,

    // These occur only at the node that has opened the stream.
    #[error("the stream was closed")]
    Closed,
    #[error("the link ended")]
    LinkEnded,
    #[error("node {node} has been silent for {silent:?}")]
    Silent { node: NodeId, silent: Duration },
}

impl From<tonic::Status> for StreamEnd {
    fn from(status: tonic::Status) -> Self {
        Self::Broken(Box::new(status))
    }
}
