//! Optional parts of scenarios. Each has random numbers of its own, so that everything else is the
//! same without it.

mod faults;
mod workloads;

use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{FaultPlan, Job, Scenario};
use crate::fault_kind::Kind;

/// Time without other faults after it, in which it is judged, in milliseconds.
const QUIET_MS: u64 = 3_500;
/// Separates the random numbers for bit rot from all others.
const OF_ROT: u64 = 1 << 62;
/// Same for sleeping logs.
const OF_SLEEP: u64 = 0x51ee9;
/// Same for trims.
const OF_TRIMS: u64 = 0x7213;
/// Same for retention.
const OF_RETENTION: u64 = 1 << 61;
/// Same for logs that are deleted.
const OF_RECREATED_LOGS: u64 = 1 << 60;
/// Same for competing writers.
const OF_PRIMARIES: u64 = 1 << 59;
/// Same for appends that arrive late.
const OF_LATE_APPENDS: u64 = 0x1a7e;
/// Same for leaders with entries that others lack.
const OF_BRANCHES: u64 = 1 << 55;
/// Same for reader groups.
const OF_READER_GROUPS: u64 = 1 << 57;
/// Same for cursors.
const OF_CURSORS: u64 = 1 << 58;
/// Same for checkpoints.
const OF_CHECKPOINTS: u64 = 0xc4ec;
/// Same for replicated state machines.
const OF_REPLICAS: u64 = 0x4e91 << 32;
/// Same for holds.
const OF_HOLDS: u64 = 0x1ea5;
/// Same for addresses that pass to another cluster.
const OF_PASSED: u64 = 0xadd7;
/// Same for barriers.
const OF_BARRIERS: u64 = 0x6241;
/// Same for suspensions.
const OF_SUSPENSIONS: u64 = 0x5133;
/// Same for failing key-value stores.
const OF_METADATA: u64 = 0x3e7a;
/// Same for a single fault at the beginning.
const OF_LONE_FAULTS: u64 = 0x10e7;
/// Same for a recovered copy of a disk.
const OF_COPIES: u64 = 0xc09e;
/// Number of replicas that can lose one.
const SPARE: u32 = 3;

impl Scenario {
    /// Cuts off leaders one after the other, each long enough for the election of the next one, and
    /// for `longer_ms` more.
    pub(super) fn with_leaders_cut_off(mut self, chance: &mut StdRng, longer_ms: u64) -> Self {
        let election_ms = self.settings["raft.election_timeout_max_ms"];
        let mut at_ms = 0;
        loop {
            at_ms += election_ms + chance.random_range(200..=1_000);
            if at_ms >= self.timing.chaos_ms {
                break;
            }
            let lasts_ms = election_ms + longer_ms + chance.random_range(0..=1_000);
            let number = self.faults.len() as u64;
            self.faults.push(FaultPlan { number, at_ms, lasts_ms, kind: Kind::IsolatedLeader, draw: chance.random() });
            at_ms += lasts_ms;
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    /// Returns an unused fault number.
    pub(super) fn next_fault(&self) -> u64 {
        self.faults.iter().map(|fault| fault.number + 1).max().unwrap_or_default()
    }

    /// Adds appends that fill segments of the journal.
    fn with_much_to_append(mut self) -> Self {
        let heavy = Job::Append {
            log: 0,
            batch_records: 20,
            value_bytes: 20_000,
            in_flight: 4,
            pause_ms: 20,
            delivery_timeout_ms: 3_000,
            idempotent: true,
            compression: 0,
        };
        if let Some(client) = self.clients.first_mut().filter(|client| !client.jobs.contains(&heavy)) {
            client.jobs.push(heavy);
        }
        self
    }

    /// Gives every log so many replicas that a majority remains, where a copy may be lost.
    pub(super) fn with_copies_to_spare(mut self) -> Self {
        if self.faults.iter().any(|fault| fault.kind.spoils()) {
            for log in &mut self.logs {
                log.replicas = log.replicas.max(SPARE);
            }
            for job in self.clients.iter_mut().flat_map(|client| &mut client.jobs) {
                if let Job::Create { replicas, .. } | Job::Recreate { replicas, .. } = job {
                    *replicas = (*replicas).max(SPARE);
                }
            }
        }
        self
    }
}
