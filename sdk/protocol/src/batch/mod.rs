//! RecordBatch v2: the format of records on the network and on disk.
//!
//! ```text
//!   BatchBuilder ──► bytes ──► validate ──► PlacedBatch ──► records
//!   (producer)                 (server)     (server)        (reader)
//! ```
//!
//! The bytes are Kafka's (<https://kafka.apache.org/documentation/#recordbatch>): a header of
//! [`HEADER_BYTES`], then the records, compressed as one frame or not at all. A server checks a
//! batch once, and then stores and sends its bytes unchanged. It overwrites only the base offset
//! and the leader epoch, which the CRC does not cover. A log with the setting `append_time` also
//! [writes that time](with_append_time) into the header, before it stores the batch.
//!
//! Lengths and counts are compared with the available bytes before memory is allocated.
//! Decompression stops at [`BatchLimits::max_decompressed_bytes`].
//!
//! Invariant: Any input bytes result in a batch or an error, without a panic and without an allocation larger than the
//! input justifies.

mod builder;
mod checksum;
mod codecs;
mod compression;
mod error;
mod header;
mod kafka;
mod marker;
mod placed;
pub mod placeholder;
mod record;
mod records;
mod sparse;
mod validate;
mod varint;

pub use builder::BatchBuilder;
pub use checksum::LogChecksum;
pub use codecs::Codecs;
pub use compression::{Compression, UnknownCompression};
pub use error::{BatchError, RecordFault};
pub use header::{
    BatchHeader, BatchKind, Producer, in_transaction, patch_position, producer_id_of, with_append_time, with_position,
    with_producer,
};
pub use kafka::{EXPECTED_OFFSET_HEADER, KafkaBatch, WRITER_EPOCH_HEADER};
pub use marker::Marker;
pub use placed::PlacedBatch;
pub use record::{Header, Record};
pub use records::{Inspected, Records, records};
pub use sparse::{RecordSummary, retain, split, visit};
pub use validate::{BatchLimits, inspect, validate};

/// Length of a batch's header, bytes.
pub const HEADER_BYTES: usize = 61;
