//! Nodes that an operation has tried in this round of retries, and the next one to try.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// Maximum number of nodes that are tried in one round.
const MAX_ASKED: usize = 64;

/// One round of retries. Tries each address at most once, suggested ones first.
#[derive(Default)]
pub(super) struct RetryRound {
    /// Addresses to try before the caller's candidates, in this order.
    suggested: VecDeque<String>,
    /// Addresses that were tried in this round.
    asked: BTreeSet<String>,
    /// True if a node has answered that the log does not exist.
    log_unknown: bool,
    /// True if a node has referred to other nodes or ended the round, which counts as evidence that the log exists.
    log_known: bool,
    /// Number of tried nodes that belong to another cluster.
    foreign: usize,
    /// Time of the first answer from a node of another cluster.
    first_foreign_at: Option<Duration>,
    over: bool,
}

impl RetryRound {
    /// Returns the next address to try, first from the suggested ones, then from `candidates`.
    /// `None` once the round is over.
    pub(super) fn next(&mut self, candidates: Vec<String>) -> Option<String> {
        if self.over || self.asked.len() >= MAX_ASKED {
            return None;
        }
        let suggested = std::mem::take(&mut self.suggested);
        let mut fresh = suggested.into_iter().chain(candidates).filter(|address| !self.asked.contains(address));
        let next = fresh.next()?;
        // Keep the other new addresses for the next call.
        let rest: VecDeque<String> = fresh.take(MAX_ASKED).collect();
        self.suggested = rest;
        self.asked.insert(next.clone());
        Some(next)
    }

    /// Adds nodes that a response has named. They are tried before all others.
    pub(super) fn suggest(&mut self, addresses: impl DoubleEndedIterator<Item = String>) {
        self.log_known = true;
        for address in addresses.rev() {
            self.suggested.push_front(address);
        }
        self.suggested.truncate(MAX_ASKED);
    }

    /// Records that a node does not know the log. It may lag behind, so that the others are tried
    /// as well.
    pub(super) fn log_unknown(&mut self) {
        self.log_unknown = true;
    }

    /// True if a node has reported the log as unknown, and none that it exists.
    pub(super) fn agrees_on_unknown_log(&self) -> bool {
        self.log_unknown && !self.log_known
    }

    /// True if a node of the client's cluster has named others to try, or a time to try again.
    pub(super) fn has_found_log(&self) -> bool {
        self.log_known
    }

    /// Records that the last node belongs to another cluster.
    pub(super) fn foreign(&mut self, now: Duration) {
        self.first_foreign_at.get_or_insert(now);
        self.foreign += 1;
    }

    /// True if every node that was tried has named another cluster at the time `since` or later. An
    /// older answer does not count: its address may belong to the client's cluster again.
    pub(super) fn is_all_foreign(&self, since: Duration) -> bool {
        self.first_foreign_at.is_some_and(|at| at >= since) && self.foreign == self.asked.len()
    }

    /// Ends the round: other nodes cannot help.
    pub(super) fn end(&mut self) {
        self.log_known = true;
        self.over = true;
    }

    /// Starts the next round.
    pub(super) fn restart(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, RetryRound};

    fn known() -> Vec<String> {
        ["a", "b", "c"].map(str::to_owned).to_vec()
    }

    #[test]
    fn round_asks_each_node_once_and_suggested_ones_first() {
        let mut round = RetryRound::default();
        assert_eq!(round.next(known()).as_deref(), Some("a"));
        round.suggest(["c", "x"].map(str::to_owned).into_iter());
        assert_eq!(round.next(known()).as_deref(), Some("c"));
        // A node that was tried in this round is not tried again.
        round.suggest(["a"].map(str::to_owned).into_iter());
        assert_eq!(round.next(known()).as_deref(), Some("x"));
        assert_eq!(round.next(known()).as_deref(), Some("b"));
        assert_eq!(round.next(known()), None);
        round.restart();
        assert_eq!(round.next(known()).as_deref(), Some("a"));
    }

    #[test]
    fn error_about_another_cluster_needs_recent_answers_of_all_nodes() {
        let (mut round, now) = (RetryRound::default(), Duration::from_secs(7));
        assert!(!round.is_all_foreign(Duration::ZERO));
        round.next(known()).expect("a node to ask");
        round.foreign(now);
        assert!(round.is_all_foreign(now));
        round.next(known()).expect("another one");
        assert!(!round.is_all_foreign(now), "the second one has not refused");
        round.foreign(now * 2);
        assert!(round.is_all_foreign(now));
        assert!(!round.is_all_foreign(now * 2), "the first answer is too old");
    }

    #[test]
    fn log_is_unknown_only_if_all_nodes_agree() {
        let mut round = RetryRound::default();
        assert!(!round.agrees_on_unknown_log());
        round.log_unknown();
        assert!(round.agrees_on_unknown_log());
        round.suggest(std::iter::empty());
        assert!(!round.agrees_on_unknown_log(), "a node that names the replicas knows the log");
    }
}
