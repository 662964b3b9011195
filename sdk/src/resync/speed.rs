//! Measures the recent speed of a transfer.

use std::time::Duration;

/// The speed is an average over this time at least, and twice this time at most, if it is sampled often.
const WINDOW: Duration = Duration::from_secs(5);
/// A shorter transfer has no speed yet.
const SHORTEST: Duration = Duration::from_millis(50);

/// Two earlier samples: their times, and the bytes up to then.
#[derive(Default)]
pub(super) struct Speed(Option<[(Duration, u64); 2]>);

impl Speed {
    /// Takes a sample, and returns the recent speed in bytes per second. The transfer started at the time `began`, and
    /// has moved `bytes` in total by `now`. Returns `None` if it is too young to measure.
    pub(super) fn sample(&mut self, began: Duration, now: Duration, bytes: u64) -> Option<u64> {
        let [older, newer] = self.0.get_or_insert([(began, 0); 2]);
        if now.saturating_sub(newer.0) >= WINDOW {
            *older = std::mem::replace(newer, (now, bytes));
        }
        let time = now.saturating_sub(older.0);
        let moved = bytes.saturating_sub(older.1);
        (time >= SHORTEST).then(|| u64::try_from(u128::from(moved) * 1_000_000 / time.as_micros()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speed_follows_a_change_within_two_windows() {
        let (mut speed, seconds) = (Speed::default(), Duration::from_secs);
        assert_eq!(speed.sample(seconds(100), seconds(100), 0), None);
        let bytes = |second: u64| second.min(20) * 1_000 + second.saturating_sub(20) * 10;
        let sampled: Vec<_> =
            (1..=30).map(|second| speed.sample(seconds(100), seconds(100 + second), bytes(second))).collect();
        assert_eq!([sampled[0], sampled[19], sampled[29]], [Some(1_000), Some(1_000), Some(10)]);
    }
}
