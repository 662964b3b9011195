//! Limits the *rounds* that the logs of a node have in flight. A round is one exchange of messages between a leader and
//! its followers: for an entry, for a barrier, or to ask if the log may fall asleep. The last two are *questions*.
//!
//! An entry costs about as much as 20 records in it. So the logs of a busy node take turns, in the order of their
//! arrival, and their appends become larger entries meanwhile. The limit follows from the observed delay. The
//! catalog and the coordinators never wait.
//!
//! A long queue is admitted in *waves*: many entries begin together, so that they share messages and disk syncs. A wave
//! may exceed the limit, and the next wave begins only when the entries in flight are below the limit again.
//!
//! A *beat* is the end of a heartbeat interval. A round counts until it ends, or until the second beat after its start.
//! So logs that have just lost their majority cannot use up the budget.
//!
//! After a crash, the logs that run again would take most of the CPU time from those that still have to wake up. So
//! entries *yield* meanwhile: only a few are in flight.

mod limit;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use limit::{Limit, MAX_ENTRIES};
use parking_lot::Mutex;
use quipu_protocol::point;
use quipu_raft::gauge::Gauge;
use tokio::sync::oneshot;

/// Maximum number of questions in flight. Unlike an entry, a question gains nothing by waiting. So this limit only
/// keeps questions from delaying the heartbeats.
const MAX_QUESTIONS: usize = 64;

/// Maximum number of entries in flight while they yield.
const MAX_YIELDING_ENTRIES: usize = 2;

/// Budget of one node. Clones share it.
#[derive(Clone, Debug)]
pub struct RoundBudget(Arc<Mutex<Budget>>);

/// Kinds of rounds. Each has a queue of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// An entry that a log's leader proposes.
    Entry,
    /// A barrier, or the question before a sleep.
    Question,
}

#[derive(Debug, Default)]
struct Budget {
    /// Number of beats so far.
    beat: u64,
    /// Entries yield while `beat` is below this number.
    yield_before_beat: u64,
    limit: Limit,
    /// Indexed by `Purpose`.
    rounds: [Rounds; 2],
}

#[derive(Debug, Default)]
struct Rounds {
    /// Rounds in flight that began since the last beat.
    new: usize,
    /// Rounds in flight that began between the last two beats.
    old: usize,
    /// Rounds that have not ended, however old. Invariant: `new + old <= alive`.
    alive: usize,
    waiting: VecDeque<oneshot::Sender<Round>>,
}

/// A round in flight. Dropping it ends the round.
#[derive(Debug)]
pub struct Round {
    /// `None` if its log has stopped waiting for it.
    budget: Option<RoundBudget>,
    purpose: Purpose,
    beat: u64,
}

impl Budget {
    const fn in_flight(&self, purpose: Purpose) -> usize {
        self.rounds[purpose as usize].new + self.rounds[purpose as usize].old
    }

    const fn is_yielding(&self) -> bool {
        self.beat < self.yield_before_beat
    }

    fn has_room(&self, purpose: Purpose) -> bool {
        let limit = match purpose {
            Purpose::Entry if self.is_yielding() => MAX_YIELDING_ENTRIES,
            Purpose::Entry => self.limit.entries(),
            Purpose::Question => MAX_QUESTIONS,
        };
        self.in_flight(purpose) < limit
    }
}

impl Default for RoundBudget {
    /// A budget for the threads of the current runtime.
    fn default() -> Self {
        let threads = tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self(Arc::new(Mutex::new(Budget { limit: Limit::new(threads), ..Budget::default() })))
    }
}

impl RoundBudget {
    /// Waits until another round may begin.
    pub async fn begin(&self, purpose: Purpose) -> Round {
        let turn = {
            let mut budget = self.0.lock();
            if budget.has_room(purpose) && budget.rounds[purpose as usize].waiting.is_empty() {
                return self.count(&mut budget, purpose);
            }
            budget.limit.on_wait();
            let (sender, turn) = oneshot::channel();
            budget.rounds[purpose as usize].waiting.push_back(sender);
            turn
        };
        point!("log-waits-for-its-turn");
        turn.await.expect("the budget keeps the sender until its turn")
    }

    /// Lets entries yield until the second beat from now. They never yield for longer than the caller makes progress.
    pub fn yield_to_wake_ups(&self) {
        let mut budget = self.0.lock();
        budget.yield_before_beat = budget.beat + 2;
    }

    /// Returns true if a log may propose a small entry before its earlier ones are committed.
    pub(crate) fn allows_pipelining(&self) -> bool {
        let mut budget = self.0.lock();
        let has_room = budget.in_flight(Purpose::Entry) < budget.limit.pipelined_entries();
        if !has_room {
            budget.limit.on_wait();
        }
        has_room
    }

    /// Begins a round, which counts from now on.
    fn count(&self, budget: &mut Budget, purpose: Purpose) -> Round {
        budget.rounds[purpose as usize].new += 1;
        budget.rounds[purpose as usize].alive += 1;
        Round { budget: Some(self.clone()), purpose, beat: budget.beat }
    }

