//! Checks of a server before it accepts a batch.
//!
//! ```text
//!   size ─► length, format ─► CRC ─► header's fields ─► records
//! ```
//!
//! In this order, damaged bytes are reported as a wrong CRC, and not as an error of the damaged
//! field. The cheap checks come first.

use super::{BatchError, BatchHeader, BatchKind, HEADER_BYTES, Inspected, compression, records};

/// Limits of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// Maximum size of a batch as sent, bytes.
    pub max_batch_bytes: usize,
    /// Maximum size of its decompressed records, bytes.
    pub max_decompressed_bytes: usize,
    /// Checks each record. Without this, a batch with a wrong count is accepted, and its log has
    /// offsets without records.
    pub check_records: bool,
}

/// Checks a batch of a client.
pub fn validate(batch: &[u8], limits: &BatchLimits) -> Result<BatchHeader, BatchError> {
    inspect(batch, limits).map(|found| found.header)
}

/// Like [`validate`], but also returns the oldest timestamp.
pub fn inspect(batch: &[u8], limits: &BatchLimits) -> Result<Inspected, BatchError> {
    if batch.len() > limits.max_batch_bytes {
        return Err(BatchError::TooLarge {
            bound: "max_batch_bytes",
            limit: limits.max_batch_bytes as u64,
            actual: batch.len() as u64,
        });
    }
    let header = BatchHeader::parse_intact(batch)?.without_gaps()?;
    if header.kind == BatchKind::Control {
        return Err(BatchError::Control);
    }
    // Only a log's leader sets the time of an append.
    if header.has_append_time {
        return Err(BatchError::Attributes { attributes: header.attributes() });
    }
    let mut inspected = Inspected { header, oldest: header.base_timestamp, lacks_key: false };
    if limits.check_records {
        let body = &batch[HEADER_BYTES..];
        compression::with_plain(header.compression, body, limits.max_decompressed_bytes, |plain| {
            inspected = records::check(&header, plain)?;
            Ok(())
        })?;
    }
    Ok(inspected)
}
