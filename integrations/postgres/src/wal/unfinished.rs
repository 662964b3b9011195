//! Proof that a stretch of WAL is only the beginning of one record, and so contains no commit.
//!
//! The layout is that of PostgreSQL's `xlog_internal.h` and `xlogrecord.h`. Each page begins with a
//! header, and each record with its length. Assumes the default page size, and a server with this
//! machine's byte order.

use super::position::Lsn;
use super::segment::SegmentSize;

const PAGE_BYTES: u64 = 8_192;
const PAGE_HEADER_BYTES: u64 = 24;
const FIRST_PAGE_HEADER_BYTES: u64 = 40;
const RECORD_HEADER_BYTES: u32 = 24;
/// Index of the low byte of `xlp_info` in a page header.
const PAGE_FLAGS_INDEX: u64 = if cfg!(target_endian = "little") { 2 } else { 3 };
/// `XLP_FIRST_IS_CONTRECORD`: the page continues a record.
const CONTINUES_RECORD: u8 = 1;

/// Walks the WAL from the start of a record on.
#[derive(Debug)]
pub struct UnfinishedRecord {
    segment_size: SegmentSize,
    next: Lsn,
    /// First bytes of the record: `xl_tot_len`.
    length: [u8; 4],
    /// Bytes of the record so far, without page headers.
    seen: usize,
    is_unfinished: bool,
}

impl UnfinishedRecord {
    /// Starts at `start`, the end of a record. A timeline's switch point is one.
    pub const fn new(start: Lsn, segment_size: SegmentSize) -> Self {
        Self { segment_size, next: start, length: [0; 4], seen: 0, is_unfinished: true }
    }

    /// Consumes the next bytes. Returns true if all bytes so far belong to one record that lacks its end.
    pub fn accepts(&mut self, bytes: &[u8]) -> bool {
        for &byte in bytes {
            if !self.is_unfinished {
                break;
            }
            self.is_unfinished = self.accepts_byte(byte);
        }
        self.is_unfinished
    }

    fn accepts_byte(&mut self, byte: u8) -> bool {
        let in_segment = self.next.since(self.segment_size.start_of(self.next));
        let in_page = in_segment % PAGE_BYTES;
        self.next = self.next.advance(1);
        let header_bytes = if in_segment < PAGE_BYTES { FIRST_PAGE_HEADER_BYTES } else { PAGE_HEADER_BYTES };
        if in_page < header_bytes {
            // Only the flags of a page header matter. They must say that the page continues a record exactly if our
            // record has begun. After a crash, a server abandons a partial record and writes others on the next page.
            let page_continues_record = byte & CONTINUES_RECORD != 0;
            let has_record_begun = self.seen > 0;
            return in_page != PAGE_FLAGS_INDEX || page_continues_record == has_record_begun;
        }
        if let Some(slot) = self.length.get_mut(self.seen) {
            *slot = byte;
        }
        self.seen += 1;
        let length = u32::from_ne_bytes(self.length);
        let is_length_incomplete = self.seen < self.length.len();
        is_length_incomplete || (length >= RECORD_HEADER_BYTES && self.seen < length as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(length: u32) -> Vec<u8> {
        let mut bytes = length.to_ne_bytes().to_vec();
        bytes.resize(length as usize, 7);
        bytes
    }

    fn page_header(bytes: usize, flags: u16) -> Vec<u8> {
        [&[0, 0], &flags.to_ne_bytes()[..], &vec![0; bytes - 4]].concat()
    }

    /// Returns the length of the longest prefix of `wal` that is accepted.
    fn accepted(start: u64, wal: &[u8]) -> usize {
        let mut walker = UnfinishedRecord::new(Lsn::new(start), SegmentSize::DEFAULT);
        wal.iter().take_while(|&&byte| walker.accepts(&[byte])).count()
    }

    #[test]
    fn record_is_unfinished_until_its_last_byte() {
        assert_eq!(accepted(0x100, &record(50)), 49);
        assert_eq!(accepted(8_192, &[page_header(24, 0), record(50)].concat()), 24 + 49);
    }

    #[test]
    fn page_headers_are_no_part_of_a_record() {
        let record = record(50);
        for (boundary, header) in [(8_192, 24), (16 << 20, 40)] {
            let wal = [&record[..8], &page_header(header, 1), &record[8..]].concat();
            assert_eq!(accepted(boundary - 8, &wal), header + 49);
        }
    }

    #[test]
    fn overwritten_or_invalid_record_proves_nothing() {
        assert!(accepted(8_192 - 8, &[&record(5_000)[..8], &page_header(24, 8), &record(50)].concat()) < 8 + 4);
        assert_eq!(accepted(0x100, &[0; 64]), 3);
    }
}
