//! Result of a run, which a child process reports to its parent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use quipu_simulation::fault_kind::Kind;
use quipu_simulation::recorder::FaultCounts;
use quipu_simulation::violation::Violation;
use serde::{Deserialize, Serialize};

/// Result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) seed: u64,
    /// Broken promises; empty if every promise was kept.
    pub(crate) violations: Vec<Violation>,
    pub(crate) marks: BTreeSet<String>,
    pub(crate) faults: BTreeMap<Kind, FaultCounts>,
    pub(crate) simulated_ms: u64,
    /// Processor time of the process, its start included.
    pub(crate) cpu_ms: u64,
    /// Number of client calls.
    pub(crate) operations: u64,
    /// Digest of the trace: XXH3, 64 bits.
    pub(crate) digest: String,
    /// Highest number of tasks that a node had at a time.
    pub(crate) most_tasks: usize,
    /// Directory of the bundle, if the run failed.
    pub(crate) bundle: Option<PathBuf>,
}

impl Outcome {
    /// Outcome of a process that left no result.
    pub(crate) fn lost(seed: u64, violation: Violation, cpu_ms: u64) -> Self {
        Self { seed, violations: vec![violation], cpu_ms, ..Self::default() }
    }

    /// First promise that was broken, if any.
    pub(crate) fn broken(&self) -> Option<&str> {
        self.violations.first().map(|violation| violation.promise.as_str())
    }

    /// Number of faults that began.
    pub(crate) fn fired(&self) -> u64 {
        self.faults.values().map(|struck| struck.fired).sum()
    }
}
