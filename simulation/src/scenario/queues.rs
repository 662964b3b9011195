//! Scenarios with work queues: beside the other clients, or alone.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{ClientPlan, Job, QueuePlan, QueueRole, Scenario, pick};
use crate::fault_kind::Kind;

/// One full run in this many has queues.
const ONE_IN_WITH_QUEUES: u32 = 3;
/// Separates the random numbers for queues from all others.
const OF_QUEUES: u64 = 0x90e0e << 36;

impl Scenario {
    /// Adds queues to some full scenarios.
    pub(super) fn with_some_queues(self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_QUEUES);
        // The earlier seeds keep their scenarios, because seeded bugs name them.
        let is_chosen = self.seed >= super::small::LATER_SEEDS.0 && chance.random_ratio(1, ONE_IN_WITH_QUEUES);
        if is_chosen && self.suits_queues() { self.with_queues(&mut chance) } else { self }
    }

    /// Returns true if further logs and clients would disturb nothing that the scenario judges. A client that begins
    /// late could also reach another cluster first.
    pub(super) fn suits_queues(&self) -> bool {
        let is_judged_alone = self.has_second_processes() || self.burst.is_some() || self.full_disks.is_some();
        !is_judged_alone && !self.has_another_cluster() && self.queue_plan().is_none()
    }

    /// Adds two clients with producers and workers. Call it when all faults are planned.
    pub(super) fn with_queues(mut self, chance: &mut StdRng) -> Self {
        // A hold rightly ends if a disk fills up, or if its time passes at once.
        let keeps_holds = self.has_exact_clocks() && self.faults.iter().all(|fault| fault.kind != Kind::DiskFull);
        // At the first level, producers begin before any queue can hold their records.
        let has_retention = chance.random_ratio(1, 4) && keeps_holds && !self.begins_at_first_level;
        let plan = QueuePlan {
            replicas: u32::try_from(self.nodes.min(3)).expect("at most three"),
            queues: pick(chance, &[1, 1, 2]),
            lock_ms: pick(chance, &[200, 400, 800]),
            max_attempts: pick(chance, &[1, 2, 3, 5]),
            max_unfinished: pick(chance, &[4, 1_000, 1_000]),
            holds: has_retention || chance.random(),
            trims: chance.random_ratio(1, 3),
            has_retention,
        };
        let second_producer = pick(chance, &[QueueRole::Producer, QueueRole::TransactionalProducer]);
        for producer in [QueueRole::Producer, second_producer] {
            let mut roles = vec![producer];
            for worker in 0..2 {
                roles.push(QueueRole::Worker { queue: worker % plan.queues, prefetch: pick(chance, &[1, 1, 3, 20]) });
            }
            if chance.random() {
                roles.push(QueueRole::Operator { queue: 0 });
            }
            self.clients.push(ClientPlan { jobs: roles.into_iter().map(|role| Job::Queue { plan, role }).collect() });
        }
        self
    }

    /// The settings of its queues, if it has some.
    pub(crate) fn queue_plan(&self) -> Option<QueuePlan> {
        let mut jobs = self.clients.iter().flat_map(|client| &client.jobs);
        jobs.find_map(|job| if let Job::Queue { plan, .. } = job { Some(*plan) } else { None })
    }

    /// Number of the jobs that use queues.
    pub(crate) fn queue_jobs(&self) -> usize {
        let jobs = self.clients.iter().flat_map(|client| &client.jobs);
        jobs.filter(|job| matches!(job, Job::Queue { .. })).count()
    }

    /// Returns true if its clients use queues, and nothing else.
    pub(crate) fn has_only_queues(&self) -> bool {
        self.queue_jobs() > 0 && self.queue_jobs() == self.jobs()
    }
}
