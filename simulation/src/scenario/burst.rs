//! Runs that end with a burst of wake-ups on slow processors.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::{LogPlan, Scenario, Timing};

/// One run in this many is a burst.
const ONE_IN_BURSTS: u32 = 50;
/// Separates their random numbers from all others.
const OF_BURSTS: u64 = 0xb0257 << 24;

/// Many sleeping logs that are needed at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BurstPlan {
    /// Number of logs.
    pub logs: u32,
    /// Time that a node needs for each poll of a task, in microseconds.
    pub poll_us: u64,
    /// True if a member of a reader group wakes them, false if a producer for each log does.
    pub by_member: bool,
}

impl Scenario {
    /// Replaces some scenarios by a burst. These have the default timeouts, and no faults.
    pub(super) fn or_burst(self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_BURSTS);
        if chance.random_range(0..ONE_IN_BURSTS) > 0 {
            return self;
        }
        let burst = BurstPlan {
            logs: chance.random_range(300..=500),
            poll_us: chance.random_range(20..=50),
            by_member: chance.random(),
        };
        let kept = ["log.max_batch_bytes", "log.largest_max_batch_bytes", "journal.segment_bytes"];
        let mut settings: BTreeMap<String, u64> = self.settings;
        settings.retain(|key, _| kept.contains(&key.as_str()));
        settings.insert("raft.sleep_after_ms".to_owned(), chance.random_range(2_000..=6_000));
        settings.insert("raft.max_awake_logs".to_owned(), *[64, 1_024, 1_024].choose(&mut chance).expect("not empty"));
        Self {
            seed: self.seed,
            nodes: 3,

            logs: vec![LogPlan::without_retention("log-0".to_owned(), 3)],
            settings,
            timing: Timing { tick_ms: 2, latency_ms: 2, disk_us: (50, 1_000), chaos_ms: 100 },

            burst: Some(burst),
            ..Self::default()
        }
    }
}
