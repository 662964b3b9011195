//! The *marker*: the control batch that ends a transaction in a log.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::header::{put_checksum, put_producer_fields};
use super::{BatchHeader, BatchKind, Compression, HEADER_BYTES, varint};
use crate::{Offset, Timestamp};

/// End of the record: the length of its value, a version, a coordinator's epoch, and no headers.
const AFTER_KEY: [u8; 8] = [12, 0, 0, 0, 0, 0, 0, 0];

/// The outcome of a transaction, in Kafka's format.
#[derive(Clone, Copy, Debug)]
pub struct Marker {
    /// Id and epoch of the transaction's producer.
    pub producer: (i64, i32),
    /// False for an abort.
    pub commits: bool,
    /// Timestamp of the batch.
    pub timestamp: Timestamp,
}

impl Marker {
    /// Encodes a batch that takes one offset.
    pub fn encode(self) -> Bytes {
        self.spanning(Offset::ZERO, 1)
    }

    /// Returns true if an encoded marker is that of a commit.
    pub fn is_commit(batch: &[u8]) -> bool {
        batch.strip_suffix(&AFTER_KEY).and_then(<[u8]>::last) == Some(&1)
    }

    /// Encodes this marker as a batch of one record that takes `span` offsets from `base_offset` on.
    pub(super) fn spanning(self, base_offset: Offset, span: u32) -> Bytes {
        // Attributes and timestamp delta. The record has the last offset, after which consumers continue.
        let mut record = BytesMut::zeroed(2);
        varint::put(&mut record, i64::from(span) - 1);
        // The key: its length, a version and the type.
        record.put_slice(&[8, 0, 0, 0, self.commits.into()]);
        record.put_slice(&AFTER_KEY);
        let mut batch = BytesMut::zeroed(HEADER_BYTES);
        varint::put(&mut batch, record.len() as i64);
        batch.put(record);
        let header = BatchHeader {
            base_offset,
            leader_epoch: 0,
            crc: 0,
            compression: Compression::None,
            base_timestamp: self.timestamp,
            max_timestamp: self.timestamp,
            has_append_time: false,
            producer: None,
            count: 1,
            span,
            kind: BatchKind::Control,
        };
        header.write(&mut batch);
        let (id, epoch) = self.producer;
        put_producer_fields(&mut batch, (id, epoch.try_into().unwrap_or(i16::MAX), -1));
        put_checksum(&mut batch);
        batch.freeze()
    }
}
