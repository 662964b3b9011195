//! Appends in flight on all Append streams of a node.
//!
//! Each stream has a window with its own limits. A Kafka connection has one too, in which each of its unanswered
//! requests counts as an append.
//!
//! The sum of all windows is limited as well. While it is at its limit, an Append stream keeps only one append in
//! flight, and Kafka's connections take turns before they read a large request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quipu_raft::Gauge;
use tokio::sync::{Mutex, MutexGuard, Notify};

use super::MAX_BATCH_BYTES;
use crate::config::Settings;

/// Sums over all streams.
pub(crate) struct Windows {
    max_bytes: u64,
    /// Held by the connection whose request is next. The others wait in the order of their arrival.
    turn: Mutex<()>,
    /// Notified when `bytes` falls below `max_bytes`.
    on_room: Notify,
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
    /// Creates the sums, with a limit of `max_bytes` for all appends together.
    pub(crate) fn new(max_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            max_bytes,
            turn: Mutex::default(),
            on_room: Notify::new(),
            streams: AtomicU64::new(0),
            appends: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        })
    }

    fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= self.max_bytes
    }

    /// Waits until the sum is below its limit. The caller adds its request to its window before it drops the result.
    pub(crate) async fn take_turn(&self) -> MutexGuard<'_, ()> {
        let turn = self.turn.lock().await;
        while self.is_full() {
            self.on_room.notified().await;
        }
        turn
    }

    fn release(&self, appends: usize, bytes: usize) {
        self.appends.fetch_sub(appends as u64, Ordering::Relaxed);
        let before = self.bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
        if before >= self.max_bytes {
            self.on_room.notify_one();
        }
    }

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

    /// Returns true while the stream is below both of its limits, and below that of the node unless it is empty. So a
    /// stream without room always has an answer to wait for.
    pub(crate) fn has_room(&self, settings: &Settings) -> bool {
        let is_below_own_limits = (self.appends as u64) < settings.append_stream_appends
            && (self.bytes as u64) < settings.append_stream_bytes;
        is_below_own_limits && (self.is_empty() || !self.all.is_full())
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
        self.all.release(1, bytes);
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.all.streams.fetch_sub(1, Ordering::Relaxed);
        self.all.release(self.appends, self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn appends_of_all_streams_share_one_limit() {
        let all = Windows::new(1_000);
        let settings = Settings::default();
        let mut first = Window::open(&all);
        let mut second = Window::open(&all);
        first.add(1_000);
        assert!(!first.has_room(&settings) && second.has_room(&settings));
        second.add(1);
        assert!(!second.has_room(&settings));

        let mut turn = Box::pin(all.take_turn());
        assert!((&mut turn).now_or_never().is_none());
        drop(first);
        assert!(turn.now_or_never().is_some() && second.has_room(&settings));
    }

    #[test]
    fn closed_stream_no_longer_counts_its_appends_in_flight() {
        let all = Windows::new(1_000);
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
