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
//! The timer of a follower expires between `lease + election_min` and `lease + election_max` after
//! its leader's last message. The followers of a silent leader do not wait for the later end: from
//! `lease + election_min` on, one of them starts a pre-vote with each beat.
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
use quipu_protocol::ReplicaId;
use tokio::task::coop::unconstrained;

use super::succession::rank;
use super::{Group, GroupOptions};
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

    /// Counts a beat. Returns the number of whole intervals without a heartbeat.
    fn on_beat(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// Number of missed beats after which the first follower campaigns.
pub(super) fn beats_until_election(options: &GroupOptions) -> u64 {
    let beats = (options.election_max + options.election_min).as_nanos().div_ceil(options.heartbeat.as_nanos());
    u64::try_from(beats).unwrap_or(u64::MAX)
}

/// The voter that campaigns in `turn`, counted from 0. Each one except `leader` has one turn.
fn candidate(voters: impl Iterator<Item = u64>, leader: u64, turn: u64) -> Option<u64> {
    let mut followers: Vec<u64> = voters.filter(|id| *id != leader).collect();
    followers.sort_unstable_by_key(|id| rank(ReplicaId::new(*id)));
    followers.get(usize::try_from(turn).ok()?).copied()
}

impl<M: Machine> Group<M> {
    /// Sends heartbeats if this replica leads. After the first call, it has to be called once in each
    /// heartbeat interval.
    pub(crate) fn on_beat(&self) {
        let (raft, missed) = (&self.inner.raft, self.inner.missed_beats.on_beat());
        let (state, has_leader) = {
            let metrics = self.inner.server_metrics.borrow_watched();
            (metrics.state, metrics.current_leader.is_some())
        };
        let leads = state == ServerState::Leader;
        raft.runtime_config().tick(!leads && (missed >= MAX_MISSED_BEATS || !has_leader));
        // A replica whose queue is full, or that has stopped, must not delay the others.
        if leads {
            let _ = unconstrained(raft.trigger().heartbeat()).now_or_never();
        } else if self.is_its_turn(missed) {
            quipu_protocol::point!("silent-leader-challenged");
            let _ = unconstrained(raft.trigger().elect(true)).now_or_never();
        }
    }

    /// True if this follower should campaign after `missed` beats.
    fn is_its_turn(&self, missed: u64) -> bool {
        let Some(turn) = missed.checked_sub(self.inner.beats_until_election) else { return false };
        let metrics = self.inner.server_metrics.borrow_watched();
        let Some(leader) = metrics.current_leader else { return false };
        let is_next = candidate(metrics.membership_config.voter_ids(), leader, turn) == Some(metrics.id);
        is_next && self.last_heartbeat().is_some() && self.inner.journal.stalled().is_none()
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
        let needs_timer = || missed.on_beat() >= MAX_MISSED_BEATS;
        assert!(needs_timer(), "it has had no leader yet");
        missed.on_answer(&AppendEntriesResponse::Success);
        assert_eq!([needs_timer(), needs_timer(), needs_timer()], [false, false, true]);
        missed.on_answer(&AppendEntriesResponse::HigherVote(Vote::new(2, 1)));
        assert!(needs_timer());
    }

    #[test]
    fn followers_of_a_silent_leader_campaign_one_by_one_after_the_shortest_timeout() {
        let options = GroupOptions { heartbeat: std::time::Duration::from_millis(140), ..GroupOptions::DEFAULT };
        assert_eq!([beats_until_election(&GroupOptions::DEFAULT), beats_until_election(&options)], [10, 11]);
        let mut candidates = [0, 1, 2].map(|turn| candidate([4, 5, 6].into_iter(), 5, turn));
        candidates[..2].sort_unstable();
        assert_eq!(candidates, [Some(4), Some(6), None]);
    }
}
