//! The next read of a copy to a new replica.
//!
//! openraft does not say for which replica it reads, so the connection to a learner announces its next read here. Only
//! that read yields to commits: a commit may depend on any entry that a voter lacks.

use std::sync::Arc;

use parking_lot::Mutex;

/// Size of the next read of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyRead {
    /// The read is as large as any other for a follower.
    Full,
    /// One of the two nodes is busy with appends, which have to wait while a part of the copy is processed.
    Short,
}

/// Index at which the copy continues, and the size of that read. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct NextCopied(Arc<Mutex<Option<(u64, CopyRead)>>>);

impl NextCopied {
    pub(crate) fn set(&self, index: u64, read: CopyRead) {
        *self.0.lock() = Some((index, read));
    }

    /// Returns the announced read if it begins at `start`.
    pub(super) fn read_from(&self, start: u64) -> Option<CopyRead> {
        let (index, read) = (*self.0.lock())?;
        (index == start).then_some(read)
    }
}
