//! The pages of the database file, each with a hash in memory. No page is read without a check of its hash.
//!
//! The hashes are computed from the log's records and checkpoints. Only a start computes them from the file, and
//! accepts them if they match the file's label. Their sum is the *checksum* of the database. Each commit, each
//! checkpoint and the label state that checksum.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use twox_hash::XxHash3_64;

use crate::error::invalid;
use crate::limits::{MAX_GROUP_PAGES, PAGE_BYTES};

/// Largest number of pages by which one group grows a database. SQLite does not write all free ones.
#[expect(clippy::cast_possible_truncation, reason = "a constant far below the bound")]
const MAX_GROWTH: u32 = 2 * MAX_GROUP_PAGES as u32;

/// Identifies the content of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) pages: u32,
    pub(crate) checksum: u64,
}

/// The hash of each page, and their sum.
#[derive(Default)]
pub(crate) struct Hashes {
    /// The hash of page `n` is at index `n - 1`, because SQLite numbers its pages from 1.
    by_position: Vec<u64>,
    checksum: u64,
}

/// The number of a page, and the hash of its content.
#[derive(Clone, Copy)]
pub(crate) struct PageHash {
    pub(crate) number: u32,
    pub(crate) hash: u64,
}

/// A database file whose pages are checked at each read.
pub(crate) struct Pages {
    file: File,
    hashes: RwLock<Hashes>,
    /// Called at the first damage.
    on_damage: Box<dyn Fn() + Send + Sync>,
    /// True once damage has been reported, or the file has been replaced. No further damage is reported then.
    ignores_damage: AtomicBool,
}

/// Returns the hash of a page. The page's number is the seed, so that a page in the wrong place is detected.
pub(crate) fn hash_of(number: u32, page: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(number.into(), page)
}

pub(crate) fn size_of_pages(pages: u32) -> u64 {
    u64::from(pages) * PAGE_BYTES as u64
}

impl PageHash {
    pub(crate) fn of(number: u32, page: &[u8]) -> Self {
        Self { number, hash: hash_of(number, page) }
    }
}

impl Hashes {
    /// Hashes the next `pages` pages of `input`, and passes them on to `output`.
    pub(crate) fn of_stream(input: &mut dyn Read, pages: u32, output: &mut dyn Write) -> io::Result<Self> {
        let mut hashes = Self::default();
        let mut page = [0; PAGE_BYTES];
        for number in 1..=pages {
            input.read_exact(&mut page)?;
            output.write_all(&page)?;
            let hash = hash_of(number, &page);
            hashes.by_position.push(hash);
            hashes.checksum = hashes.checksum.wrapping_add(hash);
        }
        Ok(hashes)
    }

    pub(crate) fn summary(&self) -> Summary {
        Summary { pages: u32::try_from(self.by_position.len()).unwrap_or(u32::MAX), checksum: self.checksum }
    }

    pub(crate) fn get(&self, number: u32) -> Option<u64> {
        self.by_position.get(number.checked_sub(1)? as usize).copied()
    }

    /// Returns the checksum that the database would have after it is resized to `pages` pages, and the `changed` pages
    /// are written. New pages that are not among `changed` count as filled with zeros.
    ///
    /// Fails if the numbers of `changed` do not ascend or exceed `pages`, or if the database grows by more than
    /// [`MAX_GROWTH`].
    pub(crate) fn checksum_after(&self, pages: u32, changed: &[PageHash]) -> io::Result<u64> {
        let before = self.summary().pages;
        if pages > before.saturating_add(MAX_GROWTH) {
            return Err(invalid(format!(
                "a group grows {before} pages to {pages}: expected at most {MAX_GROWTH} more"
            )));
        }
        let is_ascending = changed.is_sorted_by(|one, next| one.number < next.number);
        if !is_ascending || changed.last().is_some_and(|last| last.number > pages) {
            return Err(invalid(format!("the pages of a group do not ascend from 1 to at most {pages}")));
        }

        let mut checksum = self.checksum;
        for removed in self.by_position.iter().skip(pages as usize) {
            checksum = checksum.wrapping_sub(*removed);
        }
        for page in changed {
            // A new page replaces nothing.
            let replaced = self.get(page.number).unwrap_or(0);
            checksum = checksum.wrapping_sub(replaced).wrapping_add(page.hash);
        }
        for page in zero_pages(before, pages, changed) {
            checksum = checksum.wrapping_add(page.hash);
        }
        Ok(checksum)
    }

