//! The last hour of a node's work, in steps of 10 seconds.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::Timestamp;
use quipu_protocol::v1::{ActivitySample, ServiceCounters};

const STEP_MS: i64 = 10_000;
const STEPS: usize = 360;

#[derive(Default)]
pub(crate) struct Activity {
    /// Appends of this step by their microseconds: the highest bit, then the two bits after it.
    latencies: [[AtomicU64; 4]; 32],
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    samples: VecDeque<ActivitySample>,
    /// The running step: its end, the counters at its start, and its `fsync_ms` so far.
    open: Option<ActivitySample>,
}

impl Activity {
    pub(crate) fn on_append(&self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX).max(4);
        let bit = micros.ilog2();
        self.latencies[bit as usize][(micros >> (bit - 2)) as usize & 3].fetch_add(1, Ordering::Relaxed);
    }

    /// Called several times a second. `syncing` is the time between two calls if a commit runs now, and else zero.
    pub(crate) fn observe(&self, now: Timestamp, counters: ServiceCounters, fsyncs: u64, syncing: Duration) {
        let at = (now.get() / STEP_MS + 1).saturating_mul(STEP_MS);
        let records = counters.appended_records;
        let bytes = counters.appended_bytes;
        let History { samples, open } = &mut *self.history.lock();
        if let Some(ended) = open.take_if(|open| open.at != at) {
            samples.drain(..(samples.len() + 1).saturating_sub(STEPS));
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

    fn take_p99(&self) -> u64 {
        let mut counts: Vec<u64> = Vec::new();
        for bucket in self.latencies.iter().flatten() {
            counts.push(bucket.swap(0, Ordering::Relaxed));
        }
        let ignored = counts.iter().sum::<u64>() / 100;
        let mut slower = 0;
        let bucket = counts.iter().rposition(|count| {
            slower += count;
            slower > ignored
        });
        bucket.map_or(0, |bucket| (5 + bucket as u64 % 4) << (bucket / 4) >> 2)
    }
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
