//! Rates of change of the numbers that a session's pages show, such as the end of a log.
//!
//! A number is sampled only when a page shows it, so nothing is measured in the background.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_sdk::Digest;

/// Time between two stored samples. Once a number has been watched for that long, its rate covers about one to two
/// windows.
const WINDOW: Duration = Duration::from_secs(15);
/// Maximum number of numbers that are tracked. At this limit, all samples are dropped.
const MAX_NUMBERS: usize = 4_096;

/// Two earlier samples of each number, by the hash of its name.
#[derive(Default)]
pub(crate) struct Trends(BTreeMap<Digest, Samples>);

struct Samples {
    /// The sample from which the rate is measured.
    older: Sample,
    /// The sample that replaces `older` after one window.
    newer: Sample,
}

#[derive(Clone, Copy)]
struct Sample {
    time: Duration,
    value: u64,
}

impl Trends {
    /// Records the present `value` of the number `name`. Returns its change per second, or `None` if it has been
    /// watched for less than a second.
    pub(crate) fn rate(&mut self, name: &str, value: u64, now: Duration) -> Option<f64> {
        if self.0.len() >= MAX_NUMBERS {
            self.0.clear();
        }
        let present = Sample { time: now, value };
        let key = Digest::of(name.as_bytes());
        let samples = self.0.entry(key).or_insert(Samples { older: present, newer: present });
        let age = now.saturating_sub(samples.newer.time);
        if age > 3 * WINDOW {
            // No page has shown this number for a long time. The old samples say nothing about the present, so start
            // again.
            *samples = Samples { older: present, newer: present };
        } else if age > WINDOW {
            *samples = Samples { older: samples.newer, newer: present };
        }
        let seconds = now.saturating_sub(samples.older.time).as_secs_f64();
        let growth = value as f64 - samples.older.value as f64;
        (seconds >= 1.0).then(|| growth / seconds)
    }

    /// Drops all samples. Call this after a change that makes numbers jump, such as the move of a group.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_follows_recent_values_only() {
        let mut trends = Trends::default();
        let rates = [(0, 0), (2, 20), (20, 200), (40, 100), (500, 0)]
            .map(|(at, value)| trends.rate("lag", value, Duration::from_secs(at)));
        assert_eq!(rates, [None, Some(10.0), Some(10.0), Some(-5.0), None]);
    }
}
