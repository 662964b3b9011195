//! Frames that readers need next: small ones that a [sweep](super::sweep) has read, and those that were too large for
//! the answer to their reader.
//!
//! ```text
//!   insert ─▶ unread ─ take ─▶ read ─ its memory is needed ─▶ dropped
//!               └───────────────┴──── kept for KEEP_TIME ───▶ dropped
//! ```
//!
//! An unread frame is never evicted for another one. Otherwise two groups of readers could evict each other's frames,
//! and repeat their sweeps without end. A small frame that was read stays for further readers of the same records.
//!
//! # Invariants
//! - `unread_bytes <= bytes <= limit`.
//! - The index decides which frame a reader needs. A copy is returned only for the place and the nonce with which it
//!   was read. So it never stands in for a frame that was written later, or for one in a recycled file.
//! - Copies are not verified here. Their readers verify them, like any bytes from the disk.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::Index;

use crate::journal::config::MAX_FRAME_BYTES;
use crate::journal::entry::ReplicaKey;
use crate::journal::format::Position;
use crate::journal::index::FrameRef;

/// Time after which a frame is dropped, whether it was read or not.
pub(super) const KEEP_TIME: Duration = Duration::from_secs(10);

/// Memory overhead of a frame, in bytes: its share of the tree and of the queue, and its allocation.
const FRAME_COST: u64 = 192;

/// A frame's replica and first index.
type FrameKey = (ReplicaKey, Index);

/// The cached frames of a journal.
pub(super) struct FrameCache {
    limit: u64,
    frames: BTreeMap<FrameKey, Cached>,
    /// The frames that were read, in the order of eviction. It may still name frames that were removed or replaced.
    evictable: VecDeque<FrameKey>,
    bytes: u64,
    unread_bytes: u64,
    /// Monotonic time of the last call of [`expire`](Self::expire).
    now: Duration,
}

struct Cached {
    place: Position,
    nonce: u64,
    bytes: Bytes,
    is_read: bool,
    since: Duration,
}

impl Cached {
    fn cost(&self) -> u64 {
        FRAME_COST + self.bytes.len() as u64
    }
}

/// Memory that `frame` takes in the cache, in bytes.
pub(super) fn cost_of(frame: &FrameRef) -> u64 {
    FRAME_COST + u64::from(frame.length)
}

impl FrameCache {
    pub(super) fn with_limit(limit: u64) -> Self {
        let now = Duration::ZERO;
        Self { limit, frames: BTreeMap::new(), evictable: VecDeque::new(), bytes: 0, unread_bytes: 0, now }
    }

    /// Memory in use, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Memory that further frames can get, in bytes.
    pub(super) fn available_bytes(&self) -> u64 {
        self.limit - self.unread_bytes
    }

    pub(super) fn contains(&self, key: ReplicaKey, frame: &FrameRef) -> bool {
        self.frames.get(&(key, frame.first)).is_some_and(|cached| cached.place == frame.place)
    }

    /// Counts the frames of a replica that begin at or after `from`, up to `limit`.
    pub(super) fn count_from(&self, key: ReplicaKey, from: Index, limit: usize) -> usize {
        self.frames.range((key, from)..=(key, Index::new(u64::MAX))).take(limit).count()
    }

    /// Adds the `bytes` of a frame in the segment with `nonce`. Returns false if unread frames leave no memory for it.
    pub(super) fn insert(&mut self, key: ReplicaKey, frame: &FrameRef, nonce: u64, bytes: Bytes) -> bool {
        self.remove(key, frame.first);
        let cached = Cached { place: frame.place, nonce, bytes, is_read: false, since: self.now };
        let cost = cached.cost();
        if cost > self.available_bytes() {
            return false;
        }
        while self.bytes + cost > self.limit {
            let (key, first) = self.evictable.pop_front().expect("all other memory belongs to frames that were read");
            if self.frames.get(&(key, first)).is_some_and(|oldest| oldest.is_read) {
                self.remove(key, first);
            }
        }
        self.bytes += cost;
        self.unread_bytes += cost;
        self.frames.insert((key, frame.first), cached);
        true
    }

