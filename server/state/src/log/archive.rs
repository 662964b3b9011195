//! The *archive* holds a log's older records outside of the journal, in *extents*: runs of batches that are stored as
//! local chunks or as objects. The log's state has only the root of these chunks, and an outline.
//!
//! ```text
//!   start                               archive end                end
//!     │ extents: chunks, or objects         │ entries of the journal │
//!     │ offsets may lack records │ no gaps                           │
//!                             gaps end
//! ```
//!
//! Key compaction leaves three offsets in the archive, with `tombstones_from <= compacted_end <= gaps_end`:
//! - Before `tombstones_from`, expired tombstones may have been removed. A reader from there may miss deletions.
//! - Before `compacted_end`, superseded records were removed. The next compaction begins there.
//! - Before `gaps_end`, an offset may have no record.
//!
//! A compaction leaves `compacted_end` and `gaps_end` equal, unless `gaps_end` was larger already. That happens after a
//! restore: it imports the gaps of a compacted log, and raises only `gaps_end`.
//!
//! The *outline* merges the extents into a few spans with their sizes and times. Retention and the plan of rewrites
//! need nothing else, so that the state stays small. The full index is in the chunks below the root.
//!
//! An archive never changes. The leader writes the next one in a *rewrite*, for key compaction or for tiering. One command
//! commits it, so that all replicas stay equal. The module `machine::archive` applies these commands, and the module
//! `archived` reads the records.
//!
//! ```text
//!   begin ─▶ running ─┬▶ committed: its archive replaces the present one ─▶ swept
//!                     └▶ aborted, or ended by the next begin
//! ```

use std::sync::{Arc, LazyLock};

use quipu_formats::stored::{self, Span};
use quipu_protocol::Offset;
use quipu_protocol::chunk_list::ChunkRef;
use quipu_protocol::v1::{ArchiveSummary, KeyCompaction};
use quipu_raft::machine::MachineError;
use quipu_raft::types::{RewriteId, RewriteRefusal};

use super::offsets::{MAX_APPENDED_BYTES, MAX_OFFSET};

/// A validated archive. Cheap to clone.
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
    /// Checks an archive from a command or a snapshot.
    pub(super) fn checked(archive: stored::Archive) -> Result<Self, MachineError> {
        let archive = Self(Arc::new(archive));
        let KeyCompaction { gaps_end, compacted_end, tombstones_from } = archive.compaction();
        let are_ends_ordered = [tombstones_from, compacted_end, gaps_end, archive.end, MAX_OFFSET].is_sorted()
            && archive.stored_end <= archive.end;
        let has_root_for_records = archive.root().is_some() != archive.outline.is_empty();
        if !are_ends_ordered || !has_root_for_records || !archive.has_valid_outline() {
            return Err(MachineError::new("a log's archive", "its numbers contradict each other"));
        }
        Ok(archive)
    }

    /// Returns true if the spans are not empty, follow each other up to the archive's end, and have a possible size.
    fn has_valid_outline(&self) -> bool {
        let bounds = self.outline.iter().flat_map(|span| [span.start, span.end]);
        let bytes: u128 = self.outline.iter().map(|span| u128::from(span.bytes)).sum();
        self.outline.iter().all(|span| span.start < span.end)
            && bounds.chain([self.end]).is_sorted()
            && bytes <= MAX_APPENDED_BYTES.into()
    }

    /// Id of the rewrite that has written this archive; 0 for the empty archive of a log without rewrites.
    pub fn rewrite(&self) -> RewriteId {
        RewriteId::new(self.rewrite)
    }

    /// The root of the archive's chunks; `None` if the archive has no records.
    pub fn root(&self) -> Option<ChunkRef> {
        let hash = self.root[..].try_into().ok()?;
        Some(ChunkRef { hash, bytes: self.root_bytes })
    }

    /// Offset at which the archive ends, and the entries of the journal take over.
    pub fn end(&self) -> Offset {
        Offset::new(self.end)
    }

    /// The part of the log that key compaction has changed. All offsets in it are 0 before the first compaction.
    pub fn compaction(&self) -> KeyCompaction {
        self.compaction.unwrap_or_default()
    }

    /// Size of the batches from `offset` on. Inside a span, this assumes that all offsets have the same size.
    pub(crate) fn bytes_from(&self, offset: Offset) -> u64 {
        let bytes_in = |span: &Span| {
            let later_offsets = span.end.saturating_sub(offset.get().max(span.start));
            let bytes = u128::from(span.bytes) * u128::from(later_offsets) / u128::from(span.end - span.start);
            u64::try_from(bytes).unwrap_or(span.bytes)
        };
        self.outline.iter().map(bytes_in).sum()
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

/// The archive of a log, and the rewrites that replace it.
///
/// Invariant: `current.rewrite <= last_rewrite`, and `unswept_since <= last_rewrite`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ArchiveState {
    current: Archive,
    /// The last rewrite that has begun. Only this one can be committed.
    last_rewrite: RewriteId,
    /// True while `last_rewrite` is neither committed nor aborted.
    is_rewriting: bool,
    /// First rewrite that may have left unused objects in the store; `None` if there are none. A *sweep* deletes these
    /// objects.
    unswept_since: Option<RewriteId>,
}

