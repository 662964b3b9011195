//! Keeps a live leader in office while openraft sees no messages.
//!
//! A lease is the time after a leader's heartbeat in which its follower refuses to vote for another replica.
//! openraft's own leases expire in a group that only exchanges [claims](super::claims), because openraft does not
//! see these. This module keeps the leases instead. No guarantee depends on it, only the stability of leaders.
//!
//! | state | effect |
//! |---|---|
//! | a follower has accepted a claim within the lease | it refuses votes |
//! | a majority has followed a leader within the lease | it refuses votes, and renews openraft's lease for a command |
//! | no majority has | it refuses commands |
//! | it has asked in vain for two leases | it is silent to the followers that it reaches, and to the others half of the time |
//! | a majority answers its heartbeats, but its entries do not arrive | it is silent to all, until they do |
//!
//! A silent leader sends no heartbeats, so that the leases of its remaining followers expire and they can vote.
//! Otherwise a partition that cuts only some links could leave the group without a leader forever. Followers that
//! seem unreachable need the silence too: they may receive the heartbeats while their answers are lost or late.
//!
//! The silence ends as soon as enough of the unreachable followers answer to complete a majority. A leader that is
//! silent to all cannot learn that. It therefore waits for two leases first, so that a delay which its followers
//! tolerate starts no silence.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;
use quipu_protocol::{Term, point};

use super::barrier::quorum;
use super::confirmation::Silence;
use super::{Group, ProposeError};
use crate::log_store::vote_of;
use crate::machine::{Machine, Raft};
use crate::types::{self, TypeConfig, Vote};

/// The lease that a follower has granted, and the wait of a leader for its majority.
#[derive(Default)]
pub(super) struct Lease {
    /// Leader and time of the last accepted claim.
    granted: Mutex<Option<(Vote, Duration)>>,
    unanswered: Mutex<Unanswered>,
    /// True if no majority had answered for half of the lease at the last beat.
    is_in_doubt: AtomicBool,
}

/// Last moment at which a majority has followed a leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Followed {
    At(Duration),
    NeverIn { term: u64 },
}

/// Measures for how long a leader has had no news of its majority.
#[derive(Default)]
struct Unanswered {
    /// The last moment at which a majority followed, as known at the previous beat.
    known: Option<Followed>,
    last_beat: Duration,
    /// Time since `known` last changed.
    waited: Duration,
}

impl Unanswered {
    /// Returns the time since `followed` last changed. One beat adds at most a quarter of the lease: if this node
    /// was paused for longer, it sent no heartbeats that could have been answered.
    fn on_beat(&mut self, now: Duration, followed: Followed, lease: Duration) -> Duration {
        let passed = now.saturating_sub(self.last_beat).min(lease / 4);
        let is_news = self.known != Some(followed);
        self.last_beat = now;
        self.known = Some(followed);
        self.waited = if is_news { Duration::ZERO } else { self.waited + passed };
        self.waited
    }
}

impl Lease {
    pub(super) fn grant(&self, leader: Vote, now: Duration) {
        *self.granted.lock() = Some((leader, now));
    }
}

/// Ends the lease that openraft grants to the last known leader when `replica` starts. That lease would delay each
/// wake-up of a group by an election timeout. It exists to protect reads that rely on a lease, and Quipu has none.
pub(super) async fn end_at_start(raft: &Raft, replica: u64) {
    // The supervisor reports a replica that has stopped.
    let Ok(vote) = raft.with_raft_state(|state| *state.vote_ref()).await else { return };
    let leader = vote.leader_id.voted_for;
    if vote.committed && leader != replica {
        let _ = raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await;
    }
}

/// Returns the silence of a leader that has `waited` for its majority. The wait is divided into phases of two
/// leases: one for the followers' lease to expire, and one for their longest election timeout. The first phase has
/// no silence. Then [`Silence::ToAll`] and [`Silence::ToReached`] alternate.
fn silence(waited: Duration, lease: Duration, majority_as_of: Option<Duration>) -> Option<Silence> {
    match waited.as_nanos() / (2 * lease).as_nanos() {
        0 => None,
        phase if phase.is_multiple_of(2) => Some(Silence::ToReached { majority_as_of }),
        _ => Some(Silence::ToAll),
    }
}

