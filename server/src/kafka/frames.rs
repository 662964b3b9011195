//! Reads and writes the frames of a connection. A frame is a four-byte length, followed by that number of bytes.

use std::io::{self, IoSlice};

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};

use super::failure::Close;
use crate::security::Accepted;
use crate::services::windows::LARGE_BYTES;

const LENGTH_BYTES: usize = 4;
/// Space that is reserved beyond the missing bytes, so that one read can bring further requests.
const READ_BYTES: usize = 8 << 10;
/// Memory that is reserved for a frame on the strength of its declared length alone. Beyond this size, the buffer
/// doubles only as bytes arrive, so that a false length cannot claim much memory.
const TRUSTED_BYTES: usize = 1 << 20;

/// Splits the bytes of a connection into frames.
pub(super) struct FrameReader {
    connection: ReadHalf<Accepted>,
    buffer: BytesMut,
}

impl FrameReader {
    pub(super) fn new(connection: ReadHalf<Accepted>) -> Self {
        Self { connection, buffer: BytesMut::new() }
    }

    /// Returns the API key and the length of the next frame; `None` at the end of the connection.
    ///
    /// `limit` is called with the API key, and returns the largest length allowed for that kind of request.
    pub(super) async fn peek(&mut self, limit: impl FnOnce(i16) -> usize) -> Result<Option<(i16, usize)>, Close> {
        if !self.fill(LENGTH_BYTES + 2).await {
            return Ok(None);
        }
        let mut front = &self.buffer[..];
        let length = front.get_u32() as usize;
        let key = front.get_i16();
        let limit = limit(key);
        if length > limit {
            return Err(self.refuse_oversized(length, limit));
        }
        Ok(Some((key, length)))
    }

    /// Waits for the first `bytes` of the frame whose `length` [`peek`](Self::peek) has returned. Returns `None` at the
    /// end of the connection.
    pub(super) async fn receive(&mut self, bytes: usize, length: usize) -> Option<()> {
        self.fill_part(LENGTH_BYTES + bytes, LENGTH_BYTES + length).await.then_some(())
    }

    /// Returns the frame whose `length` [`peek`](Self::peek) has returned; `None` at the end of the connection.
    pub(super) async fn take(&mut self, length: usize) -> Option<Bytes> {
        let mut frame = None;
        if self.fill(LENGTH_BYTES + length).await {
            let with_length = self.buffer.split_to(LENGTH_BYTES + length).freeze();
            frame = Some(with_length.slice(LENGTH_BYTES..));
        }
        if length > LARGE_BYTES {
            // The buffer shares its allocation with the large frame. It is replaced, so that an idle connection does
            // not keep that memory.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        frame
    }

    /// Explains a `length` above the `limit`. The first bytes of other protocols look like a huge length.
    fn refuse_oversized(&self, length: usize, limit: usize) -> Close {
        let reason = match self.buffer[..LENGTH_BYTES] {
            [0x16, 0x03, ..] => "the client uses TLS, and this node has no certificates".to_owned(),
            [b'P', b'R', b'I', b' '] | [b'G', b'E', b'T', b' '] => {
                "the client speaks gRPC or HTTP: use another port".to_owned()
            }
            _ => format!("a request has {length} bytes: the limit is {limit}"),
        };
        Close(reason)
    }

    /// Completes if the client closes the connection without a further request.
    pub(super) async fn closed(&mut self) {
        if self.fill(1).await {
            std::future::pending::<()>().await;
        }
    }

    /// Reads until the buffer contains at least `bytes` bytes. Returns false if the connection ends or fails first.
    async fn fill(&mut self, bytes: usize) -> bool {
        self.fill_part(bytes, bytes).await
    }

    /// Reads until the buffer contains the first `bytes` of `expected_bytes`, by which it is sized.
    async fn fill_part(&mut self, bytes: usize, expected_bytes: usize) -> bool {
        while self.buffer.len() < bytes {
            let missing = expected_bytes - self.buffer.len();
            let free = self.buffer.capacity() - self.buffer.len();
            let wanted = missing.min(self.buffer.len().max(TRUSTED_BYTES));
            if free < wanted.min(TRUSTED_BYTES) {
                self.buffer.reserve(wanted + READ_BYTES);
            }
            let read = self.connection.read_buf(&mut self.buffer).await;
            if matches!(read, Ok(0) | Err(_)) {
                return false;
            }
        }
        true
    }
}

/// Writes `pieces` without copying them. Calls `on_progress` whenever the connection has accepted bytes.
pub(super) async fn write(
    connection: &mut WriteHalf<Accepted>,
    pieces: &[Bytes],
    on_progress: impl Fn(),
) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> =
        pieces.iter().filter(|piece| !piece.is_empty()).map(|piece| IoSlice::new(piece)).collect();
    let mut unwritten = &mut slices[..];
    while !unwritten.is_empty() {
        match connection.write_vectored(unwritten).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut unwritten, written),
        }
        on_progress();
    }
    connection.flush().await
}
