//! Reads lines of arbitrary bytes, with bounded memory.
//!
//! A line ends before a line feed, and may contain carriage returns. Bytes after the last line feed
//! are a line, too.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncBufRead, AsyncBufReadExt};

/// Reads lines of at most `max_bytes`.
pub struct Lines<R> {
    input: R,
    max_bytes: usize,
    /// Start of a line whose end has not been read yet.
    partial: BytesMut,
    ended: bool,
}

/// Reason why there is no next line.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    /// The line is longer than the limit.
    #[error("longer than {limit} bytes, which no log accepts")]
    TooLong {
        /// Largest length of a line, bytes.
        limit: usize,
    },
    /// The input reported an error.
    #[error("cannot read the input: {0}")]
    Input(#[from] io::Error),
}

impl<R: AsyncBufRead + Unpin> Lines<R> {
    /// Creates a reader of lines of at most `max_bytes`, without their line feeds.
    pub fn new(input: R, max_bytes: usize) -> Self {
        Self { input, max_bytes, partial: BytesMut::new(), ended: false }
    }

    /// Returns the next line without its line feed; `None` at the end. Cancel safe.
    ///
    /// # Errors
    /// [`LineError`]. After a line that is too long there is no next one.
    pub async fn next(&mut self) -> Result<Option<Bytes>, LineError> {
        if self.ended {
            return Ok(None);
        }
        loop {
            let available = self.input.fill_buf().await?;
            if available.is_empty() {
                self.ended = true;
                let last = self.partial.split().freeze();
                return Ok((!last.is_empty()).then_some(last));
            }
            let end = available.iter().position(|&byte| byte == b'\n');
            let taken = &available[..end.unwrap_or(available.len())];
            if self.partial.len() + taken.len() > self.max_bytes {
                self.ended = true;
                return Err(LineError::TooLong { limit: self.max_bytes });
            }
            self.partial.extend_from_slice(taken);
            let consumed = taken.len() + usize::from(end.is_some());
            self.input.consume(consumed);
            if end.is_some() {
                return Ok(Some(self.partial.split().freeze()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::{LineError, Lines};

    async fn lines(input: &[u8], buffer: usize) -> Vec<Vec<u8>> {
        let mut lines = Lines::new(BufReader::with_capacity(buffer, input), 100);
        let mut read = Vec::new();
        while let Some(line) = lines.next().await.expect("memory can be read") {
            read.push(line.to_vec());
        }
        read
    }

    #[tokio::test]
    async fn lines_are_kept_byte_for_byte() {
        let cases: [(&[u8], &[&[u8]]); 7] = [
            (b"", &[]),
            (b"\n", &[b""]),
            (b"one", &[b"one"]),
            (b"one\n", &[b"one"]),
            (b"one\n\ntwo", &[b"one", b"", b"two"]),
            (b"one\r\ntwo\r", &[b"one\r", b"two\r"]),
            (b"\xff\0\n\n", &[b"\xff\0", b""]),
        ];
        for (input, expect) in cases {
            for buffer in [1, 2, 3, 1000] {
                assert_eq!(lines(input, buffer).await, expect, "{input:?} by {buffer}");
            }
        }
    }

    #[tokio::test]
    async fn too_long_line_is_refused_before_it_is_in_memory() {
        let endless = tokio::io::repeat(b'x');
        let mut lines = Lines::new(BufReader::new(endless), 100_000);
        assert!(matches!(lines.next().await, Err(LineError::TooLong { limit: 100_000 })));
        assert!(matches!(lines.next().await, Ok(None)), "nothing comes after it");
    }
}
