//! The series of the work queues in the logs that this node leads.

use std::fmt;
use std::time::Duration;

use super::{MetricsSnapshot, Page};

impl MetricsSnapshot {
    /// Writes the series of those queues whose cursors have series.
    pub(super) fn write_queue_series(&self, page: &mut Page<'_>) -> fmt::Result {
        let queues: Vec<_> =
            self.cursors.iter().filter_map(|cursor| Some((cursor.log.as_str(), cursor.queue.as_ref()?))).collect();
        let labelled = || queues.iter().map(|(log, queue)| ([("log", *log), ("queue", queue.name.as_str())], *queue));

        let mut stages = Vec::new();
        for ([log, name], queue) in labelled() {
            let counts = [
                ("waiting", queue.waiting),
                ("delayed", queue.delayed),
                ("locked", queue.locked),
                ("dead", queue.unstored_dead_letters),
            ];
            stages.extend(counts.map(|(stage, count)| ([log, name, ("stage", stage)], count)));
        }
        page.gauges("quipu_queue_jobs", "Unfinished jobs of a queue in a log led here", stages)?;
        let ages = labelled().map(|(labels, queue)| (labels, Duration::from_millis(queue.oldest_age_ms()).as_secs()));
        page.gauges("quipu_queue_oldest_job_seconds", "Time since the oldest unfinished job was appended", ages)?;

        let totals = || labelled().map(|(labels, queue)| (labels, queue.totals.unwrap_or_default()));
        let accepted = totals().map(|(labels, totals)| (labels, totals.accepted));
        page.counters("quipu_queue_accepted_jobs", "Jobs that workers have accepted", accepted)?;
        let redelivered = totals().map(|(labels, totals)| (labels, totals.redelivered));
        page.counters("quipu_queue_redeliveries", "Deliveries other than the first one of a job", redelivered)?;
        let dead_letters = totals().map(|(labels, totals)| (labels, totals.dead_letters));
        page.counters(
            "quipu_queue_dead_letters",
            "Jobs that were rejected, or have used up their attempts",
            dead_letters,
        )?;
        let trimmed = totals().map(|(labels, totals)| (labels, totals.trimmed));
        page.counters(
            "quipu_queue_trimmed_jobs",
            "Records that were trimmed before the queue had finished them",
            trimmed,
        )
    }
}
