//! Disconnects followers that delay the purge of a leader's log.
//!
//! openraft postpones a purge while the stream to a follower may still need the entries. A slow
//! follower could postpone it forever, until the leader's disk is full.
//!
//! ```text
//!   compaction ─▶ purge requested ─▶ followers that lack entries: 5 s to catch up
//!                                        └ then their streams end ─▶ purged ─▶ snapshot
//! ```
//!
//! A snapshot is small: it has metadata, and no trimmed records.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{RPCError, Unreachable};
use openraft::raft::AppendResult;
use parking_lot::Mutex;
use quipu_protocol::Index;
use quipu_protocol::environment::Clock;

use crate::types::TypeConfig;

/// Longest time for which a follower may delay a purge.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The pending purge of one replica.
pub(super) struct PendingPurge {
    clock: Arc<dyn Clock>,
    requested: Mutex<Option<PurgeRequest>>,
}

#[derive(Clone, Copy)]
struct PurgeRequest {
    through: Index,
    since: Duration,
}

/// A follower needs entries that have to be purged.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the follower has entries up to {matching:?}, but those up to {through} have to be purged: it receives a snapshot"
)]
struct TooSlow {
    matching: Option<u64>,
    through: Index,
}

impl PendingPurge {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, requested: Mutex::default() }
    }

    /// Records that the entries through `through` are to be purged. The entries through `purged` already are. If an
    /// earlier request is still pending, the followers' time to catch up does not start anew.
    pub(super) fn request(&self, through: Index, purged: Option<Index>) {
        let mut requested = self.requested.lock();
        let pending = requested.filter(|requested| purged < Some(requested.through));
        let since = pending.map_or_else(|| self.clock.monotonic(), |pending| pending.since);
        *requested = Some(PurgeRequest { through, since });
    }

    /// Returns the answer of a follower, or an error that ends its stream if it delays a purge.
    pub(super) fn check(
        &self,
        answer: Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let Ok(Ok(matching)) = &answer else { return answer };
        let matching = matching.as_ref().map(|matching| matching.index);
        let Some(PurgeRequest { through, since }) = *self.requested.lock() else { return answer };
        if matching >= Some(through.get()) || self.clock.monotonic().saturating_sub(since) < CATCH_UP_TIMEOUT {
            return answer;
        }
        quipu_protocol::point!("slow-follower-cut-off");
        Err(RPCError::Unreachable(Unreachable::new(&TooSlow { matching, through })))
    }
}

#[cfg(test)]
mod tests {
    use quipu_fakes::TestClock;

    use super::*;
    use crate::types::RaftLogId;

    #[test]
    fn follower_that_delays_a_purge_for_too_long_is_cut_off() {
        let clock = Arc::new(TestClock::stopped());
        let purges = PendingPurge::new(Arc::clone(&clock) as _);
        let is_cut = |matching| purges.check(Ok(Ok(Some(RaftLogId::new_term_index(1, matching))))).is_err();
        assert!(!is_cut(3), "nothing is to be purged");
        purges.request(Index::new(10), None);
        clock.advance_to(Duration::from_secs(4));
        // Another compaction follows. The purge is as old as the first pending request.
        purges.request(Index::new(20), Some(Index::new(5)));
        assert!(!is_cut(3));
        clock.advance_to(Duration::from_secs(5));
        assert!(is_cut(3) && is_cut(19) && !is_cut(20));
        purges.request(Index::new(30), Some(Index::new(20)));
        assert!(!is_cut(20), "the last purge was done: it has time again");
    }
}
