//! Passes all waiting pieces of a stream to its connection at once.
//!
//! ```text
//!   heartbeats, appends, replies of many groups ─▶ one bundle ─▶ one write
//! ```
//!
//! A bundle is no message: the peer receives its frames one by one.

use futures_util::{Stream, StreamExt as _, stream};
use quipu_formats::peer::{Frame, Piece, frame};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::peers::bounds::{MAX_BUNDLE_PIECES, PIECE_BYTES, STREAM_QUEUE};

/// Sends frames to the connection.
pub(crate) type Sender = mpsc::Sender<Vec<Frame>>;

/// Creates the queue between a stream's task and its connection.
pub fn channel() -> (Sender, impl Stream<Item = Frame> + Send + 'static) {
    let (sender, bundles) = mpsc::channel(STREAM_QUEUE);
    (sender, ReceiverStream::new(bundles).flat_map(stream::iter))
}

/// A bundle of one frame.
pub(crate) fn single(kind: frame::Kind) -> Vec<Frame> {
    vec![Frame { kind: Some(kind) }]
}

/// Takes pieces from `next` until it has none, or until they have [`PIECE_BYTES`] or number
/// [`MAX_BUNDLE_PIECES`].
pub(crate) fn collect(mut next: impl FnMut() -> Option<Piece>) -> Vec<Frame> {
    let mut bundle = Vec::new();
    let mut bytes = 0;
    while bytes < PIECE_BYTES
        && bundle.len() < MAX_BUNDLE_PIECES
        && let Some(piece) = next()
    {
        bytes += piece.body.len();
        bundle.push(Frame { kind: Some(frame::Kind::Piece(piece)) });
    }
    bundle
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lengths of the first bundles of `count` pieces with so many bytes each.
    fn bundles(count: usize, bytes: usize) -> [usize; 3] {
        let mut pieces = std::iter::repeat_n(Piece { body: vec![0; bytes].into(), ..Piece::default() }, count);
        [(); 3].map(|()| collect(|| pieces.next()).len())
    }

    #[test]
    fn bundle_is_bounded_by_bytes_and_by_pieces() {
        assert_eq!(bundles(MAX_BUNDLE_PIECES + 1, 0), [MAX_BUNDLE_PIECES, 1, 0]);
        assert_eq!(bundles(5, PIECE_BYTES / 2), [2, 2, 1]);
    }
}
