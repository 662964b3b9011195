//! A log's state as a snapshot. Decoding checks every bound, because a snapshot comes from a disk or a peer.

use bytes::Bytes;
use prost::Message as _;
use quipu_formats::stored;
use quipu_protocol::batch::LogChecksum;
use quipu_protocol::{Offset, ProducerId, Timestamp};
use quipu_raft::machine::{GroupLevel, GroupTime, MachineError};

use super::{History, LocalStart, LogMachine, check_id_headroom};
use crate::log::aborted::Aborted;
use crate::log::archive::ArchiveState;
use crate::log::checkpoints::LogCheckpoints;
use crate::log::cursors::Cursors;
use crate::log::offsets::{MAX_APPENDED_BYTES, MAX_OFFSET, RecentRows};
use crate::log::pins::PinSequence;
use crate::log::producers::Producers;
use crate::log::times::TimeIndex;
use crate::log::writer::Writer;
use crate::participant::Participant;

/// Name of a snapshot in errors.
pub(super) const WHAT: &str = "a log's snapshot";

impl LogMachine {
    pub(super) fn to_state(&self) -> stored::LogState {
        let (time, last_stamp) = self.time.snapshot();
        let mut snapshot = stored::LogState {
            level: self.level.get().get(),
            start: self.start.get(),
            end: self.end.get(),
            time,
            last_stamp,
            producers: self.producers.snapshot(),
            writer: self.writer.snapshot(),
            next_producer: self.producers.next().get(),
            forgotten_producer: self.producers.forgotten().get(),
            crowded_out: self.producers.crowded_out(),
            ahead: self.producers.ahead(),
            bytes: self.bytes,
            times: Some(self.times.snapshot()),
            has_append_times: self.has_append_times,
            checkpoints: self.checkpoints.snapshot(),
            archive: self.archive.snapshot(),
            last_pin: self.pins.last().get(),
            numbered_after: self.numbered_after,
            restored_by: self.restored_by,
            checksum: self.history.checksum.0,
            appended_at: self.history.appended_at.get(),
            trimmed_at: self.history.trimmed_at.get(),
            restored_at: self.history.restored_at.get(),
            restored_end: self.history.restored_end.get(),
            transactions: self.transactions.snapshot(),
            last_abort: self.aborted.last,
            ..stored::LogState::default()
        };
        self.cursors.snapshot(&mut snapshot);
        snapshot
    }

    /// Checks and decodes a snapshot. The caller has to set `level` and `exclusive`.
    pub(super) fn from_state(mut state: stored::LogState) -> Result<Self, MachineError> {
        if state.start > state.end {
            return Err(refuse(format!("start {} is past end {}", state.start, state.end)));
        }
        if state.end > MAX_OFFSET {
            return Err(refuse(format!("end {} is past the last offset there can be", state.end)));
        }
        if state.bytes > MAX_APPENDED_BYTES {
            return Err(refuse(format!("{} bytes are more than there can be", state.bytes)));
        }
        let transactions = Participant::from_snapshot(state.transactions.take());
        let is_in_log = |offset: u64| (state.start..state.end).contains(&offset);
        let are_open_ones_in_log = transactions.open().values().all(|open| is_in_log(open.first_offset));
        if state.last_abort > state.end || !are_open_ones_in_log {
            return Err(refuse("a transaction is outside of the log".to_owned()));
        }
        let cursors = Cursors::from_snapshot(&mut state)?;
        let pins = PinSequence::from_snapshot(&state)?;
        let checkpoints = LogCheckpoints::from_snapshot(&mut state)?;
        let archive = ArchiveState::from_snapshot(&mut state)?;
        let mut log = Self {
            level: GroupLevel::default(),
            start: Offset::new(state.start),
            end: Offset::new(state.end),
            time: GroupTime::from_snapshot(state.time, state.last_stamp),
            producers: Producers::from_snapshot(&state)?,
            writer: Writer::from_snapshot(state.writer, Offset::new(state.end))?,
            cursors,
            checkpoints,
            archive,
            pins,
            numbered_after: check_id_headroom(state.numbered_after)?,
            restored_by: state.restored_by,
            transactions,
            aborted: Aborted::ending_at(state.last_abort),
            exclusive: false,
            bytes: state.bytes,
            history: History {
                checksum: LogChecksum(state.checksum),
                appended_at: Timestamp::new(state.appended_at),
                trimmed_at: Timestamp::new(state.trimmed_at),
                restored_at: Timestamp::new(state.restored_at),
                restored_end: Offset::new(state.restored_end),
            },
            times: TimeIndex::from_snapshot(state.times, Offset::new(state.end))?,
            has_append_times: state.has_append_times,
            rows: RecentRows::default(),
            local_start: LocalStart::default(),
            bytes_since_purge: 0,
        };
        log.producers.begin_entry(ProducerId::new(state.next_producer), None);
        Ok(log)
    }
}

pub(super) fn decode(snapshot: &Bytes) -> Result<stored::LogState, MachineError> {
    stored::LogState::decode(snapshot.clone()).map_err(|error| refuse(error.to_string()))
}

fn refuse(reason: String) -> MachineError {
    MachineError::new(WHAT, reason)
}
