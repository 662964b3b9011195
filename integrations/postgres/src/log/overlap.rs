//! The *overlap*: the last bytes of WAL that the log has before a position. They are compared with a server's WAL, to
//! check that the server shares the log's history.
//!
//! ```text
//!   segment   │ … … … │ bytes: up to 8 KiB │ zeros: padding after a WAL switch │
//!                                                                              └ the position
//! ```
//!
//! Zeros alone prove nothing: two servers that were promoted at the same point both pad their segments.

use bytes::{Buf as _, BytesMut};

use super::{AtEnd, Description, WalLog, WalLogError};
use crate::wal::{Lsn, Position};

/// Most WAL before the trailing zeros that is compared, in bytes.
const MAX_BYTES: usize = 8 << 10;

/// WAL of the log within one segment.
#[derive(Debug, Default)]
pub(crate) struct Overlap {
    /// The WAL without its trailing zeros, so the last byte is never zero.
    bytes: BytesMut,
    /// Number of zeros after `bytes`.
    zeros: usize,
}

impl Overlap {
    /// Reads the log's last WAL before `start`. The result is empty if the log does not have that.
    pub(crate) async fn before(log: &WalLog, server: &Description, start: Position) -> Result<Self, WalLogError> {
        let Some(segment) = segment_before(server, start) else { return Ok(Self::default()) };
        let near = Lsn::new(start.lsn.get().saturating_sub(MAX_BYTES as u64)).max(segment);
        let overlap = Self::read(log, server, near, start).await?.unwrap_or_default();
        // If at least half of these bytes are padding, they prove too little. The whole segment is then read, to find
        // the WAL before the padding.
        if overlap.zeros < MAX_BYTES / 2 {
            return Ok(overlap);
        }
        Ok(Self::read(log, server, segment, start).await?.unwrap_or(overlap))
    }

    /// Its length in bytes, with the zeros.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.zeros
    }

    /// Its length in bytes, without the trailing zeros.
    pub(crate) fn unpadded_len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns true if `sent` equals the bytes of the overlap from the index `at` on, including its trailing zeros.
    pub(crate) fn has(&self, at: usize, sent: &[u8]) -> bool {
        let expected = self.bytes.get(at..).unwrap_or_default();
        let (bytes, zeros) = sent.split_at(sent.len().min(expected.len()));
        at + sent.len() <= self.len() && expected.starts_with(bytes) && zeros.iter().all(|&byte| byte == 0)
    }

    /// Reads the log's WAL between `from` and `to`. Returns `None` if the log does not have that.
    pub(crate) async fn read(
        log: &WalLog,
        server: &Description,
        from: Lsn,
        to: Position,
    ) -> Result<Option<Self>, WalLogError> {
        let mut reader = log.read(&server.history, to.timeline, from, AtEnd::Stop)?;
        let mut overlap = Self::default();
        while reader.position() < to.lsn {
            match reader.next().await {
                Ok(Some(piece)) => {
                    overlap.push(&piece.bytes[..to.lsn.since_at_most(piece.start.lsn, piece.bytes.len())]);
                }
                Ok(None) | Err(WalLogError::Missing { .. }) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(overlap))
    }

    /// Adds `wal` at the end. Keeps the last [`MAX_BYTES`] before the trailing zeros, and only counts these zeros.
    fn push(&mut self, wal: &[u8]) {
        let length = wal.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
        if length > 0 {
            // The zeros so far are no padding, since WAL follows them.
            self.bytes.resize(self.bytes.len() + self.zeros.min(MAX_BYTES), 0);
            self.zeros = 0;
            self.bytes.extend_from_slice(&wal[..length]);
            self.bytes.advance(self.bytes.len().saturating_sub(MAX_BYTES));
        }
        self.zeros += wal.len() - length;
    }
}

/// Returns the start of the segment with the last byte before `start`.
///
/// Returns `None` if the timeline of `start` has no file for that segment. That is the case if the timeline begins
/// exactly at `start`, and on a segment boundary. The log then has no WAL of this timeline to compare, and the server's
/// history confirms where the previous timeline ends.
fn segment_before(Description { history, segment_size, .. }: &Description, start: Position) -> Option<Lsn> {
    let last = Lsn::new(start.lsn.get().checked_sub(1)?);
    let segment = segment_size.start_of(last);
    let has_file = segment == segment_size.start_of(start.lsn) || history.position(last).timeline == start.timeline;
    has_file.then_some(segment)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::{History, SegmentSize, SystemId, TimelineId};

    #[test]
    fn padding_does_not_displace_the_last_records() {
        let wal = [vec![1; 9_000], vec![0; 5], vec![2; 100], vec![0; 50_000]].concat();
        let mut overlap = Overlap::default();
        wal.chunks(9_002).for_each(|piece| overlap.push(piece));
        assert_eq!(overlap.len(), MAX_BYTES + 50_000);
        let same = &wal[wal.len() - overlap.len()..];
        assert!(same.chunks(5_000).enumerate().all(|(index, sent)| overlap.has(index * 5_000, sent)));
        for index in [0, MAX_BYTES - 1, MAX_BYTES, same.len() - 1] {
            let mut other = same.to_vec();
            other[index] = 9;
            assert!(!overlap.has(0, &other), "{index}");
        }
    }

    #[test]
    fn end_at_a_boundary_is_compared_in_the_previous_segment() {
        let timeline = TimelineId::FIRST.next();
        let check = |history: &'static str, lsn| {
            let history = History::parse(timeline, history.into()).expect("valid");
            let (system, segment_size) = (SystemId::new(1), SegmentSize::DEFAULT);
            let server = Description { system, segment_size, server_version: String::new(), history };
            segment_before(&server, Position { timeline, lsn: Lsn::new(lsn) }).map(Lsn::get)
        };
        assert_eq!(check("1 0/2000100", 0x300_0000), Some(0x200_0000));
        assert_eq!(check("1 0/2000100", 0x200_0100), Some(0x200_0000));
        assert_eq!(check("1 0/3000000", 0x300_0000), None);
    }
}
