//! A batch from a Kafka client. Kafka's protocol has no fields for the conditions of an append, so they are carried in
//! record headers.

use bytes::Bytes;

use super::{BatchError, BatchLimits, HEADER_BYTES, Inspected, RecordFault, compression, inspect, records};
use crate::{Offset, WriterEpoch};

/// Header with the offset at which its record has to be stored, in decimal digits.
pub const EXPECTED_OFFSET_HEADER: &str = "quipu.expected-offset";
/// Header with the writer epoch under which its batch is appended, in decimal digits.
pub const WRITER_EPOCH_HEADER: &str = "quipu.writer-epoch";

/// A valid batch, and the conditions in its records.
#[derive(Clone, Debug)]
pub struct KafkaBatch {
    /// The bytes to store.
    pub bytes: Bytes,
    /// Header and oldest timestamp of the batch.
    pub inspected: Inspected,
    /// End that the log must have before the append.
    pub expected_end: Option<Offset>,
    /// Writer epoch that the log must have.
    pub writer_epoch: Option<WriterEpoch>,
}

impl KafkaBatch {
    /// Like [`inspect`], but always checks the records. Corrects a wrong newest timestamp, as Kafka does:
    /// Sarama left it unset until 2025.
    pub fn inspect(mut bytes: Bytes, limits: &BatchLimits) -> Result<Self, BatchError> {
        let mut inspected = inspect(&bytes, &BatchLimits { check_records: false, ..*limits })?;
        let header = inspected.header;
        let mut expected_end = None;
        let mut writer_epoch = None;
        let mut visit = |position: u32, key: &str, value: Option<&[u8]>| match key {
            EXPECTED_OFFSET_HEADER => require(&mut expected_end, EXPECTED_OFFSET_HEADER, value, position),
            WRITER_EPOCH_HEADER => require(&mut writer_epoch, WRITER_EPOCH_HEADER, value, 0),
            _ => Ok(()),
        };
        compression::with_plain(header.compression, &bytes[HEADER_BYTES..], limits.max_decompressed_bytes, |plain| {
            inspected = records::scan(&header, plain, Some(&mut visit))?;
            Ok(())
        })?;
        if inspected.header != header {
            let mut corrected = bytes.to_vec();
            inspected.header.write(&mut corrected);
            inspected.header.crc = super::header::checksum(&corrected);
            bytes = corrected.into();
        }
        Ok(Self {
            bytes,
            inspected,
            expected_end: expected_end.map(Offset::new),
            writer_epoch: writer_epoch.map(WriterEpoch::new),
        })
    }
}

/// Parses the header `value` as a number, subtracts `subtrahend`, and stores the result in `condition`. Fails if an
/// earlier record has stored a different number. Subtracting a record's position turns its expected offset into the
/// expected end of the log.
fn require(
    condition: &mut Option<u64>,
    key: &'static str,
    value: Option<&[u8]>,
    subtrahend: u32,
) -> Result<(), RecordFault> {
    let number = value.and_then(|value| str::from_utf8(value).ok()?.parse::<u64>().ok());
    let number = number.ok_or(RecordFault::BadCondition(key))?;
    let required = number.checked_sub(subtrahend.into()).ok_or(RecordFault::Contradiction(key))?;
    if condition.is_some_and(|earlier| earlier != required) {
        return Err(RecordFault::Contradiction(key));
    }
    *condition = Some(required);
    Ok(())
}
