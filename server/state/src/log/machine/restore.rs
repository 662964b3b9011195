//! Exports a log's state for a backup, imports it in a restore, and resets it after the recovery of a cluster.
//!
//! A restored or recovered log continues a log of a former cluster, whose clients may still be running. To fence them,
//! the log issues new writer epochs, hold numbers and upload ids above a bound, `numbered_after`.
//!
//! The state uses log time, which means nothing outside of this log. So exported times are by the leader's wall clock:
//! `by_clock` converts them.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use quipu_formats::stored;
use quipu_protocol::{Offset, Timestamp, WriterEpoch, v1};
use quipu_raft::machine::MachineError;
use quipu_raft::types::{HoldState, LogReply};

use super::{LogMachine, check_id_headroom};
use crate::log::cursors::Cursors;
use crate::log::queue::{self, Queue};
use crate::log::writer::Writer;

impl LogMachine {
    /// Fences the clients of the former cluster: ends their writer epoch and their uploads, and issues new epochs, hold
    /// numbers and upload ids above `recovery.numbered_after`.
    ///
    /// Also trims the log to `recovery.start`, because the recovered replica lacks the records before it.
    pub(super) fn recover(&mut self, recovery: &stored::RecoverLog) -> Result<LogReply, MachineError> {
        let id_floor = check_id_headroom(recovery.numbered_after)?;
        self.numbered_after = self.numbered_after.max(id_floor);
        let wall_now = self.time.by_clock(self.time.now());
        self.writer.recover(WriterEpoch::new(id_floor), wall_now);
        self.cursors.recover(id_floor, &recovery.ends);
        self.checkpoints.end_uploads();
        let start = recovery.start.min(self.end.get());
        if start > self.start.get() {
            // A trim never passes an open transaction. So these are first moved to the new start, or dropped if no
            // record remains. The trim is forced: it ends the holds and checkpoints before the new start.
            self.transactions.limit_to(start..self.end.get());
            let forced_trim =
                stored::Trim { to: start, on_holds: stored::OnHolds::End.into(), ..stored::Trim::default() };
            self.trim(&forced_trim);
        }
        Ok(LogReply::None)
    }

    /// Time of the last trim, by the leader's wall clock. A backup uses it as the upper bound of the times of trimmed
    /// records.
    pub(in crate::log) fn trimmed_at(&self) -> Timestamp {
        self.history.trimmed_at
    }

    /// End of the records that came from a backup; 0 if the log was not restored.
    pub(in crate::log) fn restored_end(&self) -> Offset {
        self.history.restored_end
    }

    /// Exports the log's metadata for a backup. `bytes` is the size of the log's records. `earlier` is the state from a
    /// previous export: see [`v1::ExportLogRequest::earlier_state`].
    pub(in crate::log) fn export(&self, bytes: u64, earlier: Option<&stored::LogState>) -> v1::ExportLogResponse {
        // The lease and the recent request ids are left out: a reader of the backup could release the lease with
        // them.
        let writer = self.writer.snapshot().map(|writer| stored::Writer { recent: Vec::new(), lease: None, ..writer });
        let mut state = stored::LogState { level: self.level.get().get(), writer, ..Default::default() };
        self.cursors.snapshot(&mut state);
        for cursor in &mut state.cursors {
            cursor.committed_at = self.time.by_clock(Timestamp::new(cursor.committed_at)).get();
            cursor.queue = self.cursors.queue(&cursor.name).map(Queue::export);
        }
        if let Some(earlier) = earlier {
            state.cursors = carried_or_earlier(state.cursors, &earlier.cursors);
        }
        let describe = |cursor: &stored::Cursor| v1::ExportedCursor {
            name: cursor.name.clone(),
            of: cursor.of,
            committed_at: cursor.committed_at,
        };
        let oldest_open = self.transactions.open().values().min_by_key(|open| open.first_offset);
        let checksum_at_end = self.history.checksum.0;
        let checksum_at_stable_end = oldest_open.map_or(checksum_at_end, |open| open.checksum_before);
        v1::ExportLogResponse {
            start: self.start.get(),
            stable_end: self.stable_end().get(),
            end: self.end.get(),
            checksum: checksum_at_stable_end,
            end_checksum: checksum_at_end,
            appended_at: self.history.appended_at.get(),
            trimmed_at: self.history.trimmed_at.get(),
            restored_at: self.history.restored_at.get(),
            bytes,
            compaction: self.archive().compaction,
            checkpoints: self.checkpoints.kept().iter().copied().map(v1::Checkpoint::of).collect(),
            cursors: state.cursors.iter().map(describe).collect(),
            state: state.encode_to_vec().into(),
            restored_by: self.restored_by,
            // The owner is left empty here, because only the catalog knows it.
            owner: String::new(),
        }
    }

