//! Finding the ends of records in a stream of WAL, by their lengths alone.
//!
//! Each page header states how much of a record remains, so the walk may start anywhere. Bytes that it
//! cannot interpret, such as the zeros after a segment switch, count as complete. Assumes the default page
//! size, and a server with this machine's byte order.

use super::position::Lsn;
use super::segment::SegmentSize;

/// Size of a page of WAL.
pub const PAGE_BYTES: usize = 8_192;
const PAGE_HEADER_BYTES: usize = 24;
const FIRST_PAGE_HEADER_BYTES: usize = 40;
const RECORD_HEADER_BYTES: u32 = 24;
const ALIGNMENT: usize = 8;
/// `XLP_FIRST_IS_CONTRECORD`: the page continues a record.
const CONTINUES_RECORD: u16 = 1;
/// Most bytes of a record that [`RecordEnds::walk`] reports: its headers and a path.
const HEAD_BYTES: usize = 1_100;

/// Walks consecutive WAL, and tracks the end of its last whole record.
#[derive(Debug)]
pub struct RecordEnds {
    segment_size: SegmentSize,
    next: Lsn,
    complete: Lsn,
    expected: Expected,
    /// The bytes read so far of the current page header, or of the current record's first 8 bytes, which have its
    /// length.
    field: Vec<u8>,
    /// Start of the current record, unless the walk has begun within it.
    start: Option<Lsn>,
    /// The first bytes of the current record, up to [`HEAD_BYTES`].
    head: Vec<u8>,
}

/// The content that the walk expects next, outside of page headers.
#[derive(Clone, Copy, Debug)]
enum Expected {
    /// Bytes that cannot be interpreted. They are skipped up to the next page.
    Unknown,
    /// The start of a record.
    Record,
    /// The remaining bytes of a record, with its padding.
    Rest(u64),
}

impl RecordEnds {
    /// Starts at `start`, which may be any byte.
    pub fn new(start: Lsn, segment_size: SegmentSize) -> Self {
        let field = Vec::new();
        let head = Vec::new();
        Self { segment_size, next: start, complete: start, expected: Expected::Unknown, field, start: None, head }
    }

    /// Starts at `start`, where a record begins or the one before it ends.
    pub fn at_record(start: Lsn, segment_size: SegmentSize) -> Self {
        Self { expected: Expected::Record, ..Self::new(start, segment_size) }
    }

    /// End of the WAL that belongs to no unfinished record.
    pub const fn complete(&self) -> Lsn {
        self.complete
    }

    /// Consumes the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.walk(bytes, |_, _| {});
    }

    /// Consumes the next bytes, and calls `on_record` with the start and the first bytes of each record that ends.
    pub fn walk(&mut self, mut bytes: &[u8], mut on_record: impl FnMut(Lsn, &[u8])) {
        while !bytes.is_empty() {
            // A step ends with the present page header, length field or record, or else with its page or the input.
            let page = Lsn::new(self.next.get() & !(PAGE_BYTES as u64 - 1));
            let in_page = self.next.since_at_most(page, PAGE_BYTES);
            let header_left = self.header_bytes(page).saturating_sub(in_page);
            let wanted = if header_left > 0 { header_left } else { self.bytes_wanted() };
            let (taken, remaining) = bytes.split_at(wanted.min(PAGE_BYTES - in_page).min(bytes.len()));
            bytes = remaining;
            self.next = self.next.advance(taken.len());

            let is_field = header_left > 0 || matches!(self.expected, Expected::Record);
            if is_field {
                self.field.extend_from_slice(taken);
                if taken.len() < wanted {
                    continue;
                }
                if header_left > 0 {
                    self.expected = self.after_header(page).unwrap_or(Expected::Unknown);
                } else {
                    self.begin_record();
                }
                self.field.clear();
            } else if let Expected::Rest(rest) = self.expected {
                let room = HEAD_BYTES - self.head.len();
                self.head.extend_from_slice(&taken[..taken.len().min(room)]);
                self.expected = Expected::Rest(rest - taken.len() as u64);
            }
            self.finish_step(&mut on_record);
        }
    }

    /// Size of the header of the page that begins at `page`. The first page of a segment has a longer one.
    fn header_bytes(&self, page: Lsn) -> usize {
        if page == self.segment_size.start_of(page) { FIRST_PAGE_HEADER_BYTES } else { PAGE_HEADER_BYTES }
    }

    /// Number of bytes that complete what is expected, outside of page headers.
    fn bytes_wanted(&self) -> usize {
        match self.expected {
            Expected::Unknown => PAGE_BYTES,
            Expected::Record => ALIGNMENT - self.field.len(),
            Expected::Rest(rest) => usize::try_from(rest).unwrap_or(PAGE_BYTES),
        }
    }

    /// Begins the record whose first word is in `field`.
    fn begin_record(&mut self) {
        self.expected = self.after_length().unwrap_or(Expected::Unknown);
        self.start = Some(Lsn::new(self.next.get() - ALIGNMENT as u64));
        self.head.clone_from(&self.field);
    }

    /// Moves the complete end, and reports a record that has ended with the last step.
    fn finish_step(&mut self, on_record: &mut impl FnMut(Lsn, &[u8])) {
        match self.expected {
            Expected::Unknown => {
                self.complete = self.next;
                self.start = None;
            }
            Expected::Rest(0) => {
                self.complete = self.next;
                self.expected = Expected::Record;
                if let Some(start) = self.start.take() {
                    on_record(start, &self.head);
                }
            }
            Expected::Record => self.start = None,
            Expected::Rest(_) => {}
        }
    }

    /// Returns what follows the page header in `field`, or `None` if that is not the header of `page`.
    ///
    /// If the page continues no record, an unfinished record before it is abandoned. A server does that after a crash.
    fn after_header(&self, page: Lsn) -> Option<Expected> {
        let flags = u16::from_ne_bytes(self.field_bytes(2)?);
        let address = u64::from_ne_bytes(self.field_bytes(8)?);
        let rest = Expected::Rest(padded(u32::from_ne_bytes(self.field_bytes(16)?)));
        (address == page.get()).then_some(if flags & CONTINUES_RECORD == 0 { Expected::Record } else { rest })
    }

    /// Returns what follows the first word of a record, which is in `field`. Returns `None` if its length is too small.
    fn after_length(&self) -> Option<Expected> {
        let length = u32::from_ne_bytes(self.field_bytes(0)?);
        (length >= RECORD_HEADER_BYTES).then(|| Expected::Rest(padded(length) - ALIGNMENT as u64))
    }

    fn field_bytes<const N: usize>(&self, index: usize) -> Option<[u8; N]> {
        self.field.get(index..)?.first_chunk().copied()
    }
}