    /// Keeps a copy of a frame of which a reader has got only the first entries. It may be evicted at any time.
    pub(super) fn keep_partly_read(&mut self, key: ReplicaKey, frame: &FrameRef, nonce: u64, bytes: &[u8]) {
        let is_usual = u64::from(frame.length) <= 2 * MAX_FRAME_BYTES;
        if is_usual && self.insert(key, frame, nonce, Bytes::copy_from_slice(bytes)) {
            self.take(key, frame, nonce);
        }
    }

    /// Returns the bytes of a frame in the segment with `nonce`. The frame may be evicted from then on.
    pub(super) fn take(&mut self, key: ReplicaKey, frame: &FrameRef, nonce: u64) -> Option<Bytes> {
        let cached = self.frames.get_mut(&(key, frame.first))?;
        if cached.place != frame.place || cached.nonce != nonce {
            self.remove(key, frame.first);
            return None;
        }
        if !cached.is_read {
            cached.is_read = true;
            self.unread_bytes -= cached.cost();
            self.evictable.push_back((key, frame.first));
        }
        Some(cached.bytes.clone())
    }

    /// Drops the frame of a replica that begins with the entry `first`.
    pub(super) fn remove(&mut self, key: ReplicaKey, first: Index) {
        let Some(cached) = self.frames.remove(&(key, first)) else { return };
        self.bytes -= cached.cost();
        if !cached.is_read {
            self.unread_bytes -= cached.cost();
        }
    }

    /// Drops the frames that are older than [`KEEP_TIME`] at the monotonic time `now`.
    pub(super) fn expire(&mut self, now: Duration) {
        self.now = now;
        let old = self.frames.iter().filter(|(_, cached)| cached.since + KEEP_TIME <= now);
        let expired: Vec<FrameKey> = old.map(|(frame_key, _)| *frame_key).collect();
        if expired.is_empty() {
            return;
        }
        for (key, first) in expired {
            self.remove(key, first);
        }
        self.evictable.retain(|frame_key| self.frames.contains_key(frame_key));
        self.evictable.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::{LogId, ReplicaId, Term};

    use super::*;
    use crate::journal::frame::Terms;

    const KEY: ReplicaKey = ReplicaKey { group: LogId::new(1), replica: ReplicaId::new(1) };
    const NONCE: u64 = 7;

    fn frame(first: u64) -> FrameRef {
        let place = Position { segment: 1, byte: 4096 * first };
        FrameRef { first: Index::new(first), count: 1, length: 100, place, terms: Terms::One(Term::new(1)) }
    }

    fn insert(cache: &mut FrameCache, first: u64) -> bool {
        cache.insert(KEY, &frame(first), NONCE, Bytes::from_static(&[0; 100]))
    }

    #[test]
    fn only_frames_that_were_read_are_evicted() {
        let limit = 2 * cost_of(&frame(1));
        let mut cache = FrameCache::with_limit(limit);
        assert!(insert(&mut cache, 1) && insert(&mut cache, 2));
        assert!(!insert(&mut cache, 3));

        assert!(cache.take(KEY, &frame(2), NONCE).is_some());
        assert!(insert(&mut cache, 3));
        assert_eq!([1, 2, 3].map(|first| cache.contains(KEY, &frame(first))), [true, false, true]);
        assert_eq!(cache.bytes(), limit);
    }

    #[test]
    fn copy_is_not_returned_for_another_place_or_another_use_of_the_file() {
        let mut cache = FrameCache::with_limit(1 << 20);
        assert!(insert(&mut cache, 1) && insert(&mut cache, 2));
        let rewritten = FrameRef { place: frame(9).place, ..frame(1) };
        assert_eq!(cache.take(KEY, &rewritten, NONCE), None);
        assert_eq!(cache.take(KEY, &frame(2), NONCE + 1), None);
        assert_eq!(cache.bytes(), 0);
    }
}
