//! The steps of a run with Kafka's clients that need a cluster without faults.

use std::time::Duration;

use super::judge::JudgeTask;
use super::{Run, WHOLE_LIMIT};
use crate::workloads::kafka::{TASK_LIMIT, Task};

/// Time after which every log has forgotten its producers.
const PRODUCER_EXPIRY: Duration = Duration::from_secs(25 * 3_600);
/// One of so many seeds lets that time pass.
const SEEDS_PER_EXPIRY: u64 = 3;

impl Run<'_> {
    /// Lets the judge execute `task`, if the scenario has Kafka's clients. The judge reports its own timeout.
    pub(super) fn ask_kafka(&mut self, task: Task) {
        if self.scenario.kafka_jobs() > 0 && !self.recorder.has_violations() {
            self.ask(JudgeTask::Kafka(task), 2 * TASK_LIMIT);
        }
    }

    /// Checks that a producer can continue after a day. Comes last, since everything else expires too.
    pub(super) fn check_forgotten_producer(&mut self) {
        let is_chosen = self.scenario.seed.is_multiple_of(SEEDS_PER_EXPIRY) && self.scenario.full_disks.is_none();
        if self.scenario.kafka_jobs() == 0 || !is_chosen {
            return;
        }
        for node in 1..=self.scenario.nodes {
            self.start_if_down(node);
        }
        self.until(WHOLE_LIMIT, Self::is_whole);
        self.ask_kafka(Task::Produce);
        self.cluster.suspend(PRODUCER_EXPIRY);
        self.ask_kafka(Task::Produce);
    }
}
