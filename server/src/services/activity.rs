//! The last hour of a node's work, in steps of 10 seconds.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::Timestamp;
use quipu_protocol::v1::{ActivitySample, ServiceCounters};

/// Length of one step.
const STEP_MS: i64 = 10_000;
/// Number of finished steps that are kept: one hour.
const STEPS: usize = 360;

/// The history of a node's appends and fsyncs, which `InspectNode` returns.
#[derive(Default)]
pub(crate) struct Activity {
    /// Histogram of the latencies of this step's appends, in microseconds. The highest set bit of a latency selects the
    /// row, and the two bits after it select the column.
    latencies: [[AtomicU64; 4]; 32],
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    samples: VecDeque<ActivitySample>,
    /// The step in progress. `at` is the time at which it ends, and `fsync_ms` is the sum so far. The other counters
    /// hold the node's totals at the start of the step, and become differences when it ends.
    open: Option<ActivitySample>,
}

impl Activity {
    /// Adds the latency of an acknowledged append to the histogram.
    pub(crate) fn on_append(&self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX).max(4);
        let row = micros.ilog2();
        let column = (micros >> (row - 2)) & 3;
        self.latencies[row as usize][column as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Closes the running step if `now` is beyond it. It has to be called several times a second.
    ///
    /// The time spent in fsync is sampled: `syncing` is the interval between two calls if the journal is committing at
    /// this moment, and zero otherwise.
    pub(crate) fn observe(&self, now: Timestamp, counters: ServiceCounters, fsyncs: u64, syncing: Duration) {
        let at = (now.get() / STEP_MS + 1).saturating_mul(STEP_MS);
        let records = counters.appended_records;
        let bytes = counters.appended_bytes;
        let History { samples, open } = &mut *self.history.lock();
        if let Some(ended) = open.take_if(|open| open.at != at) {
            if samples.len() == STEPS {
                samples.pop_front();
            }
            samples.push_back(ActivitySample {
                records: records - ended.records,
                bytes: bytes - ended.bytes,
                fsyncs: fsyncs - ended.fsyncs,
                p99_micros: self.take_p99(),
                ..ended
            });
        }
        let open = open.get_or_insert(ActivitySample { at, records, bytes, fsyncs, ..ActivitySample::default() });
        open.fsync_ms += u64::from(syncing.subsec_millis());
    }

    pub(crate) fn samples(&self) -> Vec<ActivitySample> {
        self.history.lock().samples.iter().copied().collect()
    }

    /// Empties the histogram. Returns the upper bound of the bucket with its 99th percentile, or 0 without appends.
    fn take_p99(&self) -> u64 {
        let mut counts: Vec<u64> = Vec::new();
        for bucket in self.latencies.iter().flatten() {
            counts.push(bucket.swap(0, Ordering::Relaxed));
        }
        let ignored = counts.iter().sum::<u64>() / 100;
        let mut slower = 0;
        for (bucket, count) in counts.iter().enumerate().rev() {
            slower += count;
            if slower > ignored {
                return upper_bound_micros(bucket / 4, bucket as u64 % 4);
            }
        }
        0
    }
}

/// Returns the upper bound of a bucket of the histogram: `2^row`, and a quarter of that for each column up to this one.
fn upper_bound_micros(row: usize, column: u64) -> u64 {
    let quarters = 4 + column + 1;
    (quarters << row) / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_has_its_own_records_and_p99_and_an_hour_is_kept() {
        let activity = Activity::default();
        let observe = |step: i64, appended_records| {
            let counters = ServiceCounters { appended_records, ..Default::default() };
            activity.observe(Timestamp::new(step * STEP_MS), counters, 0, Duration::ZERO);
        };
        observe(0, 5);
        for ms in [1; 98].into_iter().chain([20, 900]) {
            activity.on_append(Duration::from_millis(ms));
        }
        observe(1, 105);
        observe(2, 105);
        let samples: Vec<_> =
            activity.samples().iter().map(|sample| (sample.at, sample.records, sample.p99_micros)).collect();
        assert_eq!(samples, [(10_000, 100, 20_480), (20_000, 0, 0)]);
        (3..999).for_each(|step| observe(step, 105));
        assert_eq!(activity.samples().len(), STEPS);
    }
}
