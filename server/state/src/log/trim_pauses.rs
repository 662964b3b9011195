//! Keeps the queues of a log from trimming it while a backup copies it.
//!
//! A backup has a queue's state from before its cut, and needs the records from that position on. A queue whose workers keep
//! up would delete them within a second, and so overtake every attempt.
//!
//! ```text
//!   export   export                      export  export  export  export  export
//!     ├────────┼── PAUSE ──┤               ├─────────── MAX_PAUSE ──────────┤ GAP ├─── …
//! ```
//!
//! A pause exists only in the memory of the log's leader. If it is lost, the backup repeats its round.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::LogId;

/// Time for which a pause lasts after an export.
const PAUSE: Duration = Duration::from_secs(120);

/// Longest pause, however many exports extend it.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// Shortest time between two pauses of a log. Its queues trim it then.
const GAP: Duration = Duration::from_secs(2);

/// The pauses in the logs of a node. Clones share them. All times are monotonic ones.
#[derive(Clone, Debug, Default)]
pub struct TrimPauses(Arc<Mutex<BTreeMap<LogId, Pause>>>);

#[derive(Debug)]
struct Pause {
    start: Duration,
    end: Duration,
}

impl TrimPauses {
    /// Begins or extends the pause of `log`, whose state a backup exports at the time `now`.
    pub fn on_export(&self, log: LogId, now: Duration) {
        let mut pauses = self.0.lock();
        let is_over = |pause: &Pause| pause.end + GAP <= now;
        // Forgetting all that are over keeps the pauses of deleted logs from adding up.
        if pauses.get(&log).is_none_or(is_over) {
            pauses.retain(|_, pause| !is_over(pause));
        }
        let pause = pauses.entry(log).or_insert(Pause { start: now, end: now });
        if now <= pause.end {
            pause.end = (now + PAUSE).min(pause.start + MAX_PAUSE);
        }
    }

    /// Returns the end of the last pause of `log`; 0 if it has had none.
    pub(super) fn end_for(&self, log: LogId) -> Duration {
        self.0.lock().get(&log).map_or(Duration::ZERO, |pause| pause.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continuous_backups_leave_a_gap_for_trims() {
        let pauses = TrimPauses::default();
        let log = LogId::new(1);
        let mut free_seconds = Vec::new();
        for second in 0..1_300 {
            let now = Duration::from_secs(second);
            pauses.on_export(log, now);
            if pauses.end_for(log) <= now {
                free_seconds.push(second);
            }
        }
        assert_eq!(free_seconds, [600, 601, 1_202, 1_203]);
    }
}
