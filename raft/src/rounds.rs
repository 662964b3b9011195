//! Limits the rounds of messages that the logs of a node have in flight: entries, barriers, and
//! the questions before a sleep.
//!
//! Without a limit, the requests of a thousand logs wait in the same queues as the heartbeats, and
//! delay them until leaders are deposed. With it, logs wait here, in the order of their arrival, and
//! their appends become larger entries meanwhile. The catalog and the coordinators never wait.
//!
//! A round counts until it ends, or until the second beat after its start. So logs without a
//! majority cannot use up the budget.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::gauge::Gauge;

/// Largest number of rounds that count at a time.
const MAX_ROUNDS: usize = 64;

/// Budget of one node. Clones share it.
#[derive(Clone, Debug)]
pub struct RoundBudget(Arc<Budget>);

#[derive(Debug)]
struct Budget {
    free: Semaphore,
    rounds: Mutex<Rounds>,
}

/// Invariant: `new + old + free permits == MAX_ROUNDS`.
#[derive(Debug, Default)]
struct Rounds {
    beat: u64,
    /// Rounds that began since the last beat.
    new: usize,
    /// Rounds that began in the interval before.
    old: usize,
}

/// A round in flight. Dropping it ends the round.
pub(crate) struct Round {
    budget: RoundBudget,
    beat: u64,
}

impl Default for RoundBudget {
    fn default() -> Self {
        Self(Arc::new(Budget { free: Semaphore::new(MAX_ROUNDS), rounds: Mutex::default() }))
    }
}

impl RoundBudget {
    /// Waits until another round may begin.
    pub(crate) async fn begin(&self) -> Round {
        self.0.free.acquire().await.expect("the semaphore is never closed").forget();
        let mut rounds = self.lock();
        rounds.new += 1;
        Round { budget: self.clone(), beat: rounds.beat }
    }

    /// Stops counting the rounds that have lasted for a whole heartbeat interval.
    pub(crate) fn on_beat(&self) {
        let mut rounds = self.lock();
        let overdue = rounds.old;
        *rounds = Rounds { beat: rounds.beat + 1, new: 0, old: rounds.new };
        self.0.free.add_permits(overdue);
    }

    pub(crate) fn gauge(&self) -> Gauge {
        let taken = MAX_ROUNDS - self.0.free.available_permits();
        Gauge { name: "rounds-in-flight", value: taken as u64, bound: MAX_ROUNDS as u64 }
    }

    fn lock(&self) -> MutexGuard<'_, Rounds> {
        self.0.rounds.lock()
    }
}

impl Drop for Round {
    fn drop(&mut self) {
        let mut rounds = self.budget.lock();
        match rounds.beat - self.beat {
            0 => rounds.new -= 1,
            1 => rounds.old -= 1,
            _ => return,
        }
        drop(rounds);
        self.budget.0.free.add_permits(1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn take_all(budget: &RoundBudget) -> Vec<Round> {
        std::iter::from_fn(|| budget.begin().now_or_never()).collect()
    }

    #[test]
    fn round_that_ends_makes_room_for_one_other() {
        let budget = RoundBudget::default();
        let mut rounds = take_all(&budget);
        assert_eq!(rounds.len(), MAX_ROUNDS);
        budget.on_beat();
        rounds.pop();
        assert_eq!(take_all(&budget).len(), 1);
    }

    #[test]
    fn rounds_without_an_end_stop_counting_once() {
        let budget = RoundBudget::default();
        let stuck = take_all(&budget);
        budget.on_beat();
        assert!(take_all(&budget).is_empty());
        budget.on_beat();
        let next = take_all(&budget);
        drop(stuck);
        assert_eq!((next.len(), take_all(&budget).len()), (MAX_ROUNDS, 0));
    }
}
