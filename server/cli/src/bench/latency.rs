//! Latencies as percentiles.

use std::time::Duration;

use hdrhistogram::Histogram;
use quipu_admin::failure::Failure;
use serde_json::{Value, json};

/// Largest recorded latency: longer ones count as this one.
const MAX: Duration = Duration::from_secs(3600);

/// Histogram of latencies, with a precision of three significant digits.
pub struct Latencies {
    nanoseconds: Histogram<u64>,
}

impl Latencies {
    /// Returns an empty histogram.
    ///
    /// # Errors
    /// None in practice: its limits are constants.
    pub fn new() -> Result<Self, Failure> {
        let max_nanoseconds = u64::try_from(MAX.as_nanos()).expect("an hour in nanoseconds is a u64");
        let histogram = Histogram::new_with_max(max_nanoseconds, 3);
        Ok(Self { nanoseconds: histogram.map_err(|error| Failure::system("keep latencies", &error))? })
    }

    /// Adds a latency. More than an hour counts as an hour.
    pub fn record(&mut self, latency: Duration) {
        self.nanoseconds.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX).max(1));
    }

    /// Returns the number of latencies.
    pub fn count(&self) -> u64 {
        self.nanoseconds.len()
    }

    /// Returns the percentile `percent` (0 to 100) in milliseconds.
    pub fn milliseconds(&self, percent: f64) -> f64 {
        #[expect(clippy::cast_precision_loss, reason = "an hour of nanoseconds has fewer than 53 bits")]
        let nanoseconds = self.nanoseconds.value_at_percentile(percent) as f64;
        (nanoseconds / 1000.0).round() / 1000.0
    }

    /// Returns the percentiles 50, 90, 99, 99.9 and the maximum, in milliseconds.
    pub fn as_json(&self) -> Value {
        json!({
            "p50": self.milliseconds(50.0),
            "p90": self.milliseconds(90.0),
            "p99": self.milliseconds(99.0),
            "p99.9": self.milliseconds(99.9),
            "max": self.milliseconds(100.0),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Latencies;

    #[test]
    fn percentiles_match_the_recorded_latencies() {
        let mut latencies = Latencies::new().expect("a histogram");
        for milliseconds in 1..=1000 {
            latencies.record(Duration::from_millis(milliseconds));
        }
        assert_eq!(latencies.count(), 1000);
        for (percent, expect) in [(50.0, 500.0), (90.0, 900.0), (99.0, 990.0), (99.9, 999.0), (100.0, 1000.0)] {
            let found = latencies.milliseconds(percent);
            assert!((found - expect).abs() <= expect / 500.0, "p{percent} is {found}");
        }
    }
}
