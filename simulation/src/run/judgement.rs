//! The checks after healing: that the cluster makes progress again, and what it holds at the end.

use std::sync::Arc;
use std::time::Duration;

use super::judge::{JudgeResult, JudgeTask};
use super::{CALM_LIMIT, READING_LIMIT, Run, STAYING_TIMEOUTS};
use crate::history::Copies;
use crate::hosts::host_name;
use crate::links::LinkFault;
use crate::scenario::names::{REPLICATED, WAL};
use crate::scenario::{Family, Job, Judgement, KAFKA_SEEDS, LogPlan};
use crate::workloads::kafka::Task as KafkaTask;
use crate::workloads::recreate;

/// Limit until every log accepts an append after healing, in election timeouts. [`Run::slack`]
/// comes on top.
const LIVENESS_TIMEOUTS: u32 = 10;
/// Limit until a candidate leads and proposes, once all logs accept appends. Sessions have to expire
/// first, and calls over dead connections have to end.
const LEADING_LIMIT: Duration = Duration::from_secs(30);
/// Limit for clients to complete their calls in progress.
const FINISHING_LIMIT: Duration = Duration::from_secs(40);
/// Limit until every reader group has read all of its logs.
const GROUPS_LIMIT: Duration = Duration::from_secs(60);
/// Limit until a reader has waited at each log's end.
const FOLLOWING_LIMIT: Duration = Duration::from_secs(60);

