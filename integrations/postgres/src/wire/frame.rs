//! Framing: a kind (1 byte), a length that includes itself (4), and a body. Startup messages have no kind.
//!
//! Memory grows with the bytes that have arrived, never with a length that the peer claims.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quipu_sdk::environment::Connection;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Largest body of a startup message, as in PostgreSQL.
const MAX_STARTUP_BYTES: usize = 10_000;
/// Least free space of the input buffer before a read.
const MIN_READ_BYTES: usize = 16 << 10;

/// Free space of the input buffer after it has grown.
const GROWN_READ_BYTES: usize = 256 << 10;

/// Error of a connection or of its messages.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The connection failed.
    #[error("the connection failed")]
    Io(#[from] io::Error),
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// A message has an impossible length.
    #[error("a message has length {length}, expected 4 to {limit}: check that the peer uses PostgreSQL's protocol")]
    Length {
        /// The length field.
        length: usize,
        /// The largest length that is accepted.
        limit: usize,
    },
    /// A message ends before its last field.
    #[error("a message ends before its last field")]
    Truncated,
    /// A message is not allowed at this point.
    #[error("unexpected message {:?} during {during}", char::from(*.kind))]
    Unexpected {
        /// Its kind.
        kind: u8,
        /// The step of the protocol.
        during: &'static str,
    },
}

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Its kind, such as `b'Q'`.
    pub kind: u8,
    /// The bytes after its length.
    pub body: Bytes,
}

impl Frame {
    /// Returns the error for a message that is not allowed `during` this step.
    pub const fn unexpected(&self, during: &'static str) -> WireError {
        WireError::Unexpected { kind: self.kind, during }
    }
}

/// A connection that carries messages, in the role of a client or a server.
///
/// All futures may be dropped without losing bytes. None has a time limit.
pub struct Wire {
    stream: Box<dyn Connection>,
    max_body_bytes: usize,
    input: BytesMut,
    output: BytesMut,
}

impl Wire {
    /// Wraps `stream`. Received messages with a body of more than `max_body_bytes` are errors.
    pub fn new(stream: Box<dyn Connection>, max_body_bytes: usize) -> Self {
        Self { stream, max_body_bytes, input: BytesMut::new(), output: BytesMut::new() }
    }

    /// Returns the stream, for a TLS handshake. Fails if input is buffered: it was not encrypted.
    pub fn into_stream(self) -> Result<Box<dyn Connection>, WireError> {
        match self.input.first() {
            Some(&kind) => Err(WireError::Unexpected { kind, during: "the start of TLS" }),
            None => Ok(self.stream),
        }
    }

    /// Waits for the next message.
    pub async fn receive(&mut self) -> Result<Frame, WireError> {
        loop {
            if let Some(frame) = self.buffered()? {
                return Ok(frame);
            }
            self.fill().await?;
        }
    }

    /// Returns the next message if it has been read already.
    pub fn buffered(&mut self) -> Result<Option<Frame>, WireError> {
        let Some(&kind) = self.input.first() else { return Ok(None) };
        Ok(self.split_body(1, self.max_body_bytes)?.map(|body| Frame { kind, body }))
    }

    /// Waits for a message without a kind, and returns its body.
    pub async fn receive_startup(&mut self) -> Result<Bytes, WireError> {
        loop {
            if let Some(body) = self.split_body(0, MAX_STARTUP_BYTES)? {
                return Ok(body);
            }
            self.fill().await?;
        }
    }

    /// Waits for one byte: the response to a request for encryption.
    pub async fn receive_byte(&mut self) -> Result<u8, WireError> {
        if self.input.is_empty() {
            self.fill().await?;
        }
        Ok(self.input.get_u8())
    }

    /// Queues a message whose body `write` appends to the buffer. [`flush`](Self::flush) sends it.
    ///
    /// # Panics
    /// If the body has 4 GiB or more.
    pub fn queue(&mut self, kind: u8, write: impl FnOnce(&mut BytesMut)) {
        self.queue_byte(kind);
        self.queue_startup(write);
    }

