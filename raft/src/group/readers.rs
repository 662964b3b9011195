//! Tracks whether a replica is read. Only then does its leader send it a message for each commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Number of beats after a read, or after the start, for which the next read is expected.
const EXPECTED_BEATS: u64 = 8;

/// Counts the beats since the last read of one replica.
#[derive(Default)]
pub(crate) struct Readers(Arc<AtomicU64>);

/// Counts as a reader until it is dropped.
pub(crate) struct WaitingReader {
    _beats: Arc<AtomicU64>,
}

impl Readers {
    pub(crate) fn on_read(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    pub(crate) fn wait(&self) -> WaitingReader {
        self.on_read();
        WaitingReader { _beats: Arc::clone(&self.0) }
    }

    pub(super) fn on_beat(&self) {
        if Arc::strong_count(&self.0) == 1 {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn are_absent(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= EXPECTED_BEATS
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
