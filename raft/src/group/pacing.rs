//! Replaces the timer of a healthy replica with the heartbeat of its node.
//!
//! openraft's own timers would wake each replica separately, at a different moment for each group. A node instead
//! calls [`Group::count_beat`] of all its replicas at once, in each heartbeat interval. Such a tick is called a
//! beat. The heartbeats of all groups then share messages, and the node decides which replicas may campaign.
//!
//! | [`Standing`] | openraft's timer | on a beat |
//! |---|---|---|
//! | leading | off | makes [claims](super::claims) |
//! | following | off | nothing |
//! | overdue | on, while the node allows it | nothing |
//!
//! Once a leader has been silent for `election_max + election_min`, its followers take turns: with each beat, one
//! of them starts a pre-vote. openraft's timers stay off until each follower has had its turn. openraft has not
//! seen the claims, so its timers may have expired long before, and all followers would campaign at once.
//!
//! A node with many such followers lets only some of them campaign. The turns of the others begin when it is theirs to
//! campaign, so that they split no votes either.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use quipu_protocol::{NodeId, ReplicaId};
use tokio::task::coop::unconstrained;

use super::succession::rank;
use super::{Group, GroupOptions};
use crate::machine::Machine;
use crate::types::{self, AppendAnswer, RaftLogId, StoredMembership};

/// Number of beats for which a follower is overdue before its earliest election.
const TIMER_LEAD_BEATS: u64 = 2;

/// State of a replica at a beat, which decides what its node does for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Leads its group.
    Leading,
    /// Follows a leader, and is not yet close to its election timeout.
    Following {
        /// Node of the leader; `None` if the replica has accepted no heartbeat since its start.
        leader: Option<NodeId>,
        /// Number of whole intervals without a heartbeat. After a start, the count begins above 0.
        missed: u64,
    },
    /// Knows no leader, or is about to reach its election timeout.
    Overdue {
        /// Node of the leader; `None` if none is known, or the replica has accepted no heartbeat since its start.
        leader: Option<NodeId>,
        /// Number of whole intervals without a heartbeat. After a start, the count begins above 0.
        missed: u64,
    },
}

/// State of openraft's timers for heartbeats and elections.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Timers {
    /// True while openraft's timers do not run.
    are_off: bool,
    /// True if the replica starts no election even when its timer expires.
    abstains: bool,
}

/// Counts the beats at which a follower was due for an election, and its node allowed one. These are its *chances*.
#[derive(Default)]
pub(super) struct Chances(AtomicU64);

impl Chances {
    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts a chance, and returns the number of earlier ones.
    fn add(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }

    fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

/// Caches the node of the leader. With many logs, looking it up in the membership would miss the processor's cache
/// at each beat.
#[derive(Default)]
pub(super) struct LeaderNode(Option<Lookup>);

struct Lookup {
    leader: u64,
    members: Arc<StoredMembership>,
    node: Option<NodeId>,
}

impl LeaderNode {
    fn look_up(&mut self, leader: u64, members: &Arc<StoredMembership>) -> Option<NodeId> {
        if let Some(last) = &self.0
            && last.leader == leader
            && Arc::ptr_eq(&last.members, members)
        {
            return last.node;
        }
        let node = members.membership().get_node(&leader).map(|member| member.node);
        self.0 = Some(Lookup { leader, members: Arc::clone(members), node });
        node
    }
}

/// Counts the beats since a replica has accepted a heartbeat.
#[derive(Clone)]
pub(crate) struct MissedBeats(Arc<AtomicU64>);

impl MissedBeats {
    /// A replica that starts has no lease. It is overdue after the shortest election timeout.
    pub(super) fn at_start(options: &GroupOptions) -> Self {
        let overdue = options.beats_until_election().saturating_sub(TIMER_LEAD_BEATS);
        Self(Arc::new(AtomicU64::new(overdue.saturating_sub(options.max_heartbeat_stride() - 1))))
    }

    /// Records the replica's answer to a heartbeat or an append. Those of a deposed leader do not count.
    pub(crate) fn on_answer(&self, answer: &AppendAnswer) {
        if !matches!(answer, AppendAnswer::HigherVote(_)) {
            self.reset();
        }
    }

    pub(super) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// Counts a beat. Returns the number of whole intervals without a heartbeat.
    fn on_beat(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }

    /// Counts `beats` that the node has skipped. If a heartbeat arrived meanwhile, only the beats after it count,
    /// and `since_heartbeat` returns their number.
    fn on_skipped(&self, beats: u64, since_heartbeat: impl Fn() -> u64) {
        let add = |missed| Some(if missed == 0 { beats.min(since_heartbeat()) } else { missed + beats });
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }

    /// Result of the last [`on_beat`](Self::on_beat); 0 after a heartbeat.
    fn counted(&self) -> u64 {
        self.0.load(Ordering::Relaxed).saturating_sub(1)
    }
}

impl GroupOptions {
    /// Number of missed beats after which the first follower campaigns.
    pub fn beats_until_election(&self) -> u64 {
        let beats = (self.election_max + self.election_min).as_nanos().div_ceil(self.heartbeat.as_nanos());
        u64::try_from(beats).unwrap_or(u64::MAX)
    }

