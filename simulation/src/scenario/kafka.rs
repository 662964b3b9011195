//! Scenarios with Kafka's clients: beside the others, or nearly alone in a range of seeds.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{Breaks, ClientPlan, Job, KafkaRole, Scenario};

/// Seeds whose scenarios have Kafka's clients and little other work.
pub const KAFKA_SEEDS: Range<u64> = 9_092_000_000_000..9_094_000_000_000;
/// Separates the random numbers for Kafka's clients from all others.
const OF_KAFKA: u64 = 0x9092 << 44;
/// One of so many seeds of that range may fill segments, as bit rot and full disks require.
const ONE_IN_HEAVY: u32 = 8;
/// One of so many may have an operator, whose moves double the time of a run.
const ONE_IN_OPERATED: u32 = 3;

impl Scenario {
    /// Adds Kafka's clients to two of five scenarios.
    pub(super) fn with_kafka(self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_KAFKA);
        if chance.random_ratio(2, 5) { self.with_kafka_clients(&mut chance) } else { self }
    }

    /// Completes the scenario of one of [`KAFKA_SEEDS`]. Logs sleep and lose their leaders more often than usual.
    pub(super) fn focused_on_kafka(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_KAFKA);
        self.clients = vec![ClientPlan::default()];
        self.timing.tick_ms = self.timing.tick_ms.max(2);
        let is_heavy = chance.random_ratio(1, ONE_IN_HEAVY);
        if is_heavy {
            self = self.with_rot().with_disks_that_fill();
        }
        if self.nodes > 1 && chance.random() {
            self = self.with_leaders_cut_off(&mut chance, 500);
        }
        self =
            self.with_copies_to_spare().with_suspensions().with_failing_metadata().with_a_lone_fault().with_security();
        self.logs.truncate(1);
        self.clients.truncate(1);
        self.clients[0].jobs.retain(|job| match job {
            Job::Append { .. } | Job::Trim { .. } => is_heavy,
            other => *other == Job::RevokeKeys,
        });
        if chance.random_ratio(3, 4) {
            let sleep_after_ms = self.settings["raft.heartbeat_ms"] * chance.random_range(1..=6);
            self.settings.insert("raft.sleep_after_ms".to_owned(), sleep_after_ms);
            let break_ms = sleep_after_ms + chance.random_range(0..=600);
            self.breaks = Some(Breaks { work_ms: chance.random_range(500..=2_000), break_ms });
        }
        if chance.random_ratio(1, ONE_IN_OPERATED) {
            self = self.with_an_operator();
        }
        self.with_a_recovered_copy().with_kafka_clients(&mut chance)
    }

    /// Returns true if the nodes need an address for Kafka's clients.
    pub(crate) fn uses_kafka(&self) -> bool {
        self.clients
            .iter()
            .flat_map(|client| &client.jobs)
            .any(|job| matches!(job, Job::Kafka { .. } | Job::Transactions { .. }))
    }

    /// Number of jobs with a [`KafkaRole`].
    pub(crate) fn kafka_jobs(&self) -> u64 {
        let jobs = self.clients.iter().flat_map(|client| &client.jobs);
        jobs.filter(|job| matches!(job, Job::Kafka { .. })).count() as u64
    }

    fn with_kafka_clients(mut self, chance: &mut StdRng) -> Self {
        use KafkaRole::{EvictedMember, Fetcher, IdempotentProducer, Member, OffsetLister, Producer};
        self.settings.insert("kafka.initial_rebalance_delay_ms".to_owned(), chance.random_range(0..=1) * 100);
        if !self.has_operator() {
            // Consumers name zones as their racks. A zone for each node places replicas as no zones do.
            self.zones = self.nodes;
        }
        for roles in [
            [IdempotentProducer, Producer, Fetcher, Member, OffsetLister],
            [Producer, Fetcher, Member, Member, EvictedMember],
        ] {
            let job = |role| Job::Kafka { role, pause_ms: *[150, 300, 600].choose(chance).expect("not empty") };
            self.clients.push(ClientPlan { jobs: roles.map(job).into() });
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn third_of_the_ordinary_seeds_and_all_of_their_own_range_have_kafka_clients() {
        let ordinary = crate::scenario::Family::Full
            .seeds(0)
            .take(600)
            .filter(|seed| Scenario::draw(*seed).kafka_jobs() > 0)
            .count();
        assert!((200..280).contains(&ordinary), "{ordinary} of 600");
        for scenario in KAFKA_SEEDS.take(600).map(Scenario::draw) {
            assert!(scenario.kafka_jobs() > 0);
            crate::cluster::node_config(&scenario, 1).expect("a valid configuration");
        }
    }
}