impl Run<'_> {
    /// Checks that every log accepts an append within the limit.
    pub(super) fn check_liveness(&mut self) {
        let limit = self.scenario.election_timeout() * LIVENESS_TIMEOUTS + self.slack();
        // Logs that may be deleted meanwhile do not count, nor those that hold only commands or WAL.
        let mut logs = self.history.created();
        logs.retain(|log| !recreate::is_recreated(log) && log != REPLICATED && log != WAL);
        match self.ask(JudgeTask::Append(logs.clone()), limit) {
            Some(JudgeResult::Done) => {}
            other => self.violated(
                "live-after-healing",
                format!("not every log of {logs:?} took an append within {limit:?}: {other:?}"),
            ),
        }
    }

    /// Checks that a candidate leads, and proposes a new command with success.
    pub(super) fn check_candidates(&mut self) {
        if self.scenario.candidates().next().is_none() {
            return;
        }
        let replicas = Arc::clone(&self.replicas);
        let lock = || replicas.lock();
        let command = lock().next_command();
        if !self.until(LEADING_LIMIT, |_| lock().has_led_since(command)) {
            let details =
                format!("not within {LEADING_LIMIT:?}; the last leader was client {:?}", lock().last_leader());
            self.violated("a-candidate-leads", details);
        }
    }

    pub(super) fn check_jobs_end(&mut self) {
        let jobs: usize = self.scenario.clients.iter().map(|client| client.jobs.len()).sum();
        if self.until(FINISHING_LIMIT, |run| run.finished.lock().len() == jobs && run.history.pending() == 0) {
            return;
        }
        let mut details =
            format!("after {FINISHING_LIMIT:?}, {} recorded calls have no answer", self.history.pending());
        for (number, client) in (1..).zip(&self.scenario.clients) {
            for (position, job) in client.jobs.iter().enumerate() {
                if !self.finished.lock().contains(&(number, position)) {
                    details = format!("{details}; client {number} still runs {job:?}");
                }
            }
        }
        self.violated("calls-end", details);
    }

    pub(super) fn judge_all(&mut self) {
        let limit = READING_LIMIT;
        // The simulated network does not retransmit: a partition may have blocked a connection that has been
        // idle since. Its next use would wait for a timeout, and the following checks assume no fault.
        for node in self.cluster.nodes.values() {
            node.host.resets.reset_all();
        }
        self.check_readiness();
        self.check_access();
        self.check_internal_groups();
        if self.scenario.judgement == Judgement::Full {
            self.check_followers();
        }
        #[cfg(feature = "postgres")]
        self.check_wal();
        self.ask_kafka(KafkaTask::UseEverything);
        let mut jobs = self.scenario.clients.iter().flat_map(|client| &client.jobs);
        if jobs.any(|job| matches!(job, Job::Group { .. })) {
            match self.ask(JudgeTask::ReadTheRest, GROUPS_LIMIT) {
                Some(JudgeResult::Done) => {}
                other => self.violated("groups-read-everything", format!("not within {GROUPS_LIMIT:?}: {other:?}")),
            }
        }
        let Some(JudgeResult::Copies(copies)) = self.ask(JudgeTask::Copies, limit) else {
            return self.violated("every-copy-can-be-read", format!("not within {limit:?}"));
        };
        self.check_equal_states();
        self.judge_copies(copies.clone());
        self.judge_recovered_copy(&copies);
        self.check_final_chunks();
        self.check_budgets();
        for node in 1..=self.scenario.nodes {
            self.audit(node);
        }
        match self.scenario.judgement {
            Judgement::Full => self.judge_with_patience(),
            Judgement::Brief if self.scenario.has_only_queues() => self.check_idle_logs(),
            Judgement::Brief | Judgement::Journals => self.check_full_disks(),
        }
        self.check_cut_link();
        self.check_forgotten_producer();
    }

    /// Makes the checks that wait for timeouts.
    fn judge_with_patience(&mut self) {
        self.check_leaders();
        self.check_idle_logs();
        self.check_leftover_tasks();
        match self.scenario.burst {
            Some(plan) => self.check_burst(plan),
            // These take seconds, and involve none of Kafka's clients.
            None if KAFKA_SEEDS.contains(&self.scenario.seed) => {}
            None => {
                self.check_hung_disk();
                self.check_failover();
            }
        }
        self.check_full_disks();
    }

    /// Checks that a reader at a log's end soon gets the next record, if nothing is wrong.
    fn check_followers(&mut self) {
        let keeps = |plan: &&LogPlan| !plan.has_retention() && !plan.exclusive && plan.name != REPLICATED;
        let logs: Vec<String> = self.scenario.logs.iter().filter(keeps).map(|plan| plan.name.clone()).collect();
        if self.ask(JudgeTask::Follow(logs), FOLLOWING_LIMIT).is_none() {
            self.violated(
                "waiting-readers-are-notified",
                format!("no reader could wait at a log's end within {FOLLOWING_LIMIT:?}"),
            );
        }
    }

    fn judge_copies(&mut self, mut copies: Copies) {
        let of_kafka = self.kafka.lock().history.judge(&mut copies);
        let operations = self.history.snapshot();
        let delivered = self.groups.lock().judge(&copies);
        for violation in crate::checkers::judge(&operations, &copies).into_iter().chain(delivered).chain(of_kafka) {
            self.recorder.violated(self.now(), violation, None);
        }
    }

    /// Checks that no replica campaigns against a leader, if nothing is wrong. In a small cluster of three
    /// or five replicas, one cut link does not count as wrong.
    fn check_leaders(&mut self) {
        let has_cut = matches!(Family::of(self.scenario.seed), Family::Focus(_)) && self.scenario.nodes >= 3;
        let cut = LinkFault::between(&[host_name(1)], &[host_name(2)][..usize::from(has_cut)]);
        self.cluster.links.apply(&self.cluster.sim, &cut);
        let mut before = self.always.leaders();
        let watched = self.scenario.election_timeout() * STAYING_TIMEOUTS;
        for group in self.groups_of_unreliable_leaders() {
            before.remove(&group);
        }
        self.until(watched, |run| {
            // A wake-up needs an election.
            for group in &run.sleeping_groups() {
                before.remove(group);
            }
            false
        });
        self.cluster.links.undo(&self.cluster.sim, &cut);
        let after = self.always.leaders();
        for (group, led) in before {
            let now = after.get(&group);
            let is_returned = now.is_some_and(|(_, leader)| *leader != led.1 && self.balances_to(group, *leader));
            if now != Some(&led) && !is_returned {
                let details = format!("group {group}: {led:?} (term, replica) led, and {watched:?} later {now:?}");
                self.violated("a-leader-stays", details);
            }
        }
    }

    /// Checks that no tasks are left when there are no requests. It would take long to notice
    /// connections that died in faults, so all are opened anew.
    fn check_leftover_tasks(&mut self) {
        for node in self.cluster.nodes.values() {
            node.host.resets.reset_all();
        }
        self.until(CALM_LIMIT, |run| run.leftover_tasks().is_none());
        if let Some(violation) = self.leftover_tasks() {
            self.recorder.violated(self.now(), violation, None);
        }
    }
}
