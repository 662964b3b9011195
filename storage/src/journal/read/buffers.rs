//! Buffers for large reads. The entries of such a read are slices of its buffer, not copies.
//!
//! A buffer is reused once all its entries are dropped. A new one would have to be mapped and zeroed,
//! which costs as much CPU time as the copy. The same holds for the new memory of a copy, so reads of medium size share
//! their buffers too. These have the size of their read, and are not reused.

use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::SPAN_BYTES;
use crate::disk::{ALIGNMENT, AlignedBuffer};

/// Size of a buffer in bytes. It holds the longest span, which is one contiguous read, plus a partial sector at
/// each end.
#[expect(clippy::cast_possible_truncation, reason = "a few MiB")]
const BUFFER_BYTES: usize = SPAN_BYTES as usize + 2 * ALIGNMENT;

/// Size of the frames from which a read shares its buffer, in bytes.
const MIN_SHARED_BYTES: u64 = 16 * 1024;

/// Maximum number of unused buffers that are kept: enough for one reader that reads ahead.
const MAX_UNUSED: usize = 3;

/// The unused buffers of a journal.
#[derive(Clone, Default)]
pub(in crate::journal) struct SpanBuffers(Arc<Mutex<Vec<AlignedBuffer>>>);

/// A buffer that returns to its pool when it is dropped.
pub(super) struct SpanBuffer {
    pub(super) buffer: AlignedBuffer,
    /// `None` for a buffer that is not reused.
    pool: Option<SpanBuffers>,
}

impl SpanBuffers {
    /// Returns a buffer for a span of `length` bytes, `useful` of them in its frames. Returns `None`
    /// if its entries would keep more than twice their size in memory.
    pub(super) fn for_span(&self, length: u64, useful: u64) -> Option<SpanBuffer> {
        if length > SPAN_BYTES || useful < MIN_SHARED_BYTES {
            return None;
        }
        if useful < SPAN_BYTES / 2 {
            let is_dense = length + 2 * ALIGNMENT as u64 <= 2 * useful;
            return is_dense.then(|| SpanBuffer { buffer: AlignedBuffer::new(), pool: None });
        }
        let unused = self.0.lock().pop();
        let buffer = unused.unwrap_or_else(|| AlignedBuffer::with_capacity(BUFFER_BYTES));
        Some(SpanBuffer { buffer, pool: Some(self.clone()) })
    }
}

impl SpanBuffer {
    pub(super) fn into_bytes(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for SpanBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for SpanBuffer {
    fn drop(&mut self) {
        let Some(pool) = &self.pool else { return };
        let mut unused = pool.0.lock();
        if unused.len() < MAX_UNUSED {
            unused.push(mem::take(&mut self.buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_reused_only_after_its_last_slice_is_dropped() {
        let pool = SpanBuffers::default();
        let mut first = pool.for_span(SPAN_BYTES, SPAN_BYTES).expect("a full span");
        first.buffer.extend_from_slice(b"entries");
        let slice = first.into_bytes().slice(2..);
        assert_eq!(pool.0.lock().len(), 0);
        drop(slice);
        assert_eq!(pool.for_span(SPAN_BYTES, SPAN_BYTES).expect("a full span").as_ref(), b"entries");
    }

    #[test]
    fn memory_is_bounded() {
        let pool = SpanBuffers::default();
        assert!(pool.for_span(SPAN_BYTES, SPAN_BYTES / 2 - 1).is_none(), "mostly other logs' frames");
        assert!(pool.for_span(SPAN_BYTES + 1, SPAN_BYTES + 1).is_none(), "one frame with a large entry");
        drop((0..10).map(|_| pool.for_span(SPAN_BYTES, SPAN_BYTES)).collect::<Vec<_>>());
        assert_eq!(pool.0.lock().len(), MAX_UNUSED);
    }
}
