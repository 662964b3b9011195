//! Reads committed frames from SQLite's `-wal` file: <https://sqlite.org/fileformat2.html#walformat>.
//!
//! ```text
//!   header: magic │ version │ page size │ sequence │ salts │ checksum                    32 bytes
//!   frame:  page number │ database pages, in a commit │ salts │ checksum │ page     24 + 4,096 bytes
//! ```
//!
//! Each checksum continues the one before it. SQLite reports the number of committed frames, so that a
//! damaged frame is an error, and never looks like the end of the file.

use std::io::{self, Read, Seek, SeekFrom};

use crate::error::invalid;
use crate::limits::{MAX_GROUP_PAGES, PAGE_BYTES};
use crate::record::{Changes, number_at};

const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
const FRAME_BYTES: usize = FRAME_HEADER_BYTES + PAGE_BYTES;
/// Magic number of a file whose checksums use this machine's byte order.
const MAGIC: u32 = if cfg!(target_endian = "big") { 0x377f_0683 } else { 0x377f_0682 };
const VERSION: u32 = 3_007_000;

/// Position in a `-wal` file that only grows.
#[derive(Default)]
pub(crate) struct WalCursor {
    frames: u32,
    salts: [u32; 2],
    checksum: [u32; 2],
}

impl WalCursor {
    /// Number of frames that were read.
    pub(crate) const fn frames(&self) -> u32 {
        self.frames
    }

    /// Reads up to the frame `end`, which has to be a commit. Returns `None` if more than
    /// [`MAX_GROUP_PAGES`] have changed. After that or an error, the cursor is unusable.
    pub(crate) fn read(&mut self, mut wal: impl Read + Seek, end: u32) -> io::Result<Option<Changes>> {
        if end < self.frames {
            return Err(invalid(format!("the WAL has {end} frames: expected at least {}", self.frames)));
        }
        let mut changes = Changes::default();
        if end == self.frames {
            return Ok(Some(changes));
        }
        if self.frames == 0 {
            wal.rewind()?;
            self.read_header(&mut wal)?;
        }
        wal.seek(SeekFrom::Start(HEADER_BYTES as u64 + u64::from(self.frames) * FRAME_BYTES as u64))?;
        let mut frame = [0; FRAME_BYTES];
        while self.frames < end {
            wal.read_exact(&mut frame)?;
            self.accept(&frame)?;
            frame[FRAME_HEADER_BYTES..].clone_into(changes.pages.entry(number_at(&frame, 0)).or_default());
            changes.database_pages = number_at(&frame, 4);
            if changes.pages.len() > MAX_GROUP_PAGES {
                return Ok(None);
            }
        }
        if changes.database_pages == 0 {
            return Err(invalid(format!("frame {end} of the WAL is no commit")));
        }
        changes.pages.retain(|number, _| *number <= changes.database_pages);
        Ok(Some(changes))
    }

    fn read_header(&mut self, wal: &mut impl Read) -> io::Result<()> {
        let mut header = [0; HEADER_BYTES];
        wal.read_exact(&mut header)?;
        let found = (number_at(&header, 0), number_at(&header, 4), number_at(&header, 8) as usize);
        let expected = (MAGIC, VERSION, PAGE_BYTES);
        if found != expected {
            return Err(invalid(format!(
                "the WAL's magic, version and page size are {found:?}: expected {expected:?}"
            )));
        }
        (self.salts, self.checksum) = (pair_at(&header, 16), checksum([0, 0], &header[..24]));
        if self.checksum != pair_at(&header, 24) {
            return Err(invalid("the WAL's header has a wrong checksum".to_owned()));
        }
        Ok(())
    }

    fn accept(&mut self, frame: &[u8; FRAME_BYTES]) -> io::Result<()> {
        self.frames += 1;
        self.checksum = checksum(checksum(self.checksum, &frame[..8]), &frame[FRAME_HEADER_BYTES..]);
        if pair_at(frame, 8) != self.salts || pair_at(frame, 16) != self.checksum {
            return Err(invalid(format!("frame {} of the WAL has a wrong salt or checksum", self.frames)));
        }
        Ok(())
    }
}

const fn pair_at(bytes: &[u8], at: usize) -> [u32; 2] {
    [number_at(bytes, at), number_at(bytes, at + 4)]
}

fn checksum([mut first, mut second]: [u32; 2], bytes: &[u8]) -> [u32; 2] {
    for &[a, b, c, d, e, f, g, h] in bytes.as_chunks().0 {
        first = first.wrapping_add(u32::from_ne_bytes([a, b, c, d])).wrapping_add(second);
        second = second.wrapping_add(u32::from_ne_bytes([e, f, g, h])).wrapping_add(first);
    }
    [first, second]
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Cursor;

    use rusqlite::Connection;

    use super::*;

    /// Returns a WAL of SQLite with two commits, of 2 and 1 frames, and the database after them.
    fn sample() -> (Vec<u8>, Vec<u8>) {
        let directory = tempfile::tempdir().unwrap();
        let connection = Connection::open(directory.path().join("a")).unwrap();
        connection.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE t (x); INSERT INTO t VALUES (1)").unwrap();
        let wal = fs::read(directory.path().join("a-wal")).unwrap();
        drop(connection);
        (wal, fs::read(directory.path().join("a")).unwrap())
    }

    #[test]
    fn frames_give_the_file_that_sqlite_writes_itself() {
        let ((wal, database), mut cursor) = (sample(), WalCursor::default());
        let all = WalCursor::default().read(Cursor::new(&wal), 3).unwrap().unwrap();
        assert_eq!(all.database_pages, 2);
        assert_eq!(all.pages.into_values().flatten().collect::<Vec<u8>>(), database);

        let mut read = |end| cursor.read(Cursor::new(&wal), end).unwrap().unwrap().pages.into_keys().collect();
        let steps: [Vec<u32>; 4] = [0, 2, 2, 3].map(&mut read);
        assert_eq!(steps, [vec![], vec![1, 2], vec![], vec![2]]);
        assert!(cursor.read(Cursor::new(&wal), 2).is_err(), "a WAL that shrinks was accepted");
    }

    #[test]
    fn damage_is_an_error_and_no_shorter_wal() {
        let (wal, _) = sample();
        let read = |wal: &[u8], end| WalCursor::default().read(Cursor::new(wal), end);
        for at in (0..HEADER_BYTES + FRAME_HEADER_BYTES).chain((0..wal.len()).step_by(97)) {
            let mut damaged = wal.clone();
            damaged[at] ^= 1;
            assert!(read(&damaged, 3).is_err(), "a flipped bit in byte {at} was accepted");
            assert!(read(&wal[..at], 3).is_err(), "{at} bytes were accepted");
        }
        assert!(read(&wal, 1).unwrap_err().to_string().contains("no commit"));
    }
}
