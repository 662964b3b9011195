//! The database as of one moment. A snapshot holds no lock: it gets the old content of each page that is overwritten before
//! it was copied.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::limits::PAGE_BYTES;
use crate::pages::{Pages, Summary};

/// See the module.
pub(crate) struct Snapshot {
    pages: Arc<Pages>,
    summary: Summary,
    copy: Mutex<CopyProgress>,
}

#[derive(Default)]
struct CopyProgress {
    copied_pages: u32,
    /// Old content of later pages that were overwritten.
    preserved: BTreeMap<u32, io::Result<Box<[u8; PAGE_BYTES]>>>,
}

/// The side of a copy on which it has failed.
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
            output.write_all(&*page.map_err(CopyError::Damaged)?).map_err(CopyError::Output)?;
        }
        Ok(())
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
