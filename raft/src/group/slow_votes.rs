//! Lets an election end although the disks are slow.
//!
//! An election waits for four fsyncs in a row. If they take longer than an election timeout, every replica would begin
//! the next election before this one has ended, and the group would never have a leader.
//!
//! ```text
//!   candidate   saves its vote ─▶ asks ─▶ asks again ─▶ has won, and saves that ─▶ heartbeat
//!   voter                          └ saves its vote ┘                                └ saves its leader
//! ```
//!
//! So a replica neither campaigns nor grants a pre-vote:
//!
//! - while it saves a vote, and afterwards for as long as the other three fsyncs would take on its own disk;
//! - while a voter answers that it is still saving the vote for this replica.
//!
//! On fast disks, neither delays an election.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteResponse;
use parking_lot::Mutex;
use quipu_protocol::Term;
use quipu_protocol::environment::Clock;
use quipu_storage::journal::STALLED_AFTER;

use super::Group;
use crate::log_store::{VoteWatcher, vote_of};
use crate::machine::Machine;
use crate::types::{self, TypeConfig};

/// Number of fsyncs of an election after the first one.
const REMAINING_FSYNCS: u32 = 3;

/// The votes that one replica waits for.
pub(super) struct SlowVotes {
    clock: Arc<dyn Clock>,
    /// Longest time between two answers of a voter that is still saving.
    answer_interval: Duration,
    waits: Mutex<Waits>,
}

#[derive(Default)]
struct Waits {
    /// Start of the save in progress on this replica's disk.
    saving_since: Option<Duration>,
    /// Time until which other replicas may be saving.
    others_until: Duration,
}

impl SlowVotes {
    pub(super) fn new(clock: Arc<dyn Clock>, answer_interval: Duration) -> Self {
        Self { clock, answer_interval, waits: Mutex::default() }
    }

    /// Records that a voter is still saving its vote for this replica.
    fn on_vote_pending(&self) {
        let until = self.clock.monotonic() + self.answer_interval;
        let mut waits = self.waits.lock();
        waits.others_until = waits.others_until.max(until);
    }

    /// Returns true if an election may still be waiting for a disk.
    pub(super) fn are_awaited(&self) -> bool {
        let waits = self.waits.lock();
        waits.saving_since.is_some() || self.clock.monotonic() < waits.others_until
    }
}

impl VoteWatcher for SlowVotes {
    fn on_saving(&self) {
        self.waits.lock().saving_since = Some(self.clock.monotonic());
    }

    fn on_saved(&self) {
        let now = self.clock.monotonic();
        let mut waits = self.waits.lock();
        let Some(since) = waits.saving_since.take() else { return };
        // A longer wait was a stall, which says nothing about the other disks.
        let took = now.saturating_sub(since).min(STALLED_AFTER);
        waits.others_until = waits.others_until.max(now + took * REMAINING_FSYNCS);
    }
}

impl<M: Machine> Group<M> {
    /// Records that a voter is still saving its vote for this replica in `term`. Returns false if this replica does
    /// not need that vote any more.
    pub(crate) fn on_vote_pending(&self, term: Term) -> bool {
        let vote = self.inner.server_metrics.borrow_watched().vote;
        let is_in_later_term = vote.leader_id.term > term.get();
        let term_has_leader = vote.leader_id.term == term.get() && vote.committed;
        if is_in_later_term || term_has_leader {
            return false;
        }
        self.inner.slow_votes.on_vote_pending();
        true
    }

    /// Returns the refusal of a pre-vote if an election may still be waiting for a disk.
    pub(crate) fn refuse_for_slow_votes(&self) -> Option<VoteResponse<TypeConfig>> {
        if !self.inner.slow_votes.are_awaited() {
            return None;
        }
        let held = self.inner.journal.replica(self.key())?;
        let last = held.last.map(types::log_id);
        Some(VoteResponse::new(vote_of(&held.vote?), last, false))
    }
}
