//! The amount of some entries, in the two units by which copying them takes time.

use std::ops::AddAssign;

use openraft::EntryPayload;

use super::Entry;

/// The amount of some entries, or of a chunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Size of the entries' commands, or of the chunk, in bytes.
    pub bytes: u64,
    /// Number of entries; 0 for a chunk.
    pub entries: u64,
}

impl Volume {
    pub(crate) fn of(entries: &[Entry]) -> Self {
        let bytes: usize = entries.iter().map(payload_bytes).sum();
        Self { bytes: bytes as u64, entries: entries.len() as u64 }
    }

    /// Returns what is left in each unit after taking away `other`.
    pub(crate) const fn saturating_sub(self, other: Self) -> Self {
        Self { bytes: self.bytes.saturating_sub(other.bytes), entries: self.entries.saturating_sub(other.entries) }
    }
}

impl AddAssign for Volume {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.entries += other.entries;
    }
}

/// Size of an entry's command in bytes. Other entries count as empty.
pub(crate) fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.length(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}
