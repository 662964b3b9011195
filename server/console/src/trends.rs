//! Rates of the numbers that a session looks at. Others cost nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_sdk::Digest;

/// A rate covers one to two of these.
const WINDOW: Duration = Duration::from_secs(15);
const MAX_NUMBERS: usize = 4_096;

/// Two earlier values of each number with their times, the older one first.
#[derive(Default)]
pub(crate) struct Trends(BTreeMap<Digest, [(Duration, u64); 2]>);

impl Trends {
    /// Notes a value. Returns its change per second, unless it is new.
    pub(crate) fn rate(&mut self, name: &str, value: u64, now: Duration) -> Option<f64> {
        if self.0.len() >= MAX_NUMBERS {
            self.0.clear();
        }
        let earlier = self.0.entry(Digest::of(name.as_bytes())).or_insert([(now, value); 2]);
        match now.saturating_sub(earlier[1].0) {
            age if age > 3 * WINDOW => *earlier = [(now, value); 2],
            age if age > WINDOW => *earlier = [earlier[1], (now, value)],
            _ => {}
        }
        let seconds = now.saturating_sub(earlier[0].0).as_secs_f64();
        (seconds >= 1.0).then(|| (value as f64 - earlier[0].1 as f64) / seconds)
    }

    /// Forgets all values, after a change that makes some jump.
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
