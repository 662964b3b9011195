//! Tracks which replicas have followed a leader, and since when. Read barriers and the age of
//! local reads depend on it.
//!
//! ```text
//!              mark 8
//!   leader  ─── 7 ──┴── 8 ──────────── 9 ──────────────▶
//!                └────────┼─ answer ─▶   followed at 7, before the mark
//!                         └──────────── answer ─▶   followed at 8, after the mark
//! ```
//!
//! Every append, heartbeat and claim gets a number when it is passed to the network
//! ([`AckNetwork`]). Its answer counts for this number only. A replica that accepted an append
//! of a leader had not granted a vote in a higher term by then, so it had not done so when the
//! append was sent. Let a majority have answered requests that were sent after a mark; during a
//! change of the membership, a majority of each of the two sets. Then no later leader was
//! elected before the mark, since its election would have needed one of these replicas.
//! Everything that was acknowledged anywhere before the mark is therefore below the commit
//! index that this leader knew at the mark, or before the first entry of its term.
//!
//! - **Barriers use numbers, not times.** A clock may show the same time twice or stand still,
//!   but a request that was sent before a mark always has a smaller number. Only ages, which
//!   are durations, use the time at which a request was sent.
//! - **The leader counts as of now.** [`Group`](super::Group) reads its own newest vote from
//!   the journal afterwards. A vote in a higher term is there before its grant is sent.
//! - **The voters come from the newest membership in openraft's metrics.** That may be one
//!   change behind, never two: openraft accepts a change only after the previous one is
//!   committed, and updates the metrics in between. Majorities of adjacent memberships have a
//!   replica in common.
//! - **openraft's own times of acknowledgement are not used.** openraft counts an answer for every append in flight
//!   that ends at the same entry. The last of these appends may have been sent after the replica answered, by a
//!   leader that was paused in between and has been replaced. openraft's times can delay a barrier, but not
//!   complete it.
//!
//! A separate message for this purpose would be correct as well. But every barrier makes
//! openraft send heartbeats anyway, and concurrent barriers share them, so their answers cost
//! no extra message.

mod deliveries;
mod network;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_protocol::{ReplicaId, Term};
use smallvec::SmallVec;
use tokio::sync::watch;

use deliveries::Deliveries;
pub(super) use network::AckNetwork;

/// An append that fails after at least this time counts as timed out rather than refused. No append has a shorter
/// deadline.
const MIN_APPEND_TIMEOUT: Duration = Duration::from_secs(3);

/// Tracks the answers of a group's replicas to this one as their leader.
pub(super) struct AckTracker {
    clock: Arc<dyn Clock>,
    state: watch::Sender<Acks>,
    /// The followers to which the leader sends no heartbeats at present, and the term for which that was decided.
    silence: Mutex<Option<(Term, Silence)>>,
    /// Term and replica of each heartbeat that is answered locally: see [`Self::answer_next_heartbeats`].
    answered_ahead: Mutex<SmallVec<(Term, u64), 2>>,
    deliveries: Mutex<Deliveries>,
}

/// The followers that get no heartbeats. See [`lease`](super::lease).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Silence {
    /// No follower gets heartbeats.
    ToAll,
    /// Followers that have answered a request sent after `majority_as_of` get no heartbeats. If no majority has
    /// ever followed, that is every follower that has answered at all.
    ToReached { majority_as_of: Option<Duration> },
}

/// State of an [`AckTracker`].
#[derive(Debug, Default)]
pub(super) struct Acks {
    /// Number of the next request.
    next: u64,
    /// Term of the leader that was answered.
    term: Term,
    /// Latest request that each replica has answered.
    latest: SmallVec<(u64, Request), 2>,
}

/// A request that was sent to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    number: u64,
    /// Time of sending, by this node's monotonic clock.
    sent: Duration,
}

/// A moment between two requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark(u64);