impl ArchiveState {
    /// The archive, which is empty before the first rewrite.
    pub(super) fn current(&self) -> &Archive {
        &self.current
    }

    pub(super) fn running_rewrite(&self) -> Option<RewriteId> {
        self.is_rewriting.then_some(self.last_rewrite)
    }

    pub(super) fn unswept_since(&self) -> Option<RewriteId> {
        self.unswept_since
    }

    /// Begins the rewrite `id`, and so ends the one that is running.
    pub(super) fn begin_rewrite(&mut self, id: RewriteId, begin: stored::BeginRewrite) {
        assert!(id > self.last_rewrite, "rewrite {id} does not follow rewrite {}", self.last_rewrite);
        self.last_rewrite = id;
        self.is_rewriting = true;
        let may_leave_objects = begin.may_write_objects || self.current.stored_bytes > 0;
        if may_leave_objects && self.unswept_since.is_none() {
            self.unswept_since = Some(id);
        }
    }

    /// Makes `new` the archive, if the rewrite that has written it is still running. Only one rewrite runs at a time,
    /// so `new` is then based on the current archive.
    pub(super) fn commit_rewrite(&mut self, new: Archive) -> Result<(), RewriteRefusal> {
        if self.running_rewrite() != Some(new.rewrite()) {
            return Err(RewriteRefusal::Ended);
        }
        self.is_rewriting = false;
        self.current = new;
        Ok(())
    }

    pub(super) fn abort_rewrite(&mut self, id: RewriteId) {
        if id == self.last_rewrite {
            self.is_rewriting = false;
        }
    }

    /// Records that the store has no unused objects of the rewrites up to `id`.
    pub(super) fn mark_swept(&mut self, id: RewriteId) {
        // A later rewrite may have written objects, and the sweep after it has to look for them.
        if id == self.last_rewrite {
            self.unswept_since = None;
        }
    }

    /// Encodes the archive and its rewrites for a snapshot; `None` before the first rewrite.
    pub(super) fn snapshot(&self) -> Option<stored::ArchiveState> {
        if self.last_rewrite.get() == 0 {
            return None;
        }
        Some(stored::ArchiveState {
            archive: Some(stored::Archive::clone(&self.current)),
            last_rewrite: self.last_rewrite.get(),
            is_rewriting: self.is_rewriting,
            unswept_since: self.unswept_since.map_or(0, RewriteId::get),
        })
    }

    /// Takes the archive out of a snapshot, and checks it against the snapshot's `end` and `last_pin`.
    pub(super) fn from_snapshot(state: &mut stored::LogState) -> Result<Self, MachineError> {
        let Some(stored::ArchiveState { archive, last_rewrite, is_rewriting, unswept_since }) = state.archive.take()
        else {
            return Ok(Self::default());
        };
        let current = Archive::checked(archive.unwrap_or_default())?;
        let has_valid_ids =
            (1..=state.last_pin).contains(&last_rewrite) && current.rewrite.max(unswept_since) <= last_rewrite;
        if !has_valid_ids || current.end > state.end {
            let reason = format!("there cannot be the archive {} up to offset {}", current.rewrite, current.end);
            return Err(MachineError::new("the archive of a log's snapshot", reason));
        }
        Ok(Self {
            current,
            last_rewrite: RewriteId::new(last_rewrite),
            is_rewriting,
            unswept_since: (unswept_since > 0).then_some(RewriteId::new(unswept_since)),
        })
    }
}
