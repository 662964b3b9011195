//! Checks of work queues.

use std::time::Duration;

use quipu_output::{counted, grouped};
use quipu_sdk::{LogName, QueueDescription, QueueName, TimeSpan};

use super::finding::Finding;
use super::finding::Severity::{Problem, Warning};
use super::survey::Survey;
use crate::escape::{command_line, quoted};

/// Age from which the oldest job of a queue is reported, if jobs wait for a worker.
const MAX_JOB_AGE: Duration = Duration::from_secs(3_600);
/// Time for which a lost job is reported, and a dead letter unless it is sent back.
const NOTICE: Duration = Duration::from_secs(86_400);

/// A queue, and its log.
struct Subject<'a> {
    log: &'a LogName,
    queue: &'a QueueDescription,
}

/// Runs all checks of this module, and returns their findings.
pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (log, content) in survey.logs.values() {
        for queue in &content.queues {
            let subject = Subject { log: &log.name, queue };
            let checks = [
                subject.unstored_dead_letters(),
                subject.backlog(),
                subject.dead_letters(),
                subject.lost_jobs(),
                subject.ended_hold(),
            ];
            findings.extend(checks.into_iter().flatten());
        }
    }
    findings
}

impl Subject<'_> {
    fn unstored_dead_letters(&self) -> Option<Finding> {
        let problem = self.queue.dead_letter_problem.as_ref()?;
        let letters = counted(self.queue.unstored_dead_letters, "dead letter", "dead letters");
        let title = format!("{} cannot store {letters}", self.title());
        let reason = format!(
            "They stay unfinished, and the queue stops once it has too many. The reason: {problem}. Then check:"
        );
        Some(Problem.of("unstored-dead-letters", self.log, title).advice(reason, self.command("queue describe", "")))
    }

    fn backlog(&self) -> Option<Finding> {
        let queue = self.queue;
        let age = queue.oldest_age.filter(|age| *age > MAX_JOB_AGE && queue.waiting > 0)?;
        let title = format!(
            "{} has {} waiting and {} locked, and the oldest job is {} old",
            self.title(),
            grouped(queue.waiting),
            grouped(queue.locked),
            TimeSpan(age)
        );
        let reason = if queue.is_full {
            "It delivers no new jobs, because too many are unfinished. Find out why they fail, or raise --max-unfinished:"
        } else if queue.workers == 0 {
            "No worker has a job now. Start some, or delete the queue if nobody needs it:"
        } else {
            "Its workers do not keep up. Start more, and watch:"
        };
        Some(Warning.of("backlog", self.log, title).advice(reason, self.command("queue describe", "")))
    }

    fn dead_letters(&self) -> Option<Finding> {
        let age = self.queue.dead_letter_age.filter(|age| *age <= NOTICE)?;
        let letters = counted(self.queue.totals.dead_letters, "dead letter", "dead letters");
        let title = format!("{} has had {letters}, the last one {} ago", self.title(), TimeSpan(age));
        let reason =
            "These jobs were not done. Once the cause is gone, `quipu queue retry` sends them back. See their reasons:";
        Some(Warning.of("dead-letters", self.log, title).advice(reason, self.command("queue dead-letters", "")))
    }

    fn lost_jobs(&self) -> Option<Finding> {
        let age = self.queue.trimmed_age.filter(|age| *age <= NOTICE)?;
        let records = counted(self.queue.totals.trimmed, "unfinished record", "unfinished records");
        let title = format!("{} has lost {records}, the last one {} ago", self.title(), TimeSpan(age));
        let reason =
            "Retention or a trim has deleted them while the queue did not hold them. Check its hold, and its workers:";
        Some(Warning.of("lost-jobs", self.log, title).advice(reason, self.command("queue describe", "")))
    }

    fn ended_hold(&self) -> Option<Finding> {
        let queue = self.queue;
        if !queue.hold || queue.is_holding {
            return None;
        }
        let jobs = counted(queue.unfinished(), "unfinished job", "unfinished jobs");
        let title = format!("{} does not hold its records, and has {jobs}", self.title());
        let reason = "Its hold was released, or has reached a limit of the log. So retention may delete its jobs. Hold them again:";
        Some(Warning.of("queue-hold", self.log, title).advice(reason, self.command("queue alter", "--hold on")))
    }

    fn title(&self) -> String {
        format!("the queue {} of {}", self.queue.name, self.log)
    }

    fn command(&self, verb: &str, flags: &str) -> String {
        if self.queue.name == QueueName::default() {
            return command_line(verb, &[self.log.as_str()], flags);
        }
        let flags = format!("--name={} {flags}", quoted(self.queue.name.as_str()));
        command_line(verb, &[self.log.as_str()], flags.trim_end())
    }
}
