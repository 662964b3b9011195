//! Format of the log's records, version 1. Integers are big endian.
//!
//! ```text
//!   key    version 1 │ kind 1 │ system 8 │ timeline 4 │ LSN 8 │ WAL bytes 4 │ min timeline 4 │ distance 4
//!
//!   kind   value
//!   w      WAL, at most 256 KiB, within one segment
//!   z      the same as one Zstandard frame
//!   d      segment size 4 │ timeline 4 │ server version │ 0 │ history file of that timeline
//!   f      empty
//! ```
//!
//! In `w` and `z`, timeline and LSN are the position of the record's first byte of WAL. In a description (`d`) and a
//! fence (`f`), they are the position of the next byte of WAL. Min timeline is the lowest timeline that a server must
//! be on to continue the log. Distance is the number of records back to the last `d`, and 0 in a `d`.

use bytes::{BufMut as _, Bytes, BytesMut};
use quipu_sdk::{Offset, ReadRecord};

use super::error::WalLogError;
use crate::wal::{History, Lsn, Position, SegmentSize, SystemId, TimelineId};
use crate::wire::Fields;

const VERSION: u8 = 1;
const KEY_BYTES: usize = 34;
/// Most WAL in one record, in bytes. Fits the default `max_batch_bytes` of a log, 1 MiB.
pub const MAX_PIECE_BYTES: usize = 256 << 10;

/// Properties of a database cluster that a restore needs besides the WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// Its system identifier.
    pub system: SystemId,
    /// Its `wal_segment_size`.
    pub segment_size: SegmentSize,
    /// The server's `server_version`.
    pub server_version: String,
    /// The server's timeline with all ancestors. The log may still end on an ancestor.
    pub history: History,
}

impl Description {
    pub(super) fn encode(&self) -> Bytes {
        let mut value = BytesMut::new();
        value.put_u32(self.segment_size.bytes());
        value.put_u32(self.history.timeline().get());
        value.put_slice(self.server_version.as_bytes());
        value.put_u8(0);
        value.put_slice(self.history.content());
        value.freeze()
    }

    fn decode(system: SystemId, value: Bytes) -> Option<Self> {
        let mut fields = Fields::new(value);
        let segment_size = SegmentSize::new(fields.u32().ok()?).ok()?;
        let timeline = TimelineId::new(fields.u32().ok()?)?;
        let server_version = fields.string().ok()?;
        Some(Self { system, segment_size, server_version, history: History::parse(timeline, fields.rest()).ok()? })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Wal = b'w',
    CompressedWal = b'z',
    Description = b'd',
    Fence = b'f',
}

/// The decoded key of a record. The module's documentation explains its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub kind: Kind,
    pub system: SystemId,
    pub start: Position,
    pub wal_bytes: u32,
    pub min_timeline: TimelineId,
    pub description_distance: u32,
}

impl Key {
    pub(super) const fn end(&self) -> Position {
        self.start.advance(self.wal_bytes as usize)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut key = BytesMut::with_capacity(KEY_BYTES);
        key.put_slice(&[VERSION, self.kind as u8]);
        key.put_u64(self.system.get());
        key.put_u32(self.start.timeline.get());
        key.put_u64(self.start.lsn.get());
        key.put_u32(self.wal_bytes);
        key.put_u32(self.min_timeline.get());
        key.put_u32(self.description_distance);
        key.freeze()
    }

    fn decode(key: Bytes) -> Option<Self> {
        if key.len() != KEY_BYTES {
            return None;
        }
        let mut fields = Fields::new(key);
        if fields.u8().ok()? != VERSION {
            return None;
        }
        let code = fields.u8().ok()?;
        let kinds = [Kind::Wal, Kind::CompressedWal, Kind::Description, Kind::Fence];
        let kind = kinds.into_iter().find(|&kind| kind as u8 == code)?;
        let system = SystemId::new(fields.u64().ok()?);
        let timeline = TimelineId::new(fields.u32().ok()?)?;
        let lsn = Lsn::new(fields.u64().ok()?);
        let wal_bytes = fields.u32().ok()?;
        if wal_bytes as usize > MAX_PIECE_BYTES {
            return None;
        }
        let min_timeline = TimelineId::new(fields.u32().ok()?)?;
        let description_distance = fields.u32().ok()?;
        Some(Self { kind, system, start: Position { timeline, lsn }, wal_bytes, min_timeline, description_distance })
    }
}

/// A record whose key is decoded.
pub(super) struct Stored {
    pub offset: Offset,
    pub timestamp: quipu_sdk::Timestamp,
    pub key: Key,
    value: Bytes,
}

impl Stored {
    pub(super) fn decode(record: ReadRecord) -> Result<Self, WalLogError> {
        let ReadRecord { offset, timestamp, key, value, .. } = record;
        let key = key.and_then(Key::decode).ok_or(WalLogError::Malformed { offset, part: "key" })?;
        Ok(Self { offset, timestamp, key, value: value.unwrap_or_default() })
    }

    /// Returns the record's WAL, decompressed. Fails for a description or a fence.
    pub(super) fn wal(self) -> Result<Bytes, WalLogError> {
        let length = self.key.wal_bytes as usize;
        let wal = match self.key.kind {
            Kind::Wal => Some(self.value),
            Kind::CompressedWal => zstd::bulk::decompress(&self.value, length).ok().map(Bytes::from),
            Kind::Description | Kind::Fence => None,
        };
        wal.filter(|wal| wal.len() == length).ok_or(WalLogError::Malformed { offset: self.offset, part: "WAL" })
    }

    pub(super) fn description(self) -> Result<Description, WalLogError> {
        let description = Description::decode(self.key.system, self.value);
        let description = description.filter(|_| self.key.kind == Kind::Description);
        description.ok_or(WalLogError::Malformed { offset: self.offset, part: "description" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_has_the_documented_bytes() {
        let bytes: &[u8] = b"\x01z\0\0\0\0\0\0\0\x09\0\0\0\x01\0\0\0\0\0\0\x01\x02\0\0\0\x05\0\0\0\x02\0\0\0\x07";
        let key = Key {
            kind: Kind::CompressedWal,
            system: SystemId::new(9),
            start: Position { timeline: TimelineId::FIRST, lsn: Lsn::new(0x102) },
            wal_bytes: 5,
            min_timeline: TimelineId::FIRST.next(),
            description_distance: 7,
        };
        assert_eq!(key.encode(), bytes);
        assert_eq!(Key::decode(bytes.into()), Some(key));
        assert_eq!(Key::decode([&[2], &bytes[1..]].concat().into()), None, "a later version");
        assert_eq!(Key::decode(Key { wal_bytes: u32::MAX, ..key }.encode()), None, "an unbounded length");
    }
}
