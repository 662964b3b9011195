//! Tracks whether a replica is read. Only then does its leader send it a message for each commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Number of beats after a read, or after the start, for which the next read is expected.
const EXPECTED_BEATS: u64 = 8;

/// Number of beats in which a leader adapts to a first reader.
const NEW_BEATS: u64 = 16;

/// Counts the beats since the last read of one replica.
#[derive(Default)]
pub struct Readers {
    /// Beats since the last read. Each [`WaitingReader`] holds a clone, so the reference count tells if any waits.
    beats: Arc<AtomicU64>,
    /// Beats that are left of [`NEW_BEATS`].
    new_for: AtomicU64,
    /// True if the node itself reads the replica.
    is_internal: AtomicBool,
}

/// Counts as a reader until it is dropped.
pub struct WaitingReader {
    _beats: Arc<AtomicU64>,
}

impl Readers {
    /// Records a read. The first one after a quiet period makes the readers count as new for some beats.
    pub fn on_read(&self) {
        if self.beats.swap(0, Ordering::Relaxed) >= EXPECTED_BEATS {
            self.new_for.store(NEW_BEATS, Ordering::Relaxed);
        }
    }

    /// True if the replica may lag only because nobody has read it until lately.
    pub(crate) fn are_new(&self) -> bool {
        self.new_for.load(Ordering::Relaxed) > 0
    }

    /// Records a read, and keeps the replica counting as read until the result is dropped.
    pub fn wait(&self) -> WaitingReader {
        self.on_read();
        WaitingReader { _beats: Arc::clone(&self.beats) }
    }

    pub(super) fn on_beat(&self) {
        let _ = self.new_for.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        // The beats since the last read advance only while no reader waits.
        if Arc::strong_count(&self.beats) == 1 {
            self.beats.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records that the node itself reads the replica, for as long as it runs.
    pub fn add_node(&self) {
        self.is_internal.store(true, Ordering::Relaxed);
    }

    /// True if a client has read the replica lately, or waits for it.
    pub(crate) fn include_clients(&self) -> bool {
        self.beats.load(Ordering::Relaxed) < EXPECTED_BEATS
    }

    /// True if neither a client nor the node itself reads the replica.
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
        assert!(!readers.are_new());
        let _first = readers.wait();
        assert!(readers.are_new() && !absent_after(NEW_BEATS) && !readers.are_new());
    }
}