/// The replicas whose answers count: the leader in its term, and one set of voters, or two
/// during a change of the membership.
#[derive(Clone, Copy, Debug)]
pub(super) struct Quorum<'a> {
    pub(super) leader: u64,
    pub(super) term: Term,
    pub(super) voters: &'a [BTreeSet<u64>],
}

impl AckTracker {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            state: watch::channel(Acks::default()).0,
            silence: Mutex::default(),
            answered_ahead: Mutex::default(),
            deliveries: Mutex::default(),
        }
    }

    pub(super) fn set_silence(&self, silence: Option<(Term, Silence)>) {
        *self.silence.lock() = silence;
    }

    /// True if the leader of `term` has to withhold its heartbeats from `replica`.
    pub(super) fn is_silent_to(&self, term: Term, replica: u64) -> bool {
        let Some((_, silence)) = self.silence.lock().filter(|(silent_term, _)| *silent_term == term) else {
            return false;
        };
        let Silence::ToReached { majority_as_of } = silence else { return true };
        let answers = self.state.borrow();
        answers.term == term && answers.latest_of(replica).map(|request| request.sent) > majority_as_of
    }

    /// Arranges that openraft's next heartbeat is answered locally, without a message, for each replica that has
    /// answered a request sent at `since` or later. That renews openraft's lease. The local answer is not recorded
    /// here, so it confirms no barrier.
    pub(super) fn answer_next_heartbeats(&self, since: Duration) {
        let answers = self.state.borrow();
        let recent = answers.latest.iter().filter(|(_, request)| request.sent >= since);
        *self.answered_ahead.lock() = recent.map(|(replica, _)| (answers.term, *replica)).collect();
    }

    /// Returns true, once, if an earlier answer of `replica` stands in for a heartbeat.
    fn take_answer(&self, term: Term, replica: u64) -> bool {
        let mut ahead = self.answered_ahead.lock();
        let Some(position) = ahead.iter().position(|answered| *answered == (term, replica)) else { return false };
        ahead.swap_remove(position);
        true
    }

    /// True if `replica` has accepted a request that the leader of `term` sent at `since` or later.
    pub(super) fn has_answered_since(&self, since: Duration, term: Term, replica: u64) -> bool {
        let answers = self.state.borrow();
        answers.term == term && answers.latest_of(replica).is_some_and(|request| request.sent >= since)
    }

    /// Numbers a request that is about to be sent.
    pub(super) fn on_send(&self) -> Request {
        self.on_send_at(self.clock.monotonic())
    }

    /// Numbers a request, which counts as sent at the present or past moment `sent`.
    pub(super) fn on_send_at(&self, sent: Duration) -> Request {
        let mut number = 0;
        // A new number is no news for the receivers, so they are not woken.
        self.state.send_if_modified(|answers| {
            number = answers.next;
            answers.next += 1;
            false
        });
        Request { number, sent }
    }

    /// Records that `replica` accepted `request` of the leader of `term`.
    pub(super) fn on_answer(&self, term: Term, replica: u64, request: Request) {
        quipu_protocol::point!(
            "follower-counted",
            replica = replica,
            ms = u64::try_from(self.clock.monotonic().saturating_sub(request.sent).as_millis()).ok()
        );
        // Notifying costs time even without receivers, so it is skipped then. A new receiver reads the state before
        // it waits.
        self.state.send_if_modified(|answers| {
            let is_news = answers.record(term, replica, request);
            is_news && !self.state.is_closed()
        });
    }

    /// Records that `replica` has accepted an append with entries.
    fn on_entries_delivered(&self, replica: u64) {
        self.deliveries.lock().on_delivered(replica);
    }

    /// Records that `request` of the leader of `term`, an append with entries, has failed. It counts as a timeout
    /// only if the replica has answered another request that was sent in the second half of the wait.
    fn on_entries_lost(&self, term: Term, replica: u64, request: Request) {
        let waited = self.clock.monotonic().saturating_sub(request.sent);
        let was_reachable = self.has_answered_since(request.sent + waited / 2, term, replica);
        if waited >= MIN_APPEND_TIMEOUT && was_reachable {
            self.deliveries.lock().on_timeout(term, replica);
        }
    }

    /// True if entries have timed out on their way to a follower that answers heartbeats.
    pub(super) fn has_lost_entries(&self) -> bool {
        self.deliveries.lock().has_timeouts()
    }

    /// True if entries have timed out so often that the leader's entries reach no majority.
    pub(super) fn do_entries_miss_a_majority(&self, quorum: Quorum<'_>) -> bool {
        self.deliveries.lock().miss_a_majority(quorum)
    }

    /// Returns a mark that comes before all later requests.
    pub(super) fn mark(&self) -> Mark {
        self.answered_ahead.lock().clear();
        Mark(self.state.borrow().next)
    }

    /// Notifies about answers that add information.
    pub(super) fn changes(&self) -> watch::Receiver<Acks> {
        self.state.subscribe()
    }

    /// True if a majority has accepted requests that were sent after `mark`. The leader counts
    /// as one that has.
    pub(super) fn has_majority_since(&self, mark: Mark, quorum: Quorum<'_>) -> bool {
        let answers = self.state.borrow();
        let own = answers.next.max(mark.0);
        answers.value_of_majority(quorum, own, |request| request.number).is_some_and(|number| number >= mark.0)
    }

    /// Upper bound, as of `now`, of the time since each replica last accepted a request of the
    /// leader of `term`.
    pub(super) fn follower_ages(&self, now: Duration, term: Term) -> BTreeMap<ReplicaId, Duration> {
        let answers = self.state.borrow();
        if answers.term != term {
            return BTreeMap::new();
        }
        let latest = answers.latest.iter();
        latest.map(|(replica, request)| (ReplicaId::new(*replica), now.saturating_sub(request.sent))).collect()
    }

    /// Latest moment, `now` at most, such that a majority has accepted requests that were sent
    /// at that moment or later. The leader counts as of `now`.
    pub(super) fn majority_as_of(&self, now: Duration, quorum: Quorum<'_>) -> Option<Duration> {
        self.state.borrow().value_of_majority(quorum, now, |request| request.sent).map(|sent| sent.min(now))
    }
}

