//! Appends in flight on all Append streams of a node.
//!
//! Each stream enforces its own limits. This module adds them up for metrics. A Kafka connection has a window too, in
//! which each of its unanswered requests counts as an append.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quipu_raft::Gauge;

use super::MAX_BATCH_BYTES;
use crate::config::Settings;

/// Sums over all streams.
#[derive(Default)]
pub(crate) struct Windows {
    streams: AtomicU64,
    appends: AtomicU64,
    bytes: AtomicU64,
}

/// The appends in flight on one stream. They also count in the node's [`Windows`], until they are removed or this is
/// dropped.
pub(crate) struct Window {
    all: Arc<Windows>,
    pub(crate) appends: usize,
    pub(crate) bytes: usize,
}

impl Windows {
    /// Returns the sums, and the limits for this number of streams.
    pub(crate) fn footprint(&self, settings: &Settings) -> [Gauge; 2] {
        let streams = self.streams.load(Ordering::Relaxed);
        // A stream accepts another append as long as it is below its limit, so it can exceed the limit by one batch.
        let bytes = settings.append_stream_bytes.saturating_add(MAX_BATCH_BYTES as u64);
        let gauge = |name, value: &AtomicU64, per_stream: u64| Gauge {
            name,
            value: value.load(Ordering::Relaxed),
            bound: streams.saturating_mul(per_stream),
        };
        [
            gauge("append-stream-appends", &self.appends, settings.append_stream_appends),
            gauge("append-stream-bytes", &self.bytes, bytes),
        ]
    }
}

impl Window {
    /// Opens the window of another stream, which is empty.
    pub(crate) fn open(all: &Arc<Windows>) -> Self {
        all.streams.fetch_add(1, Ordering::Relaxed);
        Self { all: Arc::clone(all), appends: 0, bytes: 0 }
    }

    /// Returns true while the stream is below both of its limits.
    pub(crate) fn has_room(&self, settings: &Settings) -> bool {
        (self.appends as u64) < settings.append_stream_appends && (self.bytes as u64) < settings.append_stream_bytes
    }

    /// Returns true if no request is in flight.
    pub(crate) const fn is_empty(&self) -> bool {
        self.appends == 0
    }

    /// Adds an append of this size.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.appends += 1;
        self.bytes += bytes;
        self.all.appends.fetch_add(1, Ordering::Relaxed);
        self.all.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Removes an answered append of this size.
    pub(crate) fn remove(&mut self, bytes: usize) {
        self.appends -= 1;
        self.bytes -= bytes;
        self.all.appends.fetch_sub(1, Ordering::Relaxed);
        self.all.bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.all.streams.fetch_sub(1, Ordering::Relaxed);
        self.all.appends.fetch_sub(self.appends as u64, Ordering::Relaxed);
        self.all.bytes.fetch_sub(self.bytes as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_stream_no_longer_counts_its_appends_in_flight() {
        let all = Arc::<Windows>::default();
        let settings = Settings::default();
        let mut gone = Window::open(&all);
        let mut stays = Window::open(&all);
        gone.add(7);
        gone.add(8);
        stays.add(100);
        gone.remove(7);
        let [appends, bytes] = all.footprint(&settings);
        assert_eq!((appends.value, bytes.value), (2, 108));
        assert_eq!(appends.bound, 2 * settings.append_stream_appends);
        drop(gone);
        let [appends, bytes] = all.footprint(&settings);
        assert_eq!((appends.value, bytes.value), (1, 100));
        assert_eq!(appends.bound, settings.append_stream_appends);
    }
}
