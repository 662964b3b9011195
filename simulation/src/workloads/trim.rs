//! Trims logs, and remembers their contents.
//!
//! ```text
//!   read, remember ──▶ trim up to some of that ──▶ nothing below is readable
//! ```
//!
//! Remembered records complete the copies of replicas, so that everything that was ever appended is
//! judged.

use std::collections::BTreeMap;

use quipu_sdk::{Offset, OffsetRange, ReadError, TrimError};

use super::Context;
use super::remember::remember;
use crate::environment::clock::now;
use crate::history::{Call, Outcome};
use crate::violation::Violation;

/// Knowledge about a log that is trimmed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trimmed {
    /// Values that were read, by offset: at least those that clients trimmed.
    pub(crate) values: BTreeMap<u64, u64>,
    /// Records below this offset that were not read are gone.
    pub(crate) next: u64,
    /// Highest requested start offset.
    pub(crate) asked: u64,
    /// Highest acknowledged start offset.
    pub(crate) start: u64,
}

impl Context {
    /// Reads or changes the knowledge about a log that is trimmed.
    pub(crate) fn trimmed<T>(&self, log: &str, look: impl FnOnce(&mut Trimmed) -> T) -> T {
        let mut trimmed = self.shared.trimmed.lock();
        look(trimmed.entry(log.to_owned()).or_default())
    }

    /// Highest possible start offset of a log.
    fn furthest_start(&self, log: &str) -> u64 {
        // Retention removes records without a request.
        if self.has_retention(log) { u64::MAX } else { self.trimmed(log, |trimmed| trimmed.asked) }
    }

    /// Checks the answer to a read from `from`. Start offsets up to `start` had been acknowledged
    /// before the request.
    pub(crate) fn check_start(&self, log: &str, from: u64, start: u64, answer: Result<(), &ReadError>) {
        let asked = self.furthest_start(log);
        let details = match answer {
            Ok(()) if from < start => format!("{log}: a read from {from} was served after a trim to {start}"),
            Err(ReadError::BelowStart { start, .. }) if start.get() > asked || start.get() <= from => {
                format!(
                    "{log}: a read from {from} was answered with the start {start}; the highest requested one is {asked}"
                )
            }
            Err(ReadError::BelowStart { .. }) => {
                return self.shared.recorder.mark(now(), "read-below-start-refused");
            }
            _ => return,
        };
        self.shared.recorder.violated(now(), Violation::new("start-is-what-was-asked", details), None);
    }
}

/// Trims again and again.
pub(super) async fn run(context: Context, log: usize, keep: u64, pause_ms: u64) {
    let log = context.log(log);
    while context.is_working() {
        context.pause(pause_ms).await;
        remember(&context, log.as_str()).await;
        let known = context.trimmed(log.as_str(), |trimmed| trimmed.next);
        let to = known.saturating_sub(context.below(keep + 1));
        context.trimmed(log.as_str(), |trimmed| trimmed.asked = trimmed.asked.max(to));
        let operation = context.invoke(log.as_str(), Call::Trim { to });
        let answer = context.client.trim(&log, Offset::new(to)).await;
        let outcome = match &answer {
            Ok(range) => Outcome::Trimmed { start: range.start().get() },
            Err(TrimError::RecordsHeld { holds, .. }) => {
                Outcome::Held { holds: holds.iter().map(|hold| (hold.cursor.clone(), hold.offset.get())).collect() }
            }
            Err(error) => Outcome::Unknown { why: error.to_string() },
        };
        context.complete(operation, outcome);
        if let Ok(range) = answer {
            acknowledged(&context, log.as_str(), to, range);
        }
    }
}

fn acknowledged(context: &Context, log: &str, to: u64, range: OffsetRange) {
    let start = range.start().get();
    let asked = context.furthest_start(log);
    context.trimmed(log, |trimmed| trimmed.start = trimmed.start.max(start));
    if start < to || start > asked {
        let details =
            format!("{log}: it starts at {start} after a trim to {to}, and the highest requested start is {asked}");
        context.shared.recorder.violated(now(), Violation::new("start-is-what-was-asked", details), None);
    }
    if start > 0 {
        context.shared.recorder.mark(now(), "entries-trimmed");
    }
}