impl Acks {
    fn latest_of(&self, replica: u64) -> Option<&Request> {
        self.latest.iter().find(|(other, _)| *other == replica).map(|(_, request)| request)
    }

    /// Records an answer. Returns false if it adds no information.
    fn record(&mut self, term: Term, replica: u64, request: Request) -> bool {
        if term < self.term {
            return false;
        }
        if term > self.term {
            self.term = term;
            self.latest.clear();
        }
        let known = self.latest_of(replica).copied();
        let latest = known.map_or(request, |known| Request {
            number: known.number.max(request.number),
            sent: known.sent.max(request.sent),
        });
        self.latest.retain(|(other, _)| *other != replica);
        self.latest.push((replica, latest));
        known != Some(latest)
    }

    /// Highest value that a majority reaches in each set of voters. A follower counts with the `value` of its
    /// latest answered request, and the leader with `own`.
    fn value_of_majority<T: Copy + Ord>(&self, quorum: Quorum<'_>, own: T, value: impl Fn(&Request) -> T) -> Option<T> {
        let Quorum { leader, term, voters } = quorum;
        let value_of_voter = |replica: &u64| {
            if *replica == leader {
                Some(own)
            } else if term == self.term {
                self.latest_of(*replica).map(&value)
            } else {
                None
            }
        };
        let value_of_set = |set: &BTreeSet<u64>| {
            let mut values: Vec<Option<T>> = set.iter().map(value_of_voter).collect();
            values.sort_unstable();
            // The values ascend, and `None` sorts first. So the last `majority` of them reach the one at this position.
            let majority = values.len() / 2 + 1;
            let position = values.len().checked_sub(majority)?;
            values[position]
        };
        voters.iter().map(value_of_set).min().flatten()
    }
}

#[cfg(test)]
mod tests;