    /// Number of further beats that a follower which has `missed` beats can miss without being overdue.
    pub fn beats_to_spare(&self, missed: u64) -> u64 {
        self.beats_until_election().saturating_sub(missed + TIMER_LEAD_BEATS + 1)
    }

    /// Largest number of beats between two heartbeats of a leader. It is at least 2.
    pub fn max_heartbeat_stride(&self) -> u64 {
        u64::try_from(self.election_min.as_nanos() / self.heartbeat.as_nanos()).unwrap_or(u64::MAX)
    }
}

/// The voter that campaigns in `turn`, counted from 0. Each one except `leader` has one turn.
fn candidate(voters: impl Iterator<Item = u64>, leader: u64, turn: u64) -> Option<u64> {
    let mut followers: Vec<u64> = voters.filter(|id| *id != leader).collect();
    followers.sort_unstable_by_key(|id| rank(ReplicaId::new(*id)));
    followers.get(usize::try_from(turn).ok()?).copied()
}

impl<M: Machine> Group<M> {
    /// Counts a beat. After the first call, it has to be called once in each heartbeat interval, and
    /// an overdue replica needs [`allow_campaign`](Self::allow_campaign) after it.
    pub fn count_beat(&self) -> Standing {
        let missed = self.inner.missed_beats.on_beat();
        self.inner.readers.on_beat();
        let metrics = self.inner.server_metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader;
        let leader =
            metrics.current_leader.and_then(|id| self.inner.leader_node.lock().look_up(id, &metrics.membership_config));
        drop(metrics);
        // The leader of a replica that has just started may have stopped long ago.
        let followed = leader.filter(|_| !leads && self.last_heartbeat().is_some());
        if !leads && (leader.is_none() || missed + TIMER_LEAD_BEATS >= self.inner.beats_until_election) {
            return Standing::Overdue { leader: followed, missed };
        }
        self.inner.chances.reset();
        self.set_timer(false);
        if !leads {
            return Standing::Following { leader: followed, missed };
        }
        self.continue_transfer();
        Standing::Leading
    }

    /// Makes up for `beats` skipped calls of [`count_beat`](Self::count_beat). One was due in each `interval`.
    pub fn count_skipped_beats(&self, beats: u64, interval: Duration, now: Duration) {
        self.inner.missed_beats.on_skipped(beats, || {
            let silence = self.last_heartbeat().map_or(Duration::ZERO, |at| now.saturating_sub(at));
            u64::try_from(silence.as_nanos() / interval.as_nanos()).unwrap_or(u64::MAX)
        });
    }

    /// True if this replica leads, and `replica` is a member without a vote.
    pub(crate) fn leads_learner(&self, replica: ReplicaId) -> bool {
        let metrics = self.inner.server_metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        metrics.state == ServerState::Leader && membership.non_write_voter_ids().any(|id| id == replica.get())
    }

    /// True if this replica has the role of the leader. No majority confirms that for this call.
    pub fn leads(&self) -> bool {
        self.inner.server_metrics.borrow_watched().state == ServerState::Leader
    }

    /// True if the group has no other member.
    pub fn is_alone(&self) -> bool {
        self.inner.server_metrics.borrow_watched().membership_config.nodes().nth(1).is_none()
    }

    /// Number of followers, if there are at least two, all members vote, and the membership is not being changed.
    pub(super) fn settled_followers(&self) -> Option<usize> {
        let metrics = self.inner.server_metrics.borrow_watched();
        let [voters] = &metrics.membership_config.membership().get_joint_config()[..] else { return None };
        let all_members_vote = voters.len() == metrics.membership_config.nodes().count();
        (voters.len() > 2 && all_members_vote).then(|| voters.len() - 1)
    }

