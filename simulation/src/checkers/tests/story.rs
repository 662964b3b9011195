//! Histories written call by call.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::checkers::{linearizable, oracle};
use crate::history::{AppendConditions, Call, Copies, History, Outcome};

/// Calls to one log, `a`, and its final contents on each replica. Each call and each answer happens
/// a millisecond after the one before.
#[derive(Default)]
pub(super) struct Story {
    history: History,
    copies: Copies,
    now: Duration,
}

pub(super) const LOG: &str = "a";

impl Story {
    /// Makes a call that stays in progress.
    pub(super) fn ask(&mut self, call: Call) -> u64 {
        self.now += Duration::from_millis(1);
        self.history.invoke(self.now, 1, LOG, call)
    }

    /// Answers a call in progress.
    pub(super) fn answer(&mut self, id: u64, outcome: Outcome) -> &mut Self {
        self.now += Duration::from_millis(1);
        self.history.complete(self.now, id, outcome);
        self
    }

    /// Makes a call that is answered before anything else happens.
    pub(super) fn does(&mut self, call: Call, outcome: Outcome) -> &mut Self {
        let id = self.ask(call);
        self.answer(id, outcome)
    }

    /// Lets all three replicas hold `values` from offset 0 on.
    pub(super) fn holds(&mut self, values: &[u64]) -> &mut Self {
        for node in 1..=3 {
            self.node_holds(node, (0..).zip(values.iter().copied()).collect());
        }
        self
    }

    /// Lets `node` hold these offsets and values.
    pub(super) fn node_holds(&mut self, node: u64, records: Vec<(u64, u64)>) -> &mut Self {
        self.copies.entry(LOG.to_owned()).or_default().insert(node, records);
        self
    }

    /// Asserts that the oracle finds exactly these broken promises.
    #[track_caller]
    pub(super) fn breaks(&self, promises: &[&str]) {
        let violations = oracle::check(&self.history.snapshot(), &self.copies);
        let found: BTreeSet<&str> = violations.iter().map(|violation| violation.promise.as_str()).collect();
        assert_eq!(found, promises.iter().copied().collect(), "{violations:#?}");
    }

    /// Asserts that no checker finds anything.
    #[track_caller]
    pub(super) fn is_well(&self) {
        self.breaks(&[]);
        assert_eq!(self.unordered(), None);
    }

    /// Results of the searches for an order, of all logs, cursors and holds.
    pub(super) fn found(&self) -> Vec<String> {
        linearizable::check(&self.history.snapshot(), &self.copies).iter().map(ToString::to_string).collect()
    }

    /// Result of the search for an order of the log, if there is none.
    #[track_caller]
    pub(super) fn unordered(&self) -> Option<String> {
        let violations = linearizable::check(&self.history.snapshot(), &self.copies);
        assert!(violations.iter().all(|violation| violation.promise == "linearizable"), "{violations:#?}");
        violations.first().map(|violation| violation.details.clone())
    }
}

pub(super) fn append(values: &[u64]) -> Call {
    append_by(1, values)
}

pub(super) fn append_by(producer: u64, values: &[u64]) -> Call {
    Call::Append { producer, values: values.to_vec(), conditions: AppendConditions::default() }
}

pub(super) fn read(from: u64, max: u64) -> Call {
    Call::Read { from, max, local: false }
}

pub(super) fn local_read(from: u64, max: u64) -> Call {
    Call::Read { from, max, local: true }
}

pub(super) fn at(start: u64, end: u64) -> Outcome {
    Outcome::Appended { start, end }
}

pub(super) fn saw(from: u64, values: &[u64]) -> Outcome {
    Outcome::Read { records: (from..).zip(values.iter().copied()).collect() }
}

pub(super) fn is(end: u64) -> Outcome {
    Outcome::End { end }
}

pub(super) fn unknown() -> Outcome {
    Outcome::Unknown { why: "the reply was lost".to_owned() }
}

pub(super) fn failed() -> Outcome {
    Outcome::Failed { why: "refused".to_owned() }
}
