//! Search for one order of all calls that explains every answer. Each call takes effect at some
//! moment between its request and its answer.
//!
//! [`search`] looks for such an order under any [`Model`]: [`LogModel`], [`CursorModel`] or
//! [`HoldModel`]. Each log, each cursor and each hold is searched separately: a history
//! is linearizable if that of each object is.
//!
//! Local reads promise no such order and are left out; the [oracle](super::oracle) judges them.
//! Failed calls are left out as well, and unanswered calls without any effect.

mod call_list;
mod cursor;
mod engine;
mod hold;
mod log;
mod registers;

pub use cursor::{CursorModel, CursorState};
pub use engine::{Attempt, Bound, Model, Outcome, Stuck, search};
pub use hold::{Held, HoldModel};
pub use log::{LogModel, LogState};

use super::order::{self, Span};
use super::reference::{self, ReferenceCopy};
use crate::history::{self, Call, Copies, Operation};
use crate::violation::Violation;

/// Maximum number of calls that a violation lists.
const MAX_CANDIDATES: usize = 8;

/// Judges all `operations` of a run, given the final copies of the replicas. Reports `linearizable`
/// for each log whose calls have no order, and `linearizable-undecided` for each log whose search
/// reached its bound, which proves nothing. Reports `cursors-linearizable` and
/// `holds-linearizable` for each cursor and each hold whose calls have no order.
///
/// # Panics
/// Panics if an answer does not fit its call.
pub fn check(operations: &[Operation], copies: &Copies) -> Vec<Violation> {
    super::assert_well_formed(operations);
    let judge =
        |log| check_log(log, &reference::upon(operations, log), &ReferenceCopy::of(copies.get(log)), Bound::default());
    let logs = reference::logs(operations, copies).into_iter().filter_map(judge);
    logs.chain(registers::check(operations)).collect()
}

fn check_log(log: &str, calls: &[&Operation], reference: &ReferenceCopy, bound: Bound) -> Option<Violation> {
    let (judged, attempts) = attempts(calls, reference);
    match search(&LogModel::new(reference.values()), &attempts, bound) {
        Outcome::Linearizable { .. } => None,
        Outcome::Not(stuck) => Some(violation(log, &judged, &stuck)),
        Outcome::Undecided => {
            let details = format_args!("log {log}: no order of {} calls was found or excluded", attempts.len());
            Some(Violation::new("linearizable-undecided", details))
        }
    }
}

/// Calls that an order has to explain, and their form for the search.
fn attempts<'a>(calls: &[&'a Operation], reference: &ReferenceCopy) -> (Vec<&'a Operation>, Vec<LogAttempt>) {
    let judged = calls.iter().zip(order::spans(calls)).filter(|(operation, _)| is_judged(operation, reference));
    judged.map(|(&operation, span)| (operation, attempt(operation, span))).unzip()
}

type LogAttempt = Attempt<Call, history::Outcome>;

fn is_judged(operation: &Operation, reference: &ReferenceCopy) -> bool {
    match (&operation.call, &operation.outcome) {
        (
            Call::Append { .. },
            history::Outcome::Appended { .. } | history::Outcome::Fenced { .. } | history::Outcome::Mismatch { .. },
        ) => true,
        (
            Call::Acquire,
            history::Outcome::Acquired { .. } | history::Outcome::Unknown { .. } | history::Outcome::Pending,
        ) => true,
        (Call::Append { values, .. }, history::Outcome::Unknown { .. } | history::Outcome::Pending) => {
            values.iter().any(|&value| !reference.places(value).is_empty())
        }
        (Call::Read { local, .. }, history::Outcome::Read { .. }) => !local,
        (Call::End, history::Outcome::End { .. }) => true,
        _ => false,
    }
}

fn attempt(operation: &Operation, span: Span) -> LogAttempt {
    // An unknown outcome has the time at which the client gave up, not that of the effect.
    let is_definite = !matches!(operation.outcome, history::Outcome::Unknown { .. } | history::Outcome::Pending);
    let answered = span.answered.filter(|_| is_definite);
    Attempt {
        call: operation.call.clone(),
        asked: span.asked,
        answer: answered.map(|at| (at, operation.outcome.clone())),
    }
}

fn violation(log: &str, judged: &[&Operation], stuck: &Stuck<LogState>) -> Violation {
    let last = stuck.order.last().map(|&index| judged[index]);
    let after = match last {
        Some(last) => {
            format!("after {} of {} calls, the last of them {last}", stuck.order.len(), judged.len())
        }
        None => "at the beginning".to_owned(),
    };
    let (listed, candidates) = candidates(judged, stuck);
    let LogState { length, epoch } = stuck.state;
    let under = if epoch > 0 { format!(" and writer epoch {epoch}") } else { String::new() };
    let details =
        format_args!("log {log}: {after}, it has {length} records{under}, and none of these can be next: {listed}");
    let shown_by = candidates.into_iter().chain(last.map(|last| last.id));
    Violation::new("linearizable", details).shown_by(shown_by)
}

/// Calls of which one has to be next although none is possible, as text and by their ids.
fn candidates<S>(judged: &[&Operation], stuck: &Stuck<S>) -> (String, Vec<u64>) {
    let candidates: Vec<&Operation> = stuck.candidates.iter().map(|&index| judged[index]).collect();
    let mut listed: Vec<String> = candidates.iter().take(MAX_CANDIDATES).map(ToString::to_string).collect();
    if let more @ 1.. = candidates.len().saturating_sub(MAX_CANDIDATES) {
        listed.push(format!("{more} more"));
    }
    (listed.join("; "), candidates.iter().map(|operation| operation.id).collect())
}
