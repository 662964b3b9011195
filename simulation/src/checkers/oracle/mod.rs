//! Oracle for clients: checks the promises of a log, one after the other.
//!
//! | promise | meaning |
//! |---|---|
//! | `created-log-exists` | a log that was created has a copy |
//! | `contiguous-offsets` | a copy starts at offset 0 and has no gaps |
//! | `replicas-agree` | all copies are equal |
//! | `no-lost-record` | acknowledged records exist |
//! | `no-doubled-record` | no value exists twice |
//! | `no-invented-record` | a log holds only records that were appended to it |
//! | `failed-append-is-not-stored` | no record of a failed append exists |
//! | `batch-is-atomic` | a batch is complete and in order, or absent |
//! | `range-fits-batch` | an acknowledgement has as many offsets as records |
//! | `offset-never-changes-meaning` | a record stays at its acknowledged offset |
//! | `producer-order` | a producer's acknowledged batches lie in the order of its calls |
//! | `reads-agree` | reads return the records of the log |
//! | `reads-miss-nothing` | a read that is not local returns everything acknowledged before |
//! | `end-covers-acknowledged` | the end offset is behind everything acknowledged before |
//! | `end-within-log` | the end offset is not beyond the log |
//! | `end-never-goes-back` | the end offset never decreases |
//! | `barrier-sees-all` | a read after a barrier returns everything before the barrier |
//! | `staleness-is-an-upper-bound` | a replica has everything acknowledged before the time of its state |
//! | `epoch-is-given-once` | no two acquisitions have the same writer epoch |
//! | `fenced-append-is-not-stored` | nothing lands under an older epoch once a newer one is acknowledged |
//! | `resolutions-are-final` | a resolved append has landed, or never lands, as the answer said |
//!
//! An append without an answer may have landed or not, but only as a whole and once.
//!
//! Promises whose violation explains others come first: a record that is lost in the middle moves
//! all later ones.

mod answers;
mod appends;
mod copies;
mod writers;

use std::collections::BTreeMap;
use std::fmt;

use super::reference::{self, ReferenceCopy};
use crate::history::{Call, Copies, Operation};
use crate::violation::Violation;

/// Maximum number of violations that are reported for one promise and log. One is enough to
/// investigate, and one defect may break a promise for every later record.
const MAX_PER_PROMISE: usize = 8;

/// Judges all `operations` of a run by the final copies of the replicas, read when no call was in
/// progress any more.
///
/// # Panics
/// Panics if no run can have this history: an answer does not fit its call, or a value was appended
/// twice.
pub fn check(operations: &[Operation], copies: &Copies) -> Vec<Violation> {
    super::assert_well_formed(operations);
    let authors = authors(operations);
    let mut violations = Vec::new();
    for log in reference::logs(operations, copies) {
        let calls = reference::upon(operations, log);
        let held = copies.get(log);
        let reference = ReferenceCopy::of(held);
        let mut findings = Findings::of(log);
        copies::check(&calls, held, &mut findings);
        appends::check(&calls, &reference, &authors, &mut findings);
        answers::check(&calls, &reference, &mut findings);
        writers::check(&calls, &reference, &mut findings);
        violations.extend(findings.into_violations());
    }
    violations
}

/// Call that appended each value.
type Authors<'a> = BTreeMap<u64, &'a Operation>;

fn authors(operations: &[Operation]) -> Authors<'_> {
    let mut authors = Authors::new();
    for operation in operations {
        let Call::Append { values, .. } = &operation.call else { continue };
        for &value in values {
            let other = authors.insert(value, operation);
            assert!(other.is_none(), "value {value} of operation {} was appended before", operation.id);
        }
    }
    authors
}

/// Violations found on one log.
struct Findings<'a> {
    log: &'a str,
    violations: Vec<Violation>,
    counts: BTreeMap<&'static str, usize>,
}

impl<'a> Findings<'a> {
    fn of(log: &'a str) -> Self {
        Self { log, violations: Vec::new(), counts: BTreeMap::new() }
    }

    fn add(&mut self, promise: &'static str, operations: impl IntoIterator<Item = u64>, details: impl fmt::Display) {
        let count = self.counts.entry(promise).or_default();
        *count += 1;
        if *count <= MAX_PER_PROMISE {
            let violation = Violation::new(promise, format_args!("log {}: {details}", self.log));
            self.violations.push(violation.shown_by(operations));
        }
    }

    fn into_violations(mut self) -> Vec<Violation> {
        for (promise, count) in self.counts {
            let last = self.violations.iter_mut().rfind(|violation| violation.promise == promise);
            if let (Some(last), 1..) = (last, count.saturating_sub(MAX_PER_PROMISE)) {
                last.details = format!("{} (and {} more like it)", last.details, count - MAX_PER_PROMISE);
            }
        }
        self.violations
    }
}
