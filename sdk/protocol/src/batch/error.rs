//! Errors of invalid batches.

/// Reason why a batch is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The batch has no records.
    #[error("the batch is empty: an append carries at least one record")]
    Empty,
    /// The bytes end inside of the header.
    #[error("the batch is cut off: it has {bytes} bytes, and its header needs {}", super::HEADER_BYTES)]
    Truncated {
        /// Number of bytes.
        bytes: usize,
    },
    /// The length field is wrong.
    #[error("the length field of the batch is {claimed}: expected {actual}")]
    Length {
        /// Value of the length field.
        claimed: i32,
        /// Number of bytes after the length field.
        actual: usize,
    },
    /// The format version is not supported.
    #[error("the batch has the format {magic}: expected 2")]
    Magic {
        /// The version.
        magic: i8,
    },
    /// The base offset is negative.
    #[error("the base offset of the batch is negative: {base_offset}")]
    BaseOffset {
        /// Base offset in the header.
        base_offset: i64,
    },
    /// The checksum is wrong.
    #[error("the batch is damaged: the CRC in its header is {claimed:#010x}, and that of its bytes {actual:#010x}")]
    Crc {
        /// Checksum in the header.
        claimed: u32,
        /// CRC-32C of the bytes from 21 on.
        actual: u32,
    },
    /// The number of records contradicts the last offset delta.
    #[error("the batch has {count} records and the last offset delta {last_offset_delta}: expected one less")]
    Count {
        /// Number of records in the header.
        count: i32,
        /// Last offset delta in the header.
        last_offset_delta: i32,
    },
    /// The codec is unknown.
    #[error("the batch has the unknown codec {codec}: expected none, gzip, snappy, lz4 or zstd")]
    Codec {
        /// Bits 0–2 of the attributes.
        codec: u8,
    },
    /// The records cannot be decompressed.
    #[error("the records of the batch cannot be decompressed: {reason}")]
    Compression {
        /// Cause.
        reason: String,
    },
    /// A record is malformed.
    #[error("record {record} of the batch {fault}")]
    Record {
        /// Position of the record in the batch, from 0.
        record: u32,
        /// Cause.
        fault: RecordFault,
    },
    /// There are fewer records than the header says.
    #[error("the header of the batch counts {count} records, and there are {found}")]
    MissingRecords {
        /// Number of records in the header.
        count: u32,
        /// Number of records found.
        found: u32,
    },
    /// Bytes follow the last record.
    #[error("{bytes} bytes follow the {count} records of the batch")]
    TrailingBytes {
        /// Number of these bytes.
        bytes: usize,
        /// Number of records in the header.
        count: u32,
    },
    /// The header's newest timestamp differs from the newest timestamp among the records.
    #[error("the newest timestamp in the header of the batch is {claimed}, and that of its records {actual}")]
    MaxTimestamp {
        /// Timestamp in the header.
        claimed: i64,
        /// Newest timestamp of the records.
        actual: i64,
    },
    /// A control batch, which clients may not write.
    #[error("the batch is a control batch: clients may not write one")]
    Control,
    /// An attribute requests a feature that is not supported.
    #[error("the batch has attributes that are not supported: {attributes:#06x}")]
    Attributes {
        /// The attributes.
        attributes: u16,
    },
    /// A field of the producer is negative.
    #[error("the batch has producer {id}, epoch {epoch} and sequence {sequence}: none may be negative")]
    Sequence {
        /// The producer id.
        id: i64,
        /// Its epoch.
        epoch: i16,
        /// Sequence of the first record.
        sequence: i32,
    },
    /// The batch exceeds a limit.
    #[error("the batch has {actual} bytes: {bound} allows {limit}")]
    TooLarge {
        /// Name of the limit.
        bound: &'static str,
        /// The limit, bytes.
        limit: u64,
        /// Size that the batch needs at least, bytes.
        actual: u64,
    },
}

/// Reason why a record is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordFault {
    /// The bytes end before the record does.
    #[error("is cut off")]
    CutOff,
    /// A variable-length number has too many bits.
    #[error("has a number that is too long")]
    Number,
    /// A length or a count is negative, and not the −1 that stands for none.
    #[error("has a negative length")]
    Negative,
    /// The record's length contradicts its content.
    #[error("has a wrong length")]
    Length,
    /// The offset delta is not the record's position.
    #[error("has the offset delta {found}: expected its position")]
    OffsetDelta {
        /// The delta found.
        found: i32,
    },
    /// The record has attributes, which are not in use.
    #[error("has attributes: expected 0")]
    Attributes,
    /// A header's key is not UTF-8.
    #[error("has a header key that is not UTF-8")]
    HeaderKey,
    /// The value of a header with a condition is no number.
    #[error("has a header {0} whose value is not a decimal number, such as 42")]
    BadCondition(&'static str),
    /// No log can meet the conditions of all records.
    #[error("has a header {0} that contradicts the records before it")]
    Contradiction(&'static str),
}
