//! Batches and extents for the tests of the archives.

use std::ops::Range;

use bytes::Bytes;
use quipu_formats::stored::Span;
use quipu_protocol::batch::{BatchBuilder, Compression, PlacedBatch, Record};
use quipu_protocol::{Digest, Offset, Timestamp};

use super::index::Extent;

/// A batch at the offset `base` with one record for each word: `a` has the key a, `-a` is its tombstone, and `_` has no key.
pub(super) fn batch_at(base: u64, records: &str) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for word in records.split(' ') {
        let mut record = Record::new(Timestamp::new(0), Bytes::from_static(b"value"));
        if word != "_" {
            record.key = Some(Bytes::copy_from_slice(word.trim_start_matches('-').as_bytes()));
        }
        if word.starts_with('-') {
            record.value = None;
        }
        builder.push(&record).unwrap();
    }
    placed_at(base, builder.finish(None).unwrap())
}

pub(super) fn placed_at(base: u64, batch: Bytes) -> Bytes {
    PlacedBatch::new(batch, Offset::new(base), 0).into_bytes()
}

/// An extent of 100 bytes in one chunk.
pub(super) fn local_extent(offsets: Range<u64>) -> Extent {
    Extent {
        span: Span { start: offsets.start, end: offsets.end, bytes: 100, ..Span::default() },
        hashes: vec![Digest::of(&offsets.start.to_le_bytes())],
        object: None,
    }
}

/// An extent of 100 bytes in the object with this `name`.
pub(super) fn stored_extent(offsets: Range<u64>, name: &str) -> Extent {
    Extent { object: Some(name.to_owned()), ..local_extent(offsets) }
}
