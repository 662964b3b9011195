//! Counts and limits the bytes that all leaders of a node withhold from their [spare followers](super::spare).
//!
//! A withheld entry is sent later, from the journal's tail cache. Without a common limit, the entries of many logs would
//! drop out of that cache, and would all be due at once when the other followers' node fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::gauge::Gauge;

/// Largest total size of the entries that a node withholds, in bytes. It is half of the default tail cache.
const MAX_BYTES: u64 = 32 << 20;

/// The account of one node.
pub struct Withheld {
    limit: u64,
    /// Invariant: `bytes <= limit`, and `bytes` is the sum of all shares.
    bytes: AtomicU64,
    paused: AtomicU64,
    pauses: AtomicU64,
    ended_at_limit: AtomicU64,
    ended_by_late_commit: AtomicU64,
}

/// Numbers of the pauses of a node's spare followers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PauseCounters {
    /// Followers that pause at present.
    pub paused: u64,
    /// Pauses that have begun.
    pub pauses: u64,
    /// Pauses that ended early, because the node withheld as many bytes as it may.
    pub ended_at_limit: u64,
    /// Pauses that ended early, because the other followers did not acknowledge an entry in time.
    pub ended_by_late_commit: u64,
}

/// The part of the account that belongs to one pause. Dropping it ends the pause.
pub(super) struct Share {
    account: Arc<Withheld>,
    bytes: u64,
}

impl Default for Withheld {
    fn default() -> Self {
        Self::with_limit(MAX_BYTES)
    }
}

impl Withheld {
    pub(super) const fn with_limit(limit: u64) -> Self {
        Self {
            limit,
            bytes: AtomicU64::new(0),
            paused: AtomicU64::new(0),
            pauses: AtomicU64::new(0),
            ended_at_limit: AtomicU64::new(0),
            ended_by_late_commit: AtomicU64::new(0),
        }
    }

    pub(super) fn begin_pause(self: &Arc<Self>) -> Share {
        self.pauses.fetch_add(1, Ordering::Relaxed);
        self.paused.fetch_add(1, Ordering::Relaxed);
        Share { account: Arc::clone(self), bytes: 0 }
    }

    /// Numbers of the pauses since the node started.
    pub fn counters(&self) -> PauseCounters {
        PauseCounters {
            paused: self.paused.load(Ordering::Relaxed),
            pauses: self.pauses.load(Ordering::Relaxed),
            ended_at_limit: self.ended_at_limit.load(Ordering::Relaxed),
            ended_by_late_commit: self.ended_by_late_commit.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn gauge(&self) -> Gauge {
        Gauge { name: "withheld-bytes", value: self.bytes.load(Ordering::Relaxed), bound: self.limit }
    }
}

impl Share {
    /// Size of the entries that this pause withholds.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds an entry. Returns false and adds nothing if that would exceed the node's limit: the pause has to end then.
    pub(super) fn try_add(&mut self, bytes: u64) -> bool {
        let account = &self.account;
        let add = |total: u64| total.checked_add(bytes).filter(|sum| *sum <= account.limit);
        if account.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            account.ended_at_limit.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        self.bytes += bytes;
        true
    }

    /// Records that the pause ends because a commit is late.
    pub(super) fn on_late_commit(&self) {
        self.account.ended_by_late_commit.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.account.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.account.paused.fetch_sub(1, Ordering::Relaxed);
    }
}