    /// Begins the rounds that have waited longest, as far as the limit or a new wave allows.
    fn admit(&self, budget: &mut Budget, purpose: Purpose) {
        let wave = if purpose == Purpose::Entry && budget.has_room(purpose) && !budget.is_yielding() {
            budget.limit.wave(budget.rounds[purpose as usize].waiting.len())
        } else {
            0
        };
        while (budget.has_room(purpose) || budget.in_flight(purpose) < wave)
            && let Some(next) = budget.rounds[purpose as usize].waiting.pop_front()
        {
            let round = self.count(budget, purpose);
            if let Err(mut unwanted) = next.send(round) {
                // The log has stopped waiting. The round is ended by hand, because dropping it would lock the budget
                // again.
                unwanted.budget = None;
                budget.rounds[purpose as usize].new -= 1;
                budget.rounds[purpose as usize].alive -= 1;
            }
        }
    }

    /// Stops counting the rounds that have lasted for a whole heartbeat interval.
    pub fn on_beat(&self) {
        let mut budget = self.0.lock();
        budget.beat += 1;
        let has_slow_logs = budget.rounds[Purpose::Entry as usize].old > 0;
        budget.limit.on_beat(has_slow_logs);
        for purpose in [Purpose::Entry, Purpose::Question] {
            let rounds = &mut budget.rounds[purpose as usize];
            rounds.old = std::mem::take(&mut rounds.new);
            assert!(rounds.old <= rounds.alive, "{} places are taken by {} rounds", rounds.old, rounds.alive);
            self.admit(&mut budget, purpose);
        }
    }

    /// Reports the number of rounds that count against the budget.
    pub fn gauge(&self) -> Gauge {
        let budget = self.0.lock();
        let taken = budget.in_flight(Purpose::Entry) + budget.in_flight(Purpose::Question);
        Gauge { name: "rounds-in-flight", value: taken as u64, bound: (MAX_ENTRIES + MAX_QUESTIONS) as u64 }
    }
}

impl Round {
    /// Ends the round of an entry that was committed after `delay`.
    pub(crate) fn end_committed(self, delay: Duration) {
        if let Some(budget) = &self.budget {
            budget.0.lock().limit.on_commit(delay);
        }
    }
}

impl Drop for Round {
    fn drop(&mut self) {
        let Some(shared) = &self.budget else { return };
        let mut budget = shared.0.lock();
        budget.rounds[self.purpose as usize].alive -= 1;
        match budget.beat - self.beat {
            0 => budget.rounds[self.purpose as usize].new -= 1,
            1 => budget.rounds[self.purpose as usize].old -= 1,
            _ => {}
        }
        shared.admit(&mut budget, self.purpose);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn take_all(budget: &RoundBudget) -> Vec<Round> {
        std::iter::from_fn(|| budget.begin(Purpose::Entry).now_or_never()).collect()
    }

    #[test]
    fn round_that_ends_makes_room_for_the_log_that_has_waited_longest() {
        let budget = RoundBudget::default();
        let mut rounds = take_all(&budget);
        let [mut first, mut second] = [(); 2].map(|()| budget.begin(Purpose::Entry).boxed());
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        budget.on_beat();
        rounds.pop();
        assert!(take_all(&budget).is_empty() && (&mut second).now_or_never().is_none());
        // It gives up after its turn has come.
        drop(first);
        assert!(second.now_or_never().is_some());
    }

    #[test]
    fn rounds_without_an_end_stop_counting_once() {
        let budget = RoundBudget::default();
        let stuck = take_all(&budget);
        budget.on_beat();
        assert!(take_all(&budget).is_empty());
        budget.on_beat();
        let next = take_all(&budget);
        assert_eq!(next.len(), stuck.len());
        drop(stuck);
        assert!(take_all(&budget).is_empty());
    }

    #[test]
    fn entries_yield_to_wake_ups_until_the_second_beat() {
        let budget = RoundBudget::default();
        let usual = take_all(&budget).len();
        assert!(usual > MAX_YIELDING_ENTRIES);
        budget.yield_to_wake_ups();
        budget.on_beat();
        assert_eq!(take_all(&budget).len(), MAX_YIELDING_ENTRIES);
        budget.on_beat();
        assert!(take_all(&budget).len() >= usual);
    }

    #[test]
    fn long_queue_is_admitted_in_waves() {
        let budget = RoundBudget::default();
        take_all(&budget).into_iter().for_each(|round| round.end_committed(Duration::ZERO));
        let mut rounds = take_all(&budget);
        budget.0.lock().rounds[Purpose::Entry as usize].waiting.clear();
        let mut waiting: Vec<_> = (0..60).map(|_| budget.begin(Purpose::Entry).boxed()).collect();
        let mut in_flight_with = |kept| {
            rounds.truncate(kept);
            waiting.retain_mut(|turn| turn.now_or_never().map(|round| rounds.push(round)).is_none());
            rounds.len()
        };
        assert_eq!([6, 5, 6, 5].map(&mut in_flight_with), [6, 30, 6, 17]);
    }

    #[test]
    fn logs_with_slow_followers_leave_room_for_others() {
        let budget = RoundBudget::default();
        take_all(&budget).into_iter().for_each(|round| round.end_committed(Duration::ZERO));
        let _slow = take_all(&budget);
        let room = [(); 3].map(|()| {
            budget.on_beat();
            take_all(&budget).len()
        });
        assert_eq!(room, [0, 48, 6]);
    }

    #[test]
    fn barriers_do_not_wait_behind_entries() {
        let budget = RoundBudget::default();
        let _entries = take_all(&budget);
        assert!(budget.begin(Purpose::Question).now_or_never().is_some());
    }
}
