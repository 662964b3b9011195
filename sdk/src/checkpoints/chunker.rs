//! Cuts a state into chunks at places that depend on its content (FastCDC).
//!
//! An insertion or a deletion therefore changes only the chunks around it.

use std::io;

use bytes::{Bytes, BytesMut};
use fastcdc::v2020::FastCDC;
use quipu_protocol::chunk_list::ChunkSize;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Cuts a stream of bytes into chunks. The chunks do not depend on how the bytes are split into writes.
pub(super) struct Chunker {
    average: usize,
    buffer: BytesMut,
}

impl Chunker {
    pub(super) fn new(size: ChunkSize) -> Self {
        Self { average: size.bytes(), buffer: BytesMut::new() }
    }

    /// Takes bytes from the front of `input` until it has a chunk; `None` once `input` is empty.
    pub(super) fn next(&mut self, input: &mut &[u8]) -> Option<Bytes> {
        let (taken, rest) = input.split_at(input.len().min(self.longest() - self.buffer.len()));
        self.buffer.extend_from_slice(taken);
        *input = rest;
        if self.buffer.len() < self.longest() { None } else { self.rest() }
    }

    /// Like [`next`](Self::next), for a whole state from a reader; `None` at its end.
    pub(super) async fn read(&mut self, mut input: impl AsyncRead + Unpin) -> io::Result<Option<Bytes>> {
        while self.buffer.len() < self.longest() {
            self.buffer.reserve(self.longest());
            if input.read_buf(&mut self.buffer).await? == 0 {
                break;
            }
        }
        Ok(self.rest())
    }

    /// Cuts the next chunk from the buffer; `None` if the buffer is empty. Requires a full buffer or the end of the
    /// state, since more input could otherwise move the cut.
    pub(super) fn rest(&mut self) -> Option<Bytes> {
        let chunk = FastCDC::new(&self.buffer, self.average / 4, self.average, self.longest()).next()?;
        Some(self.buffer.split_to(chunk.length).freeze())
    }

    const fn longest(&self) -> usize {
        self.average * 4
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quipu_protocol::Digest;

    use super::*;

    fn state(bytes: u32) -> Vec<u8> {
        (0..bytes / 32).flat_map(|number| *Digest::of(&number.to_le_bytes()).as_bytes()).collect()
    }

    fn chunks(state: &[u8], size: ChunkSize, write_bytes: usize) -> Vec<Bytes> {
        let (mut chunker, mut chunks) = (Chunker::new(size), Vec::new());
        for mut write in state.chunks(write_bytes) {
            chunks.extend(std::iter::from_fn(|| chunker.next(&mut write)));
        }
        chunks.extend(std::iter::from_fn(|| chunker.rest()));
        chunks
    }

    #[test]
    fn chunks_do_not_depend_on_writes_and_change_only_around_an_insertion() {
        let (state, size) = (state(100_000), ChunkSize::new(1_024).expect("in range"));
        let whole = chunks(&state, size, usize::MAX);
        assert_eq!((whole.concat(), &whole), (state.clone(), &chunks(&state, size, 7)));
        let (mut chunker, mut input) = (Chunker::new(size), &state[..]);
        let read = std::iter::from_fn(|| chunker.read(&mut input).now_or_never()?.ok()?);
        assert_eq!(read.collect::<Vec<_>>(), whole);
        let longer = [&state[..50_000], b"new", &state[50_000..]].concat();
        assert_eq!(chunks(&longer, size, 999).iter().filter(|chunk| !whole.contains(chunk)).count(), 1);
    }

    /// Other boundaries would make new checkpoints share nothing with those of former versions.
    #[test]
    fn boundaries_are_stable() {
        let lengths: Vec<usize> =
            chunks(&state(1_500_000), ChunkSize::default(), 1 << 16).iter().map(Bytes::len).collect();
        assert_eq!(lengths, [456_332, 172_040, 99_424, 186_804, 130_177, 308_516, 146_707]);
    }
}
