//! The file that one connection of SQLite sees: the verified pages of the database, and above them those that it has written.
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
    written: BTreeMap<u32, Vec<u8>>,
    /// Size of the database with them.
    pages: u32,
    /// The first failure. The caller of SQLite may have ignored its error, and have drawn wrong conclusions.
    failure: Option<Failure>,
}

impl Overlay {
    pub(crate) fn new(base: Arc<Pages>) -> Self {
        Self { pages: base.summary().pages, base, written: BTreeMap::new(), failure: None }
    }

    pub(crate) fn is_above(&self, pages: &Arc<Pages>) -> bool {
        Arc::ptr_eq(&self.base, pages)
    }

    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failure.clone()
    }

    pub(crate) fn bytes(&self) -> u64 {
        size_of_pages(self.pages)
    }

    /// Fills `buffer`, which has to be a part of one page. Returns false, and zeros, beyond the end.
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

    /// Removes the written pages, and returns those that differ from the database's. The connection may be used again
    /// once the database has them.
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

    fn fail(&mut self, failure: Failure) -> Failure {
        self.failure.get_or_insert(failure).clone()
    }
}

/// Number of the page with the byte at `offset`, and its position in that page.
fn place_of(offset: u64) -> (u32, usize) {
    let number = u32::try_from(offset / PAGE_BYTES as u64 + 1).unwrap_or(u32::MAX);
    (number, usize::try_from(offset % PAGE_BYTES as u64).expect("is less than a page"))
}
