//! A *placeholder* takes the offsets of records that a reader must not get, or cannot get: aborted and lost ones.
//!
//! So offsets stay contiguous in reads, archives and backups, and no reader needs a list of aborted transactions. A
//! placeholder is encoded like the [`Marker`] of an abort, which Kafka's consumers skip.

use bytes::Bytes;

use super::header::{NO_PRODUCER, producer_id_of};
use super::{BatchHeader, BatchKind, Marker};
use crate::{Offset, Timestamp};

/// Encodes a batch that takes the offsets of `header`, and has none of its records.
pub fn in_place_of(header: &BatchHeader) -> Bytes {
    let producer = header.producer.map(|producer| (producer.id.get(), producer.epoch.get().into())).unwrap_or_default();
    Marker { producer, commits: false, timestamp: header.max_timestamp }.spanning(header.base_offset, header.span)
}

/// Encodes a batch that takes `count` offsets from `start` on, whose records are lost. No other control batch lacks a
/// producer.
pub fn for_loss(start: Offset, count: u32, timestamp: Timestamp) -> Bytes {
    Marker { producer: (NO_PRODUCER, -1), commits: false, timestamp }.spanning(start, count)
}

/// Returns true if an encoded batch is a placeholder for lost records.
pub fn is_loss(batch: &[u8]) -> bool {
    BatchKind::of(batch) == BatchKind::Control && producer_id_of(batch) == NO_PRODUCER
}
