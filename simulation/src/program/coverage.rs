//! The paths that the replicas of a program have reached. A test that never reaches a checkpoint says nothing about `restore`.

use quipu_protocol::environment::StateTotals;
use serde::{Deserialize, Serialize};

use crate::violation::Violation;

/// The paths that one run has reached, or any of several runs.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Coverage {
    writes_checkpoints: bool,
    has_restored: bool,
    compares: bool,
    has_compared: bool,
}

impl Coverage {
    pub(super) const fn of(totals: &StateTotals) -> Self {
        Self {
            writes_checkpoints: totals.with_checkpoints > 0,
            has_restored: totals.checkpoints > 0 && totals.restores > 0,
            compares: totals.with_comparisons > 0,
            has_compared: totals.comparisons > 0,
        }
    }

    pub(super) const fn add(&mut self, run: Self) {
        self.writes_checkpoints |= run.writes_checkpoints;
        self.has_restored |= run.has_restored;
        self.compares |= run.compares;
        self.has_compared |= run.has_compared;
    }

    pub(super) fn violation(self) -> Option<Violation> {
        let missing = if self.writes_checkpoints && !self.has_restored {
            "stored and restored a checkpoint"
        } else if self.compares && !self.has_compared {
            "compared a state"
        } else {
            return None;
        };
        let details = format!("no run has {missing}: let the processes propose more commands, or run more seeds");
        Some(Violation::new("program-reaches-checkpoints", details))
    }
}