    /// Completes when the status may have changed since this call.
    pub(crate) fn status_changes(&self) -> impl Future<Output = ()> + use<M> {
        let mut metrics = self.inner.metrics.clone();
        // This poll marks the present value as seen.
        let _ = unconstrained(metrics.changed()).now_or_never();
        async move {
            if metrics.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Sends openraft's heartbeats, as a leader.
    pub fn send_heartbeats(&self) {
        // A replica whose queue is full, or that has stopped, must not delay the others.
        let _ = unconstrained(self.inner.raft.trigger().heartbeat()).now_or_never();
    }

    /// Allows or forbids elections by this replica until the next beat. If they are allowed and it is this
    /// follower's turn, it starts a pre-vote now.
    pub fn allow_campaign(&self, is_allowed: bool) {
        let raft = &self.inner.raft;
        let is_due = self.inner.missed_beats.counted() >= self.inner.beats_until_election;
        let turn = if is_allowed && is_due { Some(self.inner.chances.add()) } else { None };
        let is_allowed = is_allowed && !self.inner.slow_votes.are_awaited();
        self.set_timer(is_allowed && !self.has_turns_left());
        if is_allowed && turn.is_some_and(|turn| self.is_its_turn(turn)) {
            quipu_protocol::point!("silent-leader-challenged");
            let _ = unconstrained(raft.trigger().elect(true)).now_or_never();
        }
    }

    /// Returns true if this replica has followed a leader, and has not had its chances to replace that one since. Its
    /// node may have let other replicas campaign first, or may have been frozen itself.
    pub fn awaits_its_election(&self) -> bool {
        let enough_chances = self.inner.beats_until_election.saturating_sub(TIMER_LEAD_BEATS);
        self.last_heartbeat().is_some() && self.inner.chances.get() < enough_chances
    }

    /// Reacts to the pre-vote of another follower whose log ends at `last`. If the leader is silent here too and
    /// this replica's log is more up to date, the other follower cannot get its vote. This replica then campaigns
    /// without waiting for its turn.
    pub(crate) fn on_pre_vote(&self, last: Option<&RaftLogId>) {
        let is_overdue =
            self.inner.missed_beats.counted() + 1 >= self.inner.beats_until_election && self.has_turns_left();
        let is_ahead = || self.inner.journal.replica(self.key()).and_then(|held| held.last) > last.map(types::entry_id);
        if is_overdue && !self.leads() && is_ahead() && self.inner.journal.stalled().is_none() {
            let _ = unconstrained(self.inner.raft.trigger().elect(true)).now_or_never();
        }
    }

    /// Lets this replica campaign after a timeout, or keeps it from that until the next call.
    pub(crate) fn stand_for_elections(&self, stands: bool) {
        self.switch_timers(|timers| timers.abstains = !stands);
    }

    fn set_timer(&self, is_on: bool) {
        self.switch_timers(|timers| timers.are_off = !is_on);
    }

    fn switch_timers(&self, change: impl FnOnce(&mut Timers)) {
        let mut timers = self.inner.timers.lock();
        let before = *timers;
        change(&mut timers);
        // Each call of `tick` or `elect` wakes openraft, so they are made only after a change.
        if *timers != before {
            let config = self.inner.raft.runtime_config();
            config.tick(!timers.are_off);
            config.elect(!timers.are_off && !timers.abstains);
        }
    }

    /// True until each follower of a silent leader has had its turn.
    fn has_turns_left(&self) -> bool {
        let metrics = self.inner.server_metrics.borrow_watched();
        let voters = metrics.membership_config.voter_ids().count() as u64;
        metrics.current_leader.is_some() && self.last_heartbeat().is_some() && self.inner.chances.get() < voters
    }

    /// True if this follower should campaign in `turn`, counted from 0.
    fn is_its_turn(&self, turn: u64) -> bool {
        let metrics = self.inner.server_metrics.borrow_watched();
        let Some(leader) = metrics.current_leader else { return false };
        let is_next = candidate(metrics.membership_config.voter_ids(), leader, turn) == Some(metrics.id);
        is_next && self.last_heartbeat().is_some() && self.inner.journal.stalled().is_none()
    }

    /// Counter of missed beats. The caller reports each answer to a heartbeat or an append to it.
    pub(crate) fn missed_beats(&self) -> MissedBeats {
        self.inner.missed_beats.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Vote;

    #[test]
    fn only_accepted_heartbeats_end_the_missed_beats() {
        let missed = MissedBeats::at_start(&GroupOptions::DEFAULT);
        assert_eq!(missed.on_beat(), 6, "it is overdue with its third beat");
        missed.on_answer(&AppendAnswer::Success);
        assert_eq!([missed.on_beat(), missed.on_beat(), missed.counted()], [0, 1, 1]);
        missed.on_answer(&AppendAnswer::HigherVote(Vote::new(2, 1)));
        assert_eq!(missed.on_beat(), 2);
    }

    #[test]
    fn skipped_beats_count_from_the_last_heartbeat() {
        let missed = MissedBeats::at_start(&GroupOptions::DEFAULT);
        missed.reset();
        missed.on_skipped(2, || 1);
        assert_eq!(missed.on_beat(), 1);
        missed.on_skipped(2, || 50);
        assert_eq!(missed.on_beat(), 4, "a pause of this node does not count");
        assert_eq!([4, 7].map(|missed| GroupOptions::DEFAULT.beats_to_spare(missed)), [3, 0]);
    }

    #[test]
    fn followers_of_a_silent_leader_campaign_one_by_one_after_the_shortest_timeout() {
        let options = GroupOptions { heartbeat: Duration::from_millis(140), ..GroupOptions::DEFAULT };
        assert_eq!([GroupOptions::DEFAULT.beats_until_election(), options.beats_until_election()], [10, 11]);
        let mut candidates = [0, 1, 2].map(|turn| candidate([4, 5, 6].into_iter(), 5, turn));
        candidates[..2].sort_unstable();
        assert_eq!(candidates, [Some(4), Some(6), None]);
    }
}
