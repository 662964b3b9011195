//! A log that continues one of another cluster: after a recovery, or from a backup.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use quipu_formats::stored;
use quipu_protocol::{Offset, Timestamp, WriterEpoch, v1};
use quipu_raft::machine::MachineError;
use quipu_raft::types::{HoldState, LogReply};

use super::{LogMachine, check_number};
use crate::log::cursors::Cursors;
use crate::log::writer::Writer;

impl LogMachine {
    /// Ends the work of the former cluster's clients, and skips the numbers that they may have. Trims the records that
    /// the recovered replica lacks.
    pub(super) fn recover(&mut self, recovery: &stored::RecoverLog) -> Result<LogReply, MachineError> {
        let number = check_number(recovery.numbered_after)?;
        self.numbered_after = self.numbered_after.max(number);
        self.writer.recover(WriterEpoch::new(number), self.time.by_clock(self.time.now()));
        self.cursors.recover(number, &recovery.ends);
        self.checkpoints.end_uploads();
        let start = recovery.start.min(self.end.get());
        if start > self.start.get() {
            // Open transactions would stop the trim.
            self.transactions.limit_to(start..self.end.get());
            self.trim(&stored::Trim { to: start, on_holds: stored::OnHolds::End.into(), ..stored::Trim::default() });
        }
        Ok(LogReply::None)
    }

    /// Time of the last trim, by the leader's clock.
    pub(in crate::log) fn trimmed_at(&self) -> Timestamp {
        self.history.trimmed_at
    }

    /// The state that a backup keeps beside records of so many `bytes`. `earlier` is that of an earlier export: see
    /// [`v1::ExportLogRequest::earlier_state`].
    pub(in crate::log) fn export(&self, bytes: u64, earlier: Option<&stored::LogState>) -> v1::ExportLogResponse {
        // The ids of requests would let a reader release a lease.
        let writer = self.writer.snapshot().map(|writer| stored::Writer { recent: Vec::new(), lease: None, ..writer });
        let mut state = stored::LogState { writer, ..Default::default() };
        self.cursors.snapshot(&mut state);
        for cursor in &mut state.cursors {
            cursor.committed_at = self.time.by_clock(Timestamp::new(cursor.committed_at)).get();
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
        v1::ExportLogResponse {
            start: self.start.get(),
            stable_end: self.stable_end().get(),
            end: self.end.get(),
            checksum: oldest_open.map_or(self.history.checksum.0, |open| open.checksum_before),
            end_checksum: self.history.checksum.0,
            appended_at: self.history.appended_at.get(),
            trimmed_at: self.history.trimmed_at.get(),
            restored_at: self.history.restored_at.get(),
            bytes,
            compaction: self.archive().compaction,
            checkpoints: self.checkpoints.kept().iter().copied().map(v1::Checkpoint::of).collect(),
            cursors: state.cursors.iter().map(describe).collect(),
            state: state.encode_to_vec().into(),
            restored_by: self.restored_by,
            // Only the catalog knows it.
            owner: String::new(),
        }
    }

    /// Takes the cursors and the writer of a backup, once. Changes nothing if they are invalid.
    pub(super) fn import(&mut self, import: &stored::ImportLog) -> Result<(), MachineError> {
        if self.restored_by != 0 {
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
        // The counters need room to grow.
        check_number(state.cursor_bytes.max(state.last_hold))?;
        let cursors = Cursors::from_snapshot(&mut state)?;
        let writer = Writer::from_snapshot(state.writer, Offset::ZERO)?;
        let numbered_after = check_number(import.numbered_after.max(writer.status().epoch.get() + 1))?;
        self.cursors = cursors;
        self.writer = writer;
        self.restored_by = import.restored_by;
        self.history.restored_at = self.time.by_clock(self.time.now());
        self.recover(&stored::RecoverLog { numbered_after, ..Default::default() })?;
        Ok(())
    }

    /// Fits a cursor of a backup to the restored logs: it gets the new id of its log, and a position that exists there.
    fn adopt_cursor(&self, cursor: &mut stored::Cursor, import: &stored::ImportLog) {
        let end = if cursor.of == 0 {
            self.end.get()
        } else if let Some(log) = import.cursor_logs.iter().find(|log| log.original_id == cursor.of) {
            cursor.of = log.id;
            log.end
        } else {
            u64::MAX
        };
        cursor.position = cursor.position.map(|position| position.min(end));
        if cursor.of == 0 && cursor.hold.is_some_and(|hold| hold.state() == HoldState::Active) {
            cursor.position = cursor.position.map(|position| position.max(self.start.get()));
        }
        cursor.committed_at = self.time.now().get();
        // This cluster may not have the original's users, and their holds must not count as those of deleted ones.
        cursor.owner.clear();
    }
}

/// The `earlier` cursors, and the `present` ones that an append has carried. Both are sorted by name, as is the result.
fn carried_or_earlier(present: Vec<stored::Cursor>, earlier: &[stored::Cursor]) -> Vec<stored::Cursor> {
    let earlier: BTreeMap<&str, &stored::Cursor> =
        earlier.iter().map(|cursor| (cursor.name.as_str(), cursor)).collect();
    let mut chosen = Vec::new();
    for cursor in present {
        if cursor.is_carried {
            chosen.push(cursor);
        } else if let Some(earlier) = earlier.get(cursor.name.as_str()) {
            chosen.push((*earlier).clone());
        }
    }
    chosen
}
