//! Supports the copies of a log to new replicas: counts the appended entries, and records where a copy reads next.
//!
//! openraft does not say for which replica it reads, so the connection to a learner announces its next read here. Only
//! that read yields to commits: a commit may depend on any entry that a voter lacks.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::types::{Entry, Volume};

/// Size of the next read of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyRead {
    /// The read is as large as any other for a follower.
    Full,
    /// One of the two nodes is busy with appends, which have to wait while a part of the copy is processed.
    Short,
}

/// The shared facts of one replica. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Copies(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Index at which a copy continues, and the size of that read.
    next_read: Option<(u64, CopyRead)>,
    /// All entries that were appended since the replica was started.
    appended: Volume,
}

impl Copies {
    /// Announces that the next read from `index` on is for a copy.
    pub(crate) fn expect_read(&self, index: u64, read: CopyRead) {
        self.0.lock().next_read = Some((index, read));
    }

    /// Returns the announced read if it begins at `start`.
    pub(super) fn read_from(&self, start: u64) -> Option<CopyRead> {
        let (index, read) = self.0.lock().next_read?;
        (index == start).then_some(read)
    }

    pub(super) fn on_append(&self, entries: &[Entry]) {
        let volume = Volume::of(entries);
        self.0.lock().appended += volume;
    }

    /// Returns the volume of all entries that were appended since the replica was started.
    pub(crate) fn appended(&self) -> Volume {
        self.0.lock().appended
    }
}
