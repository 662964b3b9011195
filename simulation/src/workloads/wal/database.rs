//! State of the scripted primaries, which all hosts share.

use std::collections::BTreeMap;

use quipu_postgres::wal::{Lsn, Position, TimelineId};

use crate::checkers::wal::{FIRST_LSN, WalHistory};
use crate::environment::clock::now;
use crate::violation::Violation;
use crate::workloads::Context;

/// A database cluster: the primary of the first timeline, and its successor after a fail-over.
#[derive(Debug, Default)]
pub(crate) struct Database {
    pub(crate) history: WalHistory,
    /// True once receivers are no longer killed, replaced or disconnected.
    pub(crate) is_calm: bool,
    primaries: BTreeMap<TimelineId, Primary>,
}

#[derive(Debug)]
pub(super) struct Primary {
    /// End of its WAL.
    pub(super) end: Lsn,
    pub(super) has_slot: bool,
    pub(super) is_slot_in_use: bool,
}

impl Database {
    /// End of the WAL of the newest primary.
    pub(crate) fn end(&mut self) -> Position {
        let timeline = if self.history.switch().is_some() { TimelineId::FIRST.next() } else { TimelineId::FIRST };
        Position { timeline, lsn: self.primary(timeline).end }
    }

    /// The primary on `timeline`, which is the first one, or its successor after the fence.
    pub(super) fn primary(&mut self, timeline: TimelineId) -> &mut Primary {
        let end = self.history.switch().filter(|_| timeline > TimelineId::FIRST).unwrap_or(FIRST_LSN);
        self.primaries.entry(timeline).or_insert(Primary { end, has_slot: false, is_slot_in_use: false })
    }
}

impl Context {
    pub(super) fn database<T>(&self, change: impl FnOnce(&mut Database) -> T) -> T {
        change(&mut self.shared.database.lock())
    }

    /// Returns true once in `times`, and never after the database has become calm.
    pub(super) fn disturbs_once_in(&self, times: u64) -> bool {
        !self.database(|database| database.is_calm) && self.below(times) == 0
    }

    pub(super) fn record_wal_check(&self, outcome: Result<(), Violation>) {
        if let Err(violation) = outcome {
            self.shared.recorder.violated(now(), violation, None);
        }
    }
}