    /// Queues a message without a kind, like [`queue`](Self::queue).
    pub fn queue_startup(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let start = self.output.len();
        self.output.put_u32(0);
        write(&mut self.output);
        let length = u32::try_from(self.output.len() - start).expect("a message is shorter than 4 GiB");
        self.output[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }

    /// Queues one byte: the response to a request for encryption.
    pub fn queue_byte(&mut self, byte: u8) {
        self.output.put_u8(byte);
    }

    /// Sends all queued messages.
    pub async fn flush(&mut self) -> Result<(), WireError> {
        self.stream.write_all_buf(&mut self.output).await?;
        Ok(self.stream.flush().await?)
    }

    /// Removes the first message from the input, and returns its body. Returns `None` until all of it has arrived.
    /// `length_index` is the position of the length field: 1 after a kind, and 0 in a startup message.
    fn split_body(&mut self, length_index: usize, max_body_bytes: usize) -> Result<Option<Bytes>, WireError> {
        let Some(mut field) = self.input.get(length_index..length_index + 4) else { return Ok(None) };
        let length = field.get_u32() as usize;
        let limit = max_body_bytes.saturating_add(4);
        if !(4..=limit).contains(&length) {
            return Err(WireError::Length { length, limit });
        }
        if self.input.len() - length_index < length {
            return Ok(None);
        }
        self.input.advance(length_index + 4);
        Ok(Some(self.input.split_to(length - 4).freeze()))
    }

    /// Reads at least one more byte into the input buffer.
    async fn fill(&mut self) -> Result<(), WireError> {
        if self.input.capacity() - self.input.len() < MIN_READ_BYTES {
            self.input.reserve(GROWN_READ_BYTES);
        }
        if self.stream.read_buf(&mut self.input).await? == 0 { Err(WireError::Closed) } else { Ok(()) }
    }
}

/// Reads the fields of a message in order. Each method fails if the message is too short.
#[derive(Debug)]
pub struct Fields(Bytes);

impl Fields {
    /// Starts at the first byte of `body`.
    pub const fn new(body: Bytes) -> Self {
        Self(body)
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8, WireError> {
        self.0.try_get_u8().map_err(|_| WireError::Truncated)
    }

    /// Reads an integer of 2 bytes.
    pub fn u16(&mut self) -> Result<u16, WireError> {
        self.0.try_get_u16().map_err(|_| WireError::Truncated)
    }

    /// Reads an integer of 4 bytes.
    pub fn u32(&mut self) -> Result<u32, WireError> {
        self.0.try_get_u32().map_err(|_| WireError::Truncated)
    }

    /// Reads an integer of 8 bytes.
    pub fn u64(&mut self) -> Result<u64, WireError> {
        self.0.try_get_u64().map_err(|_| WireError::Truncated)
    }

    /// Reads `count` bytes.
    pub fn bytes(&mut self, count: usize) -> Result<Bytes, WireError> {
        if count <= self.0.len() { Ok(self.0.split_to(count)) } else { Err(WireError::Truncated) }
    }

    /// Reads a string that ends with a zero byte. Replaces invalid UTF-8.
    pub fn string(&mut self) -> Result<String, WireError> {
        let length = self.0.iter().position(|&byte| byte == 0).ok_or(WireError::Truncated)?;
        Ok(String::from_utf8_lossy(&self.0.split_to(length + 1)[..length]).into_owned())
    }

    /// Returns the bytes that are left.
    pub fn rest(self) -> Bytes {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn received(bytes: &[u8]) -> Result<Frame, WireError> {
        let (near, mut far) = tokio::io::duplex(64);
        far.write_all(bytes).await.expect("fits");
        drop(far);
        Wire::new(Box::new(near), 8).receive().await
    }

    #[tokio::test]
    async fn messages_arrive_whole_over_a_stream_of_single_bytes() {
        let (near, far) = tokio::io::duplex(1);
        let (mut sender, mut receiver) = (Wire::new(Box::new(near), 8), Wire::new(Box::new(far), 8));
        sender.queue_startup(|body| body.put_slice(b"hello"));
        sender.queue(b'Q', |body| body.put_slice(b"12345678"));
        let (sent, received) = tokio::join!(sender.flush(), async {
            (receiver.receive_startup().await.expect("startup"), receiver.receive().await.expect("query"))
        });
        sent.expect("sent");
        assert_eq!(received, ("hello".into(), Frame { kind: b'Q', body: "12345678".into() }));
    }

    #[tokio::test]
    async fn impossible_lengths_are_rejected_before_the_body_arrives() {
        assert!(matches!(received(b"d\0\0\0\x03").await, Err(WireError::Length { length: 3, .. })));
        assert!(matches!(received(b"d\0\0\0\x0d").await, Err(WireError::Length { length: 13, .. })));
        assert!(matches!(received(b"d\0\0\0\x0cshort").await, Err(WireError::Closed)));
    }
}
