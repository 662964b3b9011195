//! Replaces the timer of a healthy replica with the heartbeat of its node.
//!
//! openraft's own timer wakes each replica five times in a heartbeat interval, and each group at
//! another moment. A node instead calls [`Group::on_beat`] of all its replicas at once, so that
//! their heartbeats share messages.
//!
//! | replica | openraft's timer | on each beat |
//! |---|---|---|
//! | leader | off | sends heartbeats |
//! | follower that receives heartbeats | off | nothing |
//! | any other | on | nothing |
//!
//! # Invariant
//! The timer is on again before an election is due:
//! `3 × heartbeat < lease + election_min`, because `2 × heartbeat <= election_min < lease`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesResponse;

use super::Group;
use crate::machine::Machine;
use crate::types::TypeConfig;

/// Number of beats without a heartbeat after which a follower needs its timer. One is normal: the
/// beats of two nodes drift against each other.
const MAX_MISSED_BEATS: u64 = 2;

/// Counts the beats since a replica has accepted a heartbeat.
#[derive(Clone)]
pub(crate) struct MissedBeats(Arc<AtomicU64>);

impl Default for MissedBeats {
    fn default() -> Self {
        Self(Arc::new(AtomicU64::new(MAX_MISSED_BEATS)))
    }
}

impl MissedBeats {
    /// Records the replica's answer to a heartbeat. Heartbeats of a deposed leader do not count.
    pub(crate) fn on_answer(&self, answer: &AppendEntriesResponse<TypeConfig>) {
        if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            self.0.store(0, Ordering::Relaxed);
        }
    }

    /// Counts a beat. Returns true if heartbeats have stopped.
    fn on_beat(&self) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed) >= MAX_MISSED_BEATS
    }
}

impl<M: Machine> Group<M> {
    /// Sends heartbeats if this replica leads. After the first call, it has to be called once in each
    /// heartbeat interval.
    pub(crate) fn on_beat(&self) {
        let (raft, is_abandoned) = (&self.inner.raft, self.inner.missed_beats.on_beat());
        let (state, has_leader) = {
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.state, metrics.current_leader.is_some())
        };
        let leads = state == ServerState::Leader;
        raft.runtime_config().tick(!leads && (is_abandoned || !has_leader));
        if leads {
            // A replica whose queue is full, or that has stopped, must not delay the others.
            let _ = tokio::task::coop::unconstrained(raft.trigger().heartbeat()).now_or_never();
        }
    }

    /// Counter that has to learn of each answer to a heartbeat.
    pub(crate) fn missed_beats(&self) -> MissedBeats {
        self.inner.missed_beats.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Vote;

    #[test]
    fn follower_needs_its_timer_unless_it_accepts_heartbeats() {
        let missed = MissedBeats::default();
        assert!(missed.on_beat(), "it has had no leader yet");
        missed.on_answer(&AppendEntriesResponse::Success);
        assert_eq!([missed.on_beat(), missed.on_beat(), missed.on_beat()], [false, false, true]);
        missed.on_answer(&AppendEntriesResponse::HigherVote(Vote::new(2, 1)));
        assert!(missed.on_beat());
    }
}
