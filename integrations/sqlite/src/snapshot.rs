//! A snapshot of the database as of one moment. It does not block commits: before a commit overwrites a page that the
//! snapshot has not copied yet, the old content is saved in memory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::directory::private_file;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::pages::{Pages, Summary};

/// The pages of the database as of one moment. They can be copied once, in their order.
pub(crate) struct Snapshot {
    pages: Arc<Pages>,
    summary: Summary,
    copy: Mutex<CopyProgress>,
}

#[derive(Default)]
struct CopyProgress {
    /// Number of pages that have been copied, from the first one on.
    copied_pages: u32,
    /// Old content of the pages that were overwritten before they were copied, by their numbers.
    preserved: BTreeMap<u32, io::Result<Box<[u8; PAGE_BYTES]>>>,
}

/// Error of copying a snapshot: a page of the database is damaged, or the output cannot be written.
pub(crate) enum CopyError {
    Damaged(io::Error),
    Output(io::Error),
}

impl Snapshot {
    pub(crate) fn new(pages: Arc<Pages>) -> Self {
        Self { summary: pages.summary(), pages, copy: Mutex::default() }
    }

    pub(crate) const fn summary(&self) -> Summary {
        self.summary
    }

    pub(crate) fn write_to(self: Arc<Self>, output: &mut dyn Write) -> Result<(), CopyError> {
        for number in 1..=self.summary.pages {
            let mut copy = self.copy.lock();
            let page = copy.preserved.remove(&number).unwrap_or_else(|| self.read(number));
            copy.copied_pages = number;
            drop(copy);
            let page = page.map_err(CopyError::Damaged)?;
            output.write_all(&*page).map_err(CopyError::Output)?;
        }
        Ok(())
    }

    /// Writes the snapshot to a new file at `path`, and syncs that. Removes the file after a failure.
    pub(crate) fn export(self: Arc<Self>, path: &Path) -> Result<(), Error> {
        let file = private_file().create_new(true).open(path).map_err(|error| Error::of_file(path, error))?;
        let Err(error) = self.write_synced(&file) else { return Ok(()) };
        // An incomplete file would pass for an export. The first error is the one to report.
        let _ = fs::remove_file(path);
        match error {
            CopyError::Damaged(error) => Err(Error::Damaged(Arc::new(error))),
            CopyError::Output(error) => Err(Error::of_file(path, error)),
        }
    }

    fn write_synced(self: Arc<Self>, file: &File) -> Result<(), CopyError> {
        let mut output = BufWriter::new(file);
        self.write_to(&mut output)?;
        output.flush().map_err(CopyError::Output)?;
        file.sync_all().map_err(CopyError::Output)
    }

    /// Keeps a page that is about to change. If it is damaged, only this snapshot fails.
    pub(crate) fn preserve(&self, number: u32) {
        let mut copy = self.copy.lock();
        if copy.copied_pages < number && number <= self.summary.pages {
            copy.preserved.entry(number).or_insert_with(|| self.read(number));
        }
    }

    fn read(&self, number: u32) -> io::Result<Box<[u8; PAGE_BYTES]>> {
        let mut page = Box::new([0; PAGE_BYTES]);
        self.pages.read(number, &mut page)?;
        Ok(page)
    }
}