    /// Makes the change for which [`checksum_after`](Self::checksum_after) has returned `after.checksum`.
    fn change(&mut self, after: Summary, changed: &[PageHash]) {
        let before = self.summary().pages;
        self.by_position.resize(after.pages as usize, 0);
        for PageHash { number, hash } in zero_pages(before, after.pages, changed).chain(changed.iter().copied()) {
            self.by_position[number as usize - 1] = hash;
        }
        self.checksum = after.checksum;
    }
}

/// Numbers and hashes of the pages that a growth from `before` to `after` adds, and that are not `changed`.
fn zero_pages(before: u32, after: u32, changed: &[PageHash]) -> impl Iterator<Item = PageHash> {
    let added = (before..after).map(|position| position + 1);
    let unwritten = added.filter(|number| changed.binary_search_by_key(number, |page| page.number).is_err());
    unwritten.map(|number| PageHash::of(number, &[0; PAGE_BYTES]))
}

impl Pages {
    pub(crate) fn new(file: File, hashes: Hashes, on_damage: impl Fn() + Send + Sync + 'static) -> Self {
        Self { file, hashes: RwLock::new(hashes), on_damage: Box::new(on_damage), ignores_damage: false.into() }
    }

    pub(crate) fn summary(&self) -> Summary {
        self.hashes.read().summary()
    }

    pub(crate) fn with_hashes<T>(&self, look: impl FnOnce(&Hashes) -> T) -> T {
        look(&self.hashes.read())
    }

    /// Reads a page of the database. Any failure counts as damage.
    pub(crate) fn read(&self, number: u32, page: &mut [u8; PAGE_BYTES]) -> io::Result<()> {
        let expected = self.hashes.read().get(number);
        let outcome = self.file.read_exact_at(page, size_of_pages(number.saturating_sub(1)));
        let error = match outcome {
            Ok(()) if expected == Some(hash_of(number, page)) => return Ok(()),
            Ok(()) => invalid(format!("page {number} does not have the hash that follows from the log")),
            Err(error) => io::Error::new(error.kind(), format!("page {number} cannot be read: {error}")),
        };
        if !self.ignores_damage.swap(true, Ordering::SeqCst) {
            tracing::error!(%error, "the local file of a database is damaged, and is rebuilt from the log");
            (self.on_damage)();
        }
        Err(error)
    }

    /// Writes the `pages` of a group, whose numbers and hashes are `changed`. No read may run meanwhile, except of other pages.
    pub(crate) fn write<'a>(
        &self,
        pages: impl Iterator<Item = (u32, &'a [u8])>,
        changed: &[PageHash],
        after: Summary,
    ) -> io::Result<()> {
        let before = self.summary();
        for (number, page) in pages {
            self.file.write_all_at(page, size_of_pages(number - 1))?;
        }
        if after.pages != before.pages {
            self.file.set_len(size_of_pages(after.pages))?;
        }
        self.hashes.write().change(after, changed);
        Ok(())
    }

    /// Stops reporting damage, because another file has taken the place of this one.
    pub(crate) fn retire(&self) {
        self.ignores_damage.store(true, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character for each page, which fills it. `0` stands for zeros.
    fn hashes(pages: &str) -> Hashes {
        let bytes: Vec<u8> = pages.bytes().flat_map(|byte| [byte - b'0'; PAGE_BYTES]).collect();
        Hashes::of_stream(&mut &bytes[..], pages.len().try_into().unwrap(), &mut io::sink()).unwrap()
    }

    #[test]
    fn running_checksum_is_that_of_the_whole_file() {
        let mut running = hashes("123");
        for (after, numbers) in [("193", &[2][..]), ("193007", &[6]), ("53", &[1, 2]), ("5304", &[4])] {
            let expected = hashes(after);
            let changed: Vec<_> = numbers
                .iter()
                .map(|number| PageHash { number: *number, hash: expected.get(*number).unwrap() })
                .collect();
            let summary = expected.summary();
            assert_eq!(running.checksum_after(summary.pages, &changed).unwrap(), summary.checksum, "{after}");
            running.change(summary, &changed);
            assert_eq!(running.by_position, expected.by_position);
        }
        assert_ne!(hashes("12").summary(), hashes("21").summary());
    }

    #[test]
    fn group_with_impossible_numbers_is_refused() {
        for (pages, numbers) in [(u32::MAX, &[][..]), (2, &[3]), (2, &[2, 2])] {
            let changed: Vec<_> = numbers.iter().map(|number| PageHash { number: *number, hash: 0 }).collect();
            assert!(hashes("12").checksum_after(pages, &changed).is_err(), "{pages}, {numbers:?}");
        }
    }
}
