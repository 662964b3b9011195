//! Tracks whether a replica is read. Only then does its leader send it a message for each commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Number of beats after a read, or after the start, for which the next read is expected.
const EXPECTED_BEATS: u64 = 8;

/// Counts the beats since the last read of one replica.
#[derive(Default)]
pub(crate) struct Readers {
    beats: Arc<AtomicU64>,
    is_internal: AtomicBool,
}

/// Counts as a reader until it is dropped.
pub(crate) struct WaitingReader {
    _beats: Arc<AtomicU64>,
}

impl Readers {
    pub(crate) fn on_read(&self) {
        self.beats.store(0, Ordering::Relaxed);
    }

    pub(crate) fn wait(&self) -> WaitingReader {
        self.on_read();
        WaitingReader { _beats: Arc::clone(&self.beats) }
    }

    pub(super) fn on_beat(&self) {
        if Arc::strong_count(&self.beats) == 1 {
            self.beats.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records that the node itself reads the replica, for as long as it runs.
    pub(crate) fn add_node(&self) {
        self.is_internal.store(true, Ordering::Relaxed);
    }

    pub(crate) fn include_clients(&self) -> bool {
        self.beats.load(Ordering::Relaxed) < EXPECTED_BEATS
    }

    pub(crate) fn are_absent(&self) -> bool {
        !self.include_clients() && !self.is_internal.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_counts_while_it_waits_and_for_some_beats_more() {
        let readers = Readers::default();
        let absent_after = |beats| {
            (0..beats).for_each(|_| readers.on_beat());
            readers.are_absent()
        };
        let waiting = readers.wait();
        assert!(!absent_after(100));
        drop(waiting);
        assert_eq!([absent_after(EXPECTED_BEATS - 1), absent_after(1)], [false, true]);
    }
}
