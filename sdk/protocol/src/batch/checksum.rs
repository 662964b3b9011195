//! A checksum of all batches of a log, by which a backup notices that the log has another history now.

use super::{BatchHeader, BatchKind, producer_id_of};
use crate::Offset;

/// A checksum of a log's batches: the sum of one hash for each batch. A reader that knows the checksum at some offset
/// can continue it from there.
///
/// It tells apart histories that differ by accident. It does not resist an attacker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogChecksum(pub u64);

impl LogChecksum {
    /// Adds `batch`, whose first record has the offset `base`.
    pub fn add(&mut self, base: Offset, header: &BatchHeader, batch: &[u8]) {
        let content = match header.kind {
            BatchKind::Plain => u64::from(header.crc),
            // Readers get a placeholder in place of an aborted batch. It has the same producer and timestamp.
            BatchKind::Transactional | BatchKind::Control => {
                mix(producer_id_of(batch).cast_unsigned()) ^ header.max_timestamp.get().cast_unsigned()
            }
        };
        self.0 = self.0.wrapping_add(mix(mix(base.get()) ^ content));
    }
}

/// One step of SplitMix64 (Steele, Lea and Flood, 2014).
const fn mix(value: u64) -> u64 {
    let mut value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::batch::{BatchBuilder, Compression, Producer, Record, in_transaction, placeholder};
    use crate::{ProducerEpoch, ProducerId, Sequence, Timestamp};

    fn batch(value: &'static str) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record::new(Timestamp::new(7), value.into())).expect("fits");
        builder.finish(None).expect("has a record")
    }

    fn checksum(batches: &[Bytes]) -> LogChecksum {
        let mut checksum = LogChecksum::default();
        for (base, batch) in (0..).zip(batches) {
            checksum.add(Offset::new(base), &BatchHeader::parse_sparse(batch).expect("a batch"), batch);
        }
        checksum
    }

    #[test]
    fn checksum_depends_on_every_batch_and_on_their_order() {
        let original = checksum(&[batch("a"), batch("b")]);
        assert_ne!(original, checksum(&[batch("x"), batch("b")]));
        assert_ne!(original, checksum(&[batch("b"), batch("a")]));
    }

    #[test]
    fn aborted_batch_counts_like_the_placeholder_in_its_place() {
        let producer = Producer { id: ProducerId::new(9), epoch: ProducerEpoch::new(0), sequence: Sequence::new(0) };
        let aborted = in_transaction(batch("a"), producer);
        let placeholder = placeholder::in_place_of(&BatchHeader::parse(&aborted).expect("a batch"));
        assert_eq!(checksum(&[aborted]), checksum(&[placeholder]));
    }
}