impl<M: Machine> Group<M> {
    /// Updates this leader's wait for its majority at a beat, and returns the silence that is now in force.
    /// `confirmed` is the last moment at which a majority followed, if the caller knows it.
    pub(super) fn check_quorum(&self, now: Duration, confirmed: Option<Duration>) -> Option<Silence> {
        let term = || self.inner.metrics.borrow_watched().current_term;
        let majority_as_of = confirmed.or_else(|| self.followed_at(now));
        let followed = majority_as_of.map_or_else(|| Followed::NeverIn { term: term() }, Followed::At);
        let lease = self.inner.quorum_timeout;
        let waited = self.inner.lease.unanswered.lock().on_beat(now, followed, lease);
        self.inner.lease.is_in_doubt.store(waited >= lease / 2, Ordering::Relaxed);
        let silence =
            if self.is_unable_to_replicate() { Some(Silence::ToAll) } else { silence(waited, lease, majority_as_of) };
        self.inner.acks.set_silence(silence.map(|silence| (Term::new(term()), silence)));
        silence
    }

    /// True if this leader's entries reach no majority although its heartbeats do. Another leader may reach one.
    fn is_unable_to_replicate(&self) -> bool {
        let acks = &self.inner.acks;
        acks.has_lost_entries() && acks.do_entries_miss_a_majority(quorum(&self.inner.metrics.borrow_watched()))
    }

    /// True if this replica's majority was overdue at its last beat as a leader.
    pub fn lacks_majority(&self) -> bool {
        self.inner.lease.is_in_doubt.load(Ordering::Relaxed)
    }

    /// True if this replica leads, and its beats have reached no majority for longer than `time`.
    pub fn is_cut_off_for(&self, time: Duration) -> bool {
        self.lacks_majority() && self.majority_age().is_some_and(|age| age > time)
    }

    /// True if this leader would refuse a command because its majority is late, or would do so soon. False again once
    /// the majority has been silent for `patience` beyond the lease.
    pub fn is_majority_late(&self, patience: Duration) -> bool {
        self.patience_left(patience).is_some()
    }

    /// True if this replica leads, and its majority has been silent for `patience` beyond the lease.
    pub fn is_majority_lost(&self, patience: Duration) -> bool {
        let limit = self.inner.quorum_timeout + patience;
        self.lacks_majority() && self.majority_age().is_some_and(|age| age >= limit)
    }

    /// Waits while [the majority is late](Self::is_majority_late).
    pub async fn wait_for_late_majority(&self, patience: Duration) {
        let mut answers = self.inner.acks.changes();
        let mut roles = self.watch_roles();
        while let Some(left) = self.patience_left(patience) {
            tokio::select! {
                biased;
                // The sender exists as long as this replica.
                _ = answers.changed() => {}
                is_running = roles.changed() => if !is_running {
                    return;
                },
                () = self.inner.environment.clock.sleep(left) => {}
            }
        }
    }

    /// Returns for how much longer the majority counts as late; `None` if it is not late, or this replica does not lead.
    fn patience_left(&self, patience: Duration) -> Option<Duration> {
        let lease = self.inner.quorum_timeout;
        let now = self.inner.environment.clock.monotonic();
        let silent_for = now.saturating_sub(self.followed_at(now)?);
        let is_late = silent_for > lease * 3 / 4;
        (lease + patience).checked_sub(silent_for).filter(|left| is_late && !left.is_zero())
    }

    /// Latest moment at which a majority followed this leader. Unlike [`quorum_as_of`](Self::quorum_as_of), it does not
    /// depend on the applied entries.
    fn followed_at(&self, now: Duration) -> Option<Duration> {
        let metrics = self.inner.metrics.borrow_watched();
        self.inner.acks.majority_as_of(now, quorum(&metrics)).filter(|_| metrics.state == ServerState::Leader)
    }

    /// Lets this follower vote, because `leader` hands over or has ended.
    pub(crate) fn end_lease(&self, leader: &Vote) {
        let mut granted = self.inner.lease.granted.lock();
        if granted.is_some_and(|(holder, _)| holder == *leader) {
            *granted = None;
        }
    }