    /// Ends a restore: installs the cursors and the writer of a backup in this log.
    ///
    /// A second import does nothing. An invalid state is refused, and changes nothing.
    pub(super) fn import(&mut self, import: &stored::ImportLog) -> Result<(), MachineError> {
        let is_imported_already = self.restored_by != 0;
        if is_imported_already {
            return Ok(());
        }
        let mut state = stored::LogState::decode(import.state.clone())
            .map_err(|error| MachineError::new("the state of a backup", error))?;
        state.start = self.start.get();
        state.end = self.end.get();
        let omitted: BTreeSet<&String> = import.omitted_cursors.iter().collect();
        state.cursors.retain(|cursor| !omitted.contains(&cursor.name));
        for cursor in &mut state.cursors {
            self.adopt_cursor(cursor, import);
        }
        // Values that could overflow later are refused.
        check_id_headroom(state.cursor_bytes.max(state.last_hold))?;
        let cursors = Cursors::from_snapshot(&mut state)?;
        // The log's end serves only to check the recent acquisitions, and an export has none.
        let writer = Writer::from_snapshot(state.writer, Offset::ZERO)?;
        let next_epoch = writer.status().epoch.get() + 1;
        let numbered_after = check_id_headroom(import.numbered_after.max(next_epoch))?;

        // All checks have passed. `recover` repeats only the last one, so it cannot fail below.
        self.cursors = cursors;
        self.writer = writer;
        self.restored_by = import.restored_by;
        self.history.restored_at = self.time.by_clock(self.time.now());
        self.history.restored_end = self.end;
        self.recover(&stored::RecoverLog { numbered_after, ..Default::default() })?;
        Ok(())
    }

    /// Adapts a cursor of a backup to the restored cluster.
    ///
    /// A cursor has a position either in this log, or in another log that its field `of` names. If that log was
    /// restored, the cursor gets the log's new id, and a position at most at its end. Otherwise the id and the position
    /// stay as they are.
    fn adopt_cursor(&self, cursor: &mut stored::Cursor, import: &stored::ImportLog) {
        let end = if reads_own_log(cursor) {
            Some(self.end.get())
        } else if let Some(log) = import.cursor_logs.iter().find(|log| log.original_id == cursor.of) {
            cursor.of = log.id;
            Some(log.end)
        } else {
            None
        };
        if let Some(end) = end {
            cursor.position = cursor.position.map(|position| position.min(end));
        }
        let has_active_hold = cursor.hold.is_some_and(|hold| hold.state() == HoldState::Active);
        if reads_own_log(cursor) && has_active_hold {
            // An active hold must not lie before the log's start.
            cursor.position = cursor.position.map(|position| position.max(self.start.get()));
        }
        if let Some(queue) = &mut cursor.queue {
            cursor.position = Some(queue::adopt(queue, self.range(), &import.user).get());
        }
        // The expiry of the cursor and of its hold is counted from the restore.
        cursor.committed_at = self.time.now().get();
        // The owner is cleared. If that user did not exist in this cluster, the hold would look like the hold of a
        // deleted user, which a trim may end.
        cursor.owner.clear();
    }
}

/// Returns true if the position of `cursor` is in the log that stores it. That is written as the log id 0.
fn reads_own_log(cursor: &stored::Cursor) -> bool {
    cursor.of == 0
}

/// Chooses the version of each `current` cursor that an export contains, and keeps their order.
///
/// A cursor that an append has ever committed is *carried*. It moves together with the records, so its current version
/// is used. Any other cursor gets its `earlier` version, or is left out if it has none.
fn carried_or_earlier(current: Vec<stored::Cursor>, earlier: &[stored::Cursor]) -> Vec<stored::Cursor> {
    let earlier: BTreeMap<&str, &stored::Cursor> =
        earlier.iter().map(|cursor| (cursor.name.as_str(), cursor)).collect();
    let mut chosen = Vec::new();
    for cursor in current {
        if cursor.is_carried {
            chosen.push(cursor);
        } else if let Some(earlier) = earlier.get(cursor.name.as_str()) {
            chosen.push((*earlier).clone());
        }
    }
    chosen
}