fn padded(length: u32) -> u64 {
    u64::from(length).next_multiple_of(ALIGNMENT as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: usize = 16 << 20;

    /// Returns two pages: a record of 30 bytes, and one that lacks 100 bytes at the end of the first page.
    fn pages(second_flags: u16) -> Vec<u8> {
        let mut wal = vec![0; 2 * PAGE_BYTES];
        let mut put = |index: usize, bytes: &[u8]| wal[index..index + bytes.len()].copy_from_slice(bytes);
        put(8, &(START as u64).to_ne_bytes());
        put(40, &30_u32.to_ne_bytes());
        put(72, &(8_192 - 72 + 100_u32).to_ne_bytes());
        put(PAGE_BYTES + 2, &second_flags.to_ne_bytes());
        put(PAGE_BYTES + 8, &((START + PAGE_BYTES) as u64).to_ne_bytes());
        put(PAGE_BYTES + 16, &100_u32.to_ne_bytes());
        put(PAGE_BYTES + 24, &48_u32.to_ne_bytes());
        wal
    }

    #[track_caller]
    fn check(wal: &[u8], range: std::ops::Range<usize>, expected: usize) {
        for piece_bytes in [1, 7, wal.len()] {
            let mut ends = RecordEnds::new(Lsn::ZERO.advance(START + range.start), SegmentSize::DEFAULT);
            wal[range.clone()].chunks(piece_bytes).for_each(|piece| ends.push(piece));
            assert_eq!(ends.complete(), Lsn::ZERO.advance(START + expected));
        }
    }

    #[test]
    fn record_is_complete_only_with_its_last_byte() {
        let wal = pages(CONTINUES_RECORD);
        for (length, complete) in [(69, 0), (72, 72), (8_192, 72), (8_315, 72), (8_320, 8_320), (9_000, 9_000)] {
            check(&wal, 0..length, complete);
        }
    }

    #[test]
    fn walk_reports_only_records_that_it_has_seen_whole() {
        let walk = |flags, from: usize| {
            let (mut ends, mut seen) = (RecordEnds::new(Lsn::ZERO.advance(START + from), SegmentSize::DEFAULT), vec![]);
            for piece in pages(flags)[from..].chunks(7) {
                ends.walk(piece, |start, head| seen.push((start.get() - START as u64, head.len())));
            }
            seen
        };
        assert_eq!(walk(CONTINUES_RECORD, 0), [(40, 32), (72, HEAD_BYTES)]);
        assert_eq!(walk(CONTINUES_RECORD, 101), []);
        assert_eq!(walk(0, 0), [(40, 32), (8_216, 48)], "the second one was abandoned");
    }

    #[test]
    fn walk_starts_within_a_record() {
        check(&pages(CONTINUES_RECORD), 101..8_300, 8_192);
        check(&pages(CONTINUES_RECORD), 8_192..8_324, 8_320);
    }

    #[test]
    fn abandoned_record_ends_with_the_first_record_of_the_next_page() {
        check(&pages(0), 0..8_260, 72);
        check(&pages(0), 0..8_264, 8_264);
    }
}
