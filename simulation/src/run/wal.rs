//! Judges the receivers of PostgreSQL's WAL, and their log.

use std::time::Duration;

use super::judge::{JudgeResult, JudgeTask};
use super::{READING_LIMIT, Run};

/// Limit until a receiver has caught up, once all logs accept appends. A fence may be under way, and
/// receivers wait for up to 1 s between attempts of about 30 calls each.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(60);

impl Run<'_> {
    /// Leaves the receivers in peace, and checks that one reports all WAL that the newest primary has now.
    pub(super) fn check_receivers(&mut self) {
        if self.scenario.receivers() == 0 || self.recorder.has_violations() {
            return;
        }
        self.database.lock().is_calm = true;
        let goal = self.database.lock().end();
        if !self.until(CATCH_UP_LIMIT, |run| run.database.lock().history.has_reached(goal)) {
            let flushed = self.database.lock().history.flushed();
            let details = format!("{goal} was not reported within {CATCH_UP_LIMIT:?}, only {flushed}");
            self.violated("a-wal-receiver-catches-up", details);
        }
    }

    pub(super) fn check_wal(&mut self) {
        if self.scenario.receivers() == 0 {
            return;
        }
        let Some(JudgeResult::Wal(stored)) = self.ask(JudgeTask::Wal, READING_LIMIT) else {
            return self.violated("every-copy-can-be-read", format!("the WAL: not within {READING_LIMIT:?}"));
        };
        let outcome = self.database.lock().history.judge(&stored);
        if let Err(violation) = outcome {
            self.recorder.violated(self.now(), violation, None);
        }
    }
}