    /// Returns the refusal of a vote or a pre-vote if the lease of the current leader still runs. Returns `None` if
    /// openraft has to decide.
    pub(crate) fn refuse_for_lease(&self, request: &VoteRequest<TypeConfig>) -> Option<VoteResponse<TypeConfig>> {
        let held = self.inner.journal.replica(self.key())?;
        let vote = vote_of(&held.vote.filter(|vote| vote.committed)?);
        let is_handed_over = request.leadership_transfer_from == Some(vote);
        // A leader that campaigns has given up its leadership.
        let is_from_leader = request.vote.leader_id.voted_for == vote.leader_id.voted_for;
        if is_handed_over || is_from_leader {
            return None;
        }
        let now = self.inner.environment.clock.monotonic();
        let granted = self.inner.lease.granted.lock().filter(|(leader, _)| *leader == vote);
        let since = granted.map(|(_, at)| at).or_else(|| self.followed_at(now))?;
        (now < since + self.inner.quorum_timeout).then(|| VoteResponse::new(vote, held.last.map(types::log_id), false))
    }

    /// Renews openraft's lease before a command if it is about to expire, because openraft refuses commands without
    /// one. No message is sent: openraft's heartbeats are answered locally for the followers that have accepted a
    /// claim.
    ///
    /// # Errors
    /// If no majority has followed within the lease.
    pub(crate) async fn renew_lease(&self) -> Result<(), ProposeError> {
        let clock = &self.inner.environment.clock;
        let lease = self.inner.quorum_timeout;
        let expires_soon = |metrics: &RaftMetrics<TypeConfig>| {
            let is_alone = quorum(metrics).voters.iter().flatten().all(|voter| *voter == metrics.id);
            !is_alone && metrics.last_quorum_acked.is_some_and(|at| at.elapsed() > lease * 3 / 4)
        };
        let is_due = expires_soon(&self.inner.metrics.borrow_watched());
        let needs_check = is_due || self.lacks_majority();
        if !needs_check || self.is_transferring() {
            return Ok(());
        }
        let now = clock.monotonic();
        let Some(followed_at) = self.followed_at(now) else { return Ok(()) };
        if now >= followed_at + lease {
            return Err(ProposeError::NotLeader { leader: None });
        }
        if is_due {
            point!("lease-renewed-by-claims");
            self.inner.acks.set_silence(None);
            self.inner.acks.answer_next_heartbeats(now.saturating_sub(lease));
            let mut metrics = self.inner.metrics.clone();
            let renewed = async {
                let _ = self.inner.raft.trigger().heartbeat().await;
                while expires_soon(&metrics.borrow_and_update()) {
                    if metrics.changed().await.is_err() {
                        return;
                    }
                }
            };
            // If the lease is not renewed in time, openraft refuses the command.
            let _ = Box::pin(clock.timeout(lease / 4, renewed)).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_without_a_majority_alternates_between_silence_and_heartbeats() {
        let after = |ms| silence(Duration::from_millis(ms), Duration::from_secs(1), None);
        let [all, reached] = [Silence::ToAll, Silence::ToReached { majority_as_of: None }].map(Some);
        assert_eq!([1_999, 2_000, 3_999, 4_000, 5_999, 6_000].map(after), [None, all, all, reached, reached, all]);
    }

    #[test]
    fn wait_ends_with_a_late_answer_and_leaves_out_an_own_pause() {
        let ms = Duration::from_millis;
        let mut unanswered = Unanswered::default();
        let mut waited = |now, followed| unanswered.on_beat(ms(now), followed, ms(1_000)).as_millis();
        assert_eq!([450, 600, 9_000].map(|now| waited(now, Followed::At(ms(0)))), [0, 150, 400]);
        assert_eq!(waited(9_150, Followed::At(ms(450))), 0);
        let in_terms = [(9_300, 2), (9_450, 2), (9_600, 3)].map(|(now, term)| waited(now, Followed::NeverIn { term }));
        assert_eq!(in_terms, [0, 150, 0]);
    }
}
