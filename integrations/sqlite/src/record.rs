//! Format of the log's records. Numbers are big-endian.
//!
//! ```text
//!   "QSQ2" │ index: u32 │ database pages: u32 │ checksum: u64 │ ( page number: u32 │ 4,096 bytes ) × 1 … 128
//! ```
//!
//! A group of transactions is one or more records with the indexes 0, 1, …. The last record commits the group, and has
//! the database's size and [checksum](crate::pages). In the other records both fields are 0. A record with the index 0
//! abandons an unfinished group before it.

use std::collections::BTreeMap;
use std::io;

use quipu_sdk::Bytes;

use crate::error::{OTHER_WRITER, invalid};
use crate::limits::{MAX_GROUP_RECORDS, PAGE_BYTES, RECORD_PAGES};
use crate::pages::Summary;

const MAGIC: [u8; 4] = *b"QSQ2";
const HEADER_BYTES: usize = 20;
const ENTRY_BYTES: usize = 4 + PAGE_BYTES;
/// Size of the largest record.
pub(crate) const MAX_RECORD_BYTES: usize = HEADER_BYTES + RECORD_PAGES * ENTRY_BYTES;

/// Effect of a group of transactions on the database file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Last content of each changed page, by its number. The first page has the number 1.
    pub(crate) pages: BTreeMap<u32, Vec<u8>>,
    /// Size and checksum of the database after the change.
    pub(crate) after: Summary,
}

impl Changes {
    /// Encodes one record at a time. Returns none if no page has changed.
    pub(crate) fn into_records(self) -> impl Iterator<Item = Record> {
        let mut pages = self.pages.into_iter();
        let mut index = 0_u32;
        std::iter::from_fn(move || {
            let count = pages.len().min(RECORD_PAGES);
            if count == 0 {
                return None;
            }
            let is_last = count == pages.len();
            let after = if is_last { self.after } else { Summary::default() };
            let mut bytes = Vec::with_capacity(HEADER_BYTES + count * ENTRY_BYTES);
            bytes.extend_from_slice(&MAGIC);
            bytes.extend_from_slice(&index.to_be_bytes());
            bytes.extend_from_slice(&after.pages.to_be_bytes());
            bytes.extend_from_slice(&after.checksum.to_be_bytes());
            for (number, page) in pages.by_ref().take(count) {
                bytes.extend_from_slice(&number.to_be_bytes());
                bytes.extend_from_slice(&page);
            }
            index += 1;
            Some(Record(bytes.into()))
        })
    }
}

/// A valid record.
#[derive(Clone, Debug)]
pub(crate) struct Record(Bytes);

impl Record {
    pub(crate) fn decode(bytes: Bytes) -> io::Result<Self> {
        if !bytes.starts_with(&MAGIC) {
            let start = bytes[..bytes.len().min(MAGIC.len())].escape_ascii();
            return Err(invalid(format!("a record begins with \"{start}\": expected \"QSQ2\". {OTHER_WRITER}")));
        }
        let length = bytes.len();
        let has_whole_pages = length > HEADER_BYTES && (length - HEADER_BYTES).is_multiple_of(ENTRY_BYTES);
        if !has_whole_pages || length > MAX_RECORD_BYTES {
            return Err(invalid(format!("a record has {length} bytes: expected 1 to {RECORD_PAGES} whole pages")));
        }
        let record = Self(bytes);
        if record.index() >= MAX_GROUP_RECORDS {
            let index = record.index();
            return Err(invalid(format!("a record has the index {index}: expected less than {MAX_GROUP_RECORDS}")));
        }
        // Only the record that commits a group states the size of the database.
        let last_page = record.commit().map_or(u32::MAX, |after| after.pages);
        if let Some((number, _)) = record.pages().find(|(number, _)| !(1..=last_page).contains(number)) {
            return Err(invalid(format!("a record has page {number}: expected 1 to {last_page}")));
        }
        Ok(record)
    }

    /// Position in its group.
    pub(crate) fn index(&self) -> usize {
        number_at(&self.0, 4) as usize
    }

    /// Returns the size and checksum of the database after the group, if this record commits it.
    pub(crate) fn commit(&self) -> Option<Summary> {
        let checksum = u64::from(number_at(&self.0, 12)) << 32 | u64::from(number_at(&self.0, 16));
        let pages = number_at(&self.0, 8);
        (pages > 0).then_some(Summary { pages, checksum })
    }

    pub(crate) fn pages(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let (entries, _) = self.0[HEADER_BYTES..].as_chunks::<ENTRY_BYTES>();
        entries.iter().map(|entry| (number_at(entry, 0), &entry[4..]))
    }

    pub(crate) const fn bytes(&self) -> &Bytes {
        &self.0
    }
}

/// Reads a big-endian number. Requires `at + 4 <= bytes.len()`.
const fn number_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

#[cfg(test)]
impl Changes {
    /// Returns a database of `count` pages that are filled with `byte`.
    pub(crate) fn filled(count: u32, byte: u8) -> Self {
        let hashes = crate::pages::Hashes::of_stream(&mut io::repeat(byte), count, &mut io::sink()).unwrap();
        Self { pages: (1..=count).map(|number| (number, vec![byte; PAGE_BYTES])).collect(), after: hashes.summary() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_keeps_its_pages_and_only_its_last_record_commits() {
        for (count, commits) in [(0, &[][..]), (1, &[Some(1)]), (128, &[Some(128)]), (257, &[None, None, Some(257)])] {
            let decode = |record: Record| Record::decode(record.0).unwrap();
            let records: Vec<Record> = Changes::filled(count, 7).into_records().map(decode).collect();
            assert_eq!(records.iter().map(|record| Some(record.commit()?.pages)).collect::<Vec<_>>(), commits);
            assert!(records.iter().map(Record::index).eq(0..commits.len()));
            let pages = records.iter().flat_map(Record::pages).map(|(number, page)| (number, page.to_vec()));
            assert!(pages.eq(Changes::filled(count, 7).pages));
        }
    }

    #[test]
    fn format_is_stable_and_malformed_records_are_rejected() {
        let valid = Changes::filled(2, 7).into_records().next().unwrap().0;
        assert_eq!(&valid[..12], b"QSQ2\0\0\0\0\0\0\0\x02");
        assert_eq!(valid[12..20], Changes::filled(2, 7).after.checksum.to_be_bytes());
        assert_eq!(&valid[20..25], b"\0\0\0\x01\x07");
        for length in [0, 3, 4, HEADER_BYTES, HEADER_BYTES + 1, valid.len() - 1] {
            assert!(Record::decode(valid.slice(..length)).is_err(), "{length} bytes");
        }
        for (at, byte, message) in [(3, b'3', "QSQ3"), (4, 1, "index"), (23, 0, "page 0"), (23, 3, "page 3")] {
            let mut bytes = valid.to_vec();
            bytes[at] = byte;
            let error = Record::decode(bytes.into()).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
