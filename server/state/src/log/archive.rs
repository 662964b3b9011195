//! The archive in a log's state: the root of the log's old part, and an outline of it.
//!
//! ```text
//!   start                               archive end                end
//!     │ extents: chunks, or objects         │ entries of the journal │
//!     │ offsets may lack records │ no gaps                           │
//!                             gaps end
//! ```
//!
//! Only the leader computes an archive, in a *pass*. One command commits it, so that all replicas stay equal.

use std::sync::{Arc, LazyLock};

use quipu_formats::stored::{self, Span};
use quipu_protocol::chunk_list::ChunkRef;
use quipu_protocol::v1::{ArchiveSummary, KeyCompaction};
use quipu_protocol::{CheckpointId, Offset};
use quipu_raft::machine::MachineError;

use super::offsets::{MAX_APPENDED_BYTES, MAX_OFFSET};

/// An archive whose numbers agree with each other. Cheap to clone.
#[derive(Clone, Debug, PartialEq, derive_more::Deref)]
#[deref(forward)]
pub struct Archive(Arc<stored::Archive>);

impl Default for Archive {
    fn default() -> Self {
        static NONE: LazyLock<Arc<stored::Archive>> = LazyLock::new(Arc::default);
        Self(Arc::clone(&NONE))
    }
}

impl Archive {
    pub(super) fn checked(archive: stored::Archive) -> Result<Self, MachineError> {
        let archive = Self(Arc::new(archive));
        let KeyCompaction { gaps_end, compacted_end, tombstones_from } = archive.compaction();
        let spans = || archive.outline.iter();
        let is_valid = [tombstones_from, compacted_end, gaps_end, archive.end, MAX_OFFSET].is_sorted()
            && archive.stored_end <= archive.end
            && spans().all(|span| span.start < span.end)
            && spans().flat_map(|span| [span.start, span.end]).chain([archive.end]).is_sorted()
            && spans().map(|span| u128::from(span.bytes)).sum::<u128>() <= MAX_APPENDED_BYTES.into()
            && archive.root().is_some() != archive.outline.is_empty();
        is_valid
            .then_some(archive)
            .ok_or_else(|| MachineError::new("a log's archive", "its numbers contradict each other"))
    }

    /// The pass that has written it, and the root of its chunks; `None` if it has no records.
    pub fn root(&self) -> Option<(CheckpointId, ChunkRef)> {
        Some((CheckpointId::new(self.pass), ChunkRef { hash: self.root[..].try_into().ok()?, bytes: self.root_bytes }))
    }

    /// Offset at which the archive ends, and the entries of the journal take over.
    pub fn end(&self) -> Offset {
        Offset::new(self.end)
    }

    /// The part of the log that key compaction has changed. All its offsets are 0 before the first compaction.
    pub fn compaction(&self) -> KeyCompaction {
        self.compaction.unwrap_or_default()
    }

    /// Size of the batches from `offset` on. An estimate inside a span.
    pub(crate) fn bytes_from(&self, offset: Offset) -> u64 {
        let part = |span: &Span| {
            let later = span.end.saturating_sub(offset.get().max(span.start));
            u64::try_from(u128::from(span.bytes) * u128::from(later) / u128::from(span.end - span.start))
                .unwrap_or(span.bytes)
        };
        self.outline.iter().map(part).sum()
    }

    /// The archive's end, its local and stored sizes in bytes, and its key compaction; `None` if it has no records.
    pub fn summary(&self) -> Option<ArchiveSummary> {
        self.root().map(|_| ArchiveSummary {
            end: self.end,
            local_bytes: self.bytes_from(Offset::ZERO).saturating_sub(self.stored_bytes),
            stored_bytes: self.stored_bytes,
            compaction: self.compaction,
        })
    }
}
