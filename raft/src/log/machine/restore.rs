//! A log that continues one of another cluster: after a recovery, or from a backup.

use std::collections::BTreeSet;

use prost::Message as _;
use quipu_formats::stored;
use quipu_protocol::{LogId, Offset, WriterEpoch, v1};

use super::{LogMachine, check_number};
use crate::log::cursors::Cursors;
use crate::log::writer::Writer;
use crate::machine::MachineError;
use crate::types::LogReply;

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

    /// The state that a backup keeps beside records of so many `bytes`.
    pub(in crate::log) fn export(&self, bytes: u64) -> v1::ExportLogResponse {
        let (start, end) = (self.start.get(), self.stable_end().get());
        // The ids of requests would let a reader release a lease.
        let writer = self.writer.snapshot().map(|writer| stored::Writer { recent: Vec::new(), lease: None, ..writer });
        let mut state = stored::LogState { writer, ..Default::default() };
        self.cursors.snapshot(&mut state);
        let cursor_logs: BTreeSet<LogId> = self.cursors.named("", "").filter_map(|(_, cursor)| cursor.of).collect();
        v1::ExportLogResponse {
            start,
            end,
            bytes,
            compaction: self.archive().compaction,
            checkpoints: self.checkpoints.kept().iter().copied().map(Into::into).collect(),
            state: state.encode_to_vec().into(),
            cursor_logs: cursor_logs.into_iter().map(LogId::get).collect(),
            restored_by: self.restored_by,
        }
    }

    /// Takes the cursors and the writer of a backup, once. Changes nothing if they are invalid.
    pub(super) fn import(&mut self, import: &stored::ImportLog) -> Result<(), MachineError> {
        if self.restored_by != 0 {
            return Ok(());
        }
        let mut state = stored::LogState::decode(import.state.clone())
            .map_err(|error| MachineError::new("the state of a backup", error))?;
        (state.start, state.end) = (self.start.get(), self.end.get());
        for cursor in &mut state.cursors {
            let end = match import.cursor_logs.iter().find(|log| log.original_id == cursor.of) {
                _ if cursor.of == 0 => state.end,
                Some(log) => {
                    cursor.of = log.id;
                    log.end
                }
                None => u64::MAX,
            };
            cursor.position = cursor.position.map(|position| position.min(end));
            cursor.committed_at = self.time.now().get();
            // This cluster may not have the original's users, and their holds must not count as those of deleted ones.
            cursor.owner.clear();
        }
        // Room for the counters to grow.
        check_number(state.cursor_bytes.max(state.last_hold))?;
        let (cursors, writer) =
            (Cursors::from_snapshot(&mut state)?, Writer::from_snapshot(state.writer, Offset::ZERO)?);
        let numbered_after = check_number(import.numbered_after.max(writer.status().epoch.get() + 1))?;
        (self.cursors, self.writer, self.restored_by) = (cursors, writer, import.restored_by);
        self.recover(&stored::RecoverLog { numbered_after, ..Default::default() }).map(drop)
    }
}
