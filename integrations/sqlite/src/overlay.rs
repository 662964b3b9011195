//! The file that one SQLite connection sees: the verified pages of the database, overlaid with the pages that the
//! connection has written.
//!
//! Written pages stay in memory. So dropping the connection undoes everything that the log has not acknowledged.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::error::{Failure, invalid};
use crate::limits::{MAX_GROUP_PAGES, PAGE_BYTES};
use crate::pages::{PageHash, Pages, Summary, size_of_pages};
use crate::record::Changes;

/// The database as one connection sees it.
pub(crate) struct Overlay {
    base: Arc<Pages>,
    /// The pages that the connection has written, by their numbers. The first page has the number 1.
    written: BTreeMap<u32, Vec<u8>>,
    /// Number of pages of the database, including the written ones.
    pages: u32,
    /// The first failure of a read or a write. It is kept because the user's closure may ignore SQLite's error, and go
    /// on with wrong results.
    failure: Option<Failure>,
}

impl Overlay {
    pub(crate) fn new(base: Arc<Pages>) -> Self {
        Self { pages: base.summary().pages, base, written: BTreeMap::new(), failure: None }
    }

    /// Returns true if `pages` is the file below this overlay.
    pub(crate) fn is_based_on(&self, pages: &Arc<Pages>) -> bool {
        Arc::ptr_eq(&self.base, pages)
    }

    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failure.clone()
    }

    pub(crate) fn bytes(&self) -> u64 {
        size_of_pages(self.pages)
    }

    /// Reads the bytes at `offset` into `buffer`, and returns true. They must lie within one page. If `offset` is
    /// beyond the end of the database, fills `buffer` with zeros and returns false.
    pub(crate) fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<bool, Failure> {
        if offset >= self.bytes() {
            buffer.fill(0);
            return Ok(false);
        }
        let (number, start) = place_of(offset);
        let range = start..start + buffer.len();
        if range.end > PAGE_BYTES {
            return Err(self.fail(Failure::OtherPageSize));
        }
        if let Some(page) = self.written.get(&number) {
            buffer.copy_from_slice(&page[range]);
            return Ok(true);
        }
        let mut page = [0; PAGE_BYTES];
        if number <= self.base.summary().pages {
            self.base.read(number, &mut page).map_err(|error| self.fail(Failure::Damaged(Arc::new(error))))?;
        }
        buffer.copy_from_slice(&page[range]);
        Ok(true)
    }

    /// Keeps one whole `page` in memory. Fails for any other range of bytes, and if too many pages were written.
    pub(crate) fn write(&mut self, offset: u64, page: &[u8]) -> Result<(), Failure> {
        let (number, start) = place_of(offset);
        if start != 0 || page.len() != PAGE_BYTES {
            return Err(self.fail(Failure::OtherPageSize));
        }
        if self.written.len() >= MAX_GROUP_PAGES && !self.written.contains_key(&number) {
            return Err(self.fail(Failure::TooLarge));
        }
        let written = self.written.entry(number).or_default();
        page.clone_into(written);
        self.pages = self.pages.max(number);
        Ok(())
    }

    pub(crate) fn truncate(&mut self, bytes: u64) {
        self.pages = u32::try_from(bytes.div_ceil(PAGE_BYTES as u64)).unwrap_or(u32::MAX);
        self.written.split_off(&self.pages.saturating_add(1));
    }

    /// Removes the written pages from the overlay, and returns those that differ from the pages in the file. The
    /// connection must not be used again until these changes have been written to the file.
    pub(crate) fn take_changes(&mut self) -> io::Result<Changes> {
        let mut pages = std::mem::take(&mut self.written);
        self.base.with_hashes(|hashes| {
            let mut changed = Vec::new();
            for (number, page) in &pages {
                let written = PageHash::of(*number, page);
                // A rollback writes the old content again.
                if hashes.get(*number) != Some(written.hash) {
                    changed.push(written);
                }
            }
            pages.retain(|number, _| changed.binary_search_by_key(number, |page| page.number).is_ok());
            let after = Summary { pages: self.pages, checksum: hashes.checksum_after(self.pages, &changed)? };
            if changed.is_empty() && after != hashes.summary() {
                return Err(invalid(format!("the size has changed to {} pages, but no page has", after.pages)));
            }
            Ok(Changes { pages, after })
        })
    }

    /// Records `failure` unless there was an earlier one, and returns the first failure.
    fn fail(&mut self, failure: Failure) -> Failure {
        self.failure.get_or_insert(failure).clone()
    }
}

/// Number of the page with the byte at `offset`, and its position in that page.
fn place_of(offset: u64) -> (u32, usize) {
    let number = u32::try_from(offset / PAGE_BYTES as u64 + 1).unwrap_or(u32::MAX);
    (number, usize::try_from(offset % PAGE_BYTES as u64).expect("is less than a page"))
}
