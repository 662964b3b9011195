//! Scenarios with receivers of PostgreSQL's WAL.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{ClientPlan, Job, LogPlan, Scenario, WalPlan};
use crate::scenario::names::WAL;

/// One run in this many has receivers.
const ONE_IN_RECEIVING: u32 = 4;
/// Separates the random numbers for that from all others.
const OF_WAL: u64 = 0x0a1d << 32;
/// The primaries' `wal_segment_size`, which is the smallest that PostgreSQL has.
const SEGMENT_BYTES: u64 = 1 << 20;

impl Scenario {
    /// Adds two clients with receivers to some scenarios, and a fail-over to half of these.
    pub(super) fn with_wal(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_WAL);
        if chance.random_range(0..ONE_IN_RECEIVING) > 0 {
            return self;
        }
        let log = self.logs.len();
        let replicas = u32::try_from(self.nodes.min(3)).expect("at most three");
        self.logs.push(LogPlan { exclusive: true, ..LogPlan::without_retention(WAL.to_owned(), replicas) });
        let nearly_a_segment = SEGMENT_BYTES - chance.random_range(0..4_000_u64);
        let plan = WalPlan {
            backlog_bytes: *[0, 0, 500, nearly_a_segment].choose(&mut chance).expect("not empty"),
            in_flight: *[2, 4, 16].choose(&mut chance).expect("not empty"),
            pause_ms: *[200, 400, 800].choose(&mut chance).expect("not empty"),
            // A start takes about 30 calls.
            life_ms: 2_000 + 200 * (self.timing.latency_ms + self.timing.tick_ms),
        };
        let mut jobs = vec![Job::Receive { log, plan }];
        self.clients.push(ClientPlan { jobs: jobs.clone() });
        if chance.random_range(0..2) == 0 {
            jobs.push(Job::Promote { log, after_ms: chance.random_range(0..self.timing.chaos_ms) });
        }
        self.clients.push(ClientPlan { jobs });
        self
    }

    /// Number of jobs that run receivers.
    pub(crate) fn receivers(&self) -> u64 {
        let jobs = self.clients.iter().flat_map(|client| &client.jobs);
        jobs.filter(|job| matches!(job, Job::Receive { .. })).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarter_of_the_scenarios_has_receivers_with_and_without_tls() {
        let receiving: Vec<Scenario> = crate::scenario::Family::Full
            .seeds(0)
            .take(600)
            .map(Scenario::draw)
            .filter(|scenario| scenario.receivers() > 0)
            .collect();
        assert!((110..190).contains(&receiving.len()), "{} of 600", receiving.len());
        assert!(
            receiving.iter().any(|scenario| scenario.secured) && receiving.iter().any(|scenario| !scenario.secured)
        );
    }
}
