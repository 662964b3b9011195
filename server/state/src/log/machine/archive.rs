//! Commands to a log's archive, and the conditions under which a rewrite is committed.
//!
//! Invariant: Key compaction removes no record at or after a hold or a checkpoint.

use quipu_formats::stored;
use quipu_formats::stored::archive_command::Action;
use quipu_protocol::{Index, Offset, Term, Timestamp, point};
use quipu_raft::machine::MachineError;
use quipu_raft::types::{LogReply, RewriteId, RewriteRefusal};
use quipu_storage::Kv;
use quipu_storage::journal::{EntryId, ReplicaKey};

use super::{LogMachine, unknown};
use crate::log::archive::Archive;
use crate::log::offsets::{OffsetRow, RecentRows};

impl LogMachine {
    pub(super) fn run_archive_command(&mut self, command: stored::ArchiveCommand) -> Result<LogReply, MachineError> {
        match command.action.ok_or_else(|| unknown("a command to the archive"))? {
            Action::Begin(begin) => {
                let id = RewriteId::new(self.pins.issue().get());
                self.archive.begin_rewrite(id, begin);
                Ok(LogReply::RewriteBegun(id))
            }
            Action::Commit(mut commit) => {
                let new = Archive::checked(commit.archive.take().unwrap_or_default())?;
                Ok(LogReply::RewriteCommitted(self.commit_rewrite(new, &commit)))
            }
            Action::Abort(id) => {
                self.archive.abort_rewrite(RewriteId::new(id));
                Ok(LogReply::None)
            }
            Action::Swept(id) => {
                self.archive.mark_swept(RewriteId::new(id));
                Ok(LogReply::None)
            }
        }
    }

    /// Replaces the archive with the `new` one. The leader has planned the rewrite from an older state, so the holds
    /// and the log's end are checked again.
    fn commit_rewrite(&mut self, new: Archive, commit: &stored::CommitRewrite) -> Result<(), RewriteRefusal> {
        let compacted_end = Offset::new(new.compaction().compacted_end);
        let passes_hold = commit.compacts && self.holds().iter().any(|hold| hold.offset < compacted_end);
        if passes_hold {
            point!("compaction-overtaken-by-a-hold");
            return Err(RewriteRefusal::Held);
        }
        let imported_start = commit.imported_start.map(Offset::new);
        let fits = match imported_start {
            Some(start) => self.accepts_imported_records() && start <= new.end(),
            None => new.end() <= self.stable_end(),
        };
        if !fits || new.end() < self.archive().end() {
            return Err(RewriteRefusal::OutOfRange);
        }
        self.archive.commit_rewrite(new)?;
        if let Some(start) = imported_start {
            self.extend_to_archive(start);
        }
        assert!(self.archive().end() <= self.end, "the archive ends at {}, after {}", self.archive().end(), self.end);
        Ok(())
    }

    /// Returns true if a restore may still add records: it has not ended, all records of the log are in the archive,
    /// and there is no hold.
    fn accepts_imported_records(&self) -> bool {
        self.restored_by == 0 && self.archive().end() == self.end && self.holds().is_empty()
    }

    /// Extends the log over an archive that a restore has imported. Its range then reaches from `start` to the
    /// archive's end.
    fn extend_to_archive(&mut self, start: Offset) {
        self.start = self.start.max(start);
        self.end = self.archive().end();
        self.bytes = self.bytes.max(self.archive().bytes_from(Offset::ZERO));
        self.history.appended_at = self.time.by_clock(self.time.now());
        self.rows = RecentRows::default();
    }

    /// Returns the span of the archive's outline that contains `offset`, as a row. The row has the age and the position of
    /// the span's last byte, so that no retention limit deletes the span early.
    pub(super) fn archived_row(&self, offset: Offset, kv: &dyn Kv, key: ReplicaKey) -> Result<OffsetRow, MachineError> {
        let span = self.archive().outline.iter().find(|span| span.end > offset.get());
        let span = span.ok_or_else(|| MachineError::new("the archive", format!("it lacks offset {offset}")))?;
        let base = offset.min(Offset::new(span.start));
        let later_bytes = self.bytes_from(Offset::new(span.end), kv, key)?;
        Ok(OffsetRow {
            entry: EntryId { term: Term::new(0), index: Index::new(0) },
            base,
            records: span.end - base.get(),
            skipped: Vec::new(),
            time: Timestamp::new(span.time),
            clock: Timestamp::new(span.clock),
            position: self.bytes.saturating_sub(later_bytes + 1),
            newest: Timestamp::new(span.newest),
        })
    }
}
