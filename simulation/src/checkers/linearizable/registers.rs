//! Search for one order of all calls to a cursor, or to its hold. Each of them is searched
//! separately, as each log is.

use std::collections::BTreeMap;
use std::fmt;

use super::candidates;
use super::cursor::CursorModel;
use super::engine::{Attempt, Bound, Model, Outcome, Stuck, search};
use super::hold::HoldModel;
use crate::checkers::order;
use crate::history::{self, Call, CursorAnswer, CursorCall, HoldAnswer, HoldCall, Operation};
use crate::violation::Violation;

/// Judges all calls to cursors and holds: `cursors-linearizable` for each cursor and
/// `holds-linearizable` for each hold of a log whose calls have no order.
pub(super) fn check(operations: &[Operation]) -> Vec<Violation> {
    let mut cursors: BTreeMap<(&str, &str), Vec<&Operation>> = BTreeMap::new();
    let mut holds: BTreeMap<(&str, &str), Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        match &operation.call {
            Call::Cursor { cursor, .. } => cursors.entry((&operation.log, cursor)).or_default().push(operation),
            Call::Hold { cursor, .. } => drop(holds.entry((&operation.log, cursor)).or_default()),
            _ => {}
        }
    }
    // A trim affects every hold of its log.
    for ((log, cursor), calls) in &mut holds {
        let of_this = |operation: &&Operation| match &operation.call {
            Call::Hold { cursor: of, .. } => of == cursor,
            Call::Trim { .. } => true,
            _ => false,
        };
        calls.extend(operations.iter().filter(|operation| operation.log == *log).filter(of_this));
    }
    let cursors =
        cursors.into_iter().filter_map(|((log, cursor), calls)| {
            let what = format!("log {log}, cursor {cursor}");
            let stuck = unordered(&what, &CursorModel, &calls, of_cursor)?;
            Some(stuck.unwrap_or_else(|(details, shown_by)| {
                Violation::new("cursors-linearizable", details).shown_by(shown_by)
            }))
        });
    let holds = holds.into_iter().filter_map(|((log, cursor), calls)| {
        let what = format!("log {log}, hold of {cursor}");
        let stuck = unordered(&what, &HoldModel, &calls, |operation| of_hold(operation, cursor))?;
        Some(
            stuck
                .unwrap_or_else(|(details, shown_by)| Violation::new("holds-linearizable", details).shown_by(shown_by)),
        )
    });
    cursors.chain(holds).collect()
}

/// A call to a cursor with its answer, if an order has to explain it or may need it.
fn of_cursor(operation: &Operation) -> Option<(CursorCall, Option<CursorAnswer>)> {
    let Call::Cursor { call, .. } = &operation.call else { return None };
    match &operation.outcome {
        history::Outcome::Cursor(answer) => Some((*call, Some(*answer))),
        history::Outcome::Unknown { .. } | history::Outcome::Pending if *call != CursorCall::Get => Some((*call, None)),
        _ => None,
    }
}

fn of_hold(operation: &Operation, cursor: &str) -> Option<(HoldCall, Option<HoldAnswer>)> {
    let call = match &operation.call {
        Call::Hold { call, .. } => call,
        Call::Trim { to } => return Some((HoldCall::Trim { to: *to }, Some(of_trim(&operation.outcome, cursor)?))),
        _ => return None,
    };
    match &operation.outcome {
        history::Outcome::Hold(answer) => Some((*call, Some(*answer))),
        history::Outcome::Unknown { .. } | history::Outcome::Pending if *call != HoldCall::Get => Some((*call, None)),
        _ => None,
    }
}

/// Meaning of a trim's answer for one hold.
fn of_trim(outcome: &history::Outcome, cursor: &str) -> Option<HoldAnswer> {
    match outcome {
        history::Outcome::Trimmed { start } => Some(HoldAnswer::Trimmed { start: *start }),
        history::Outcome::Held { holds } => {
            let (_, offset) = holds.iter().find(|(of, _)| of == cursor)?;
            Some(HoldAnswer::Held { offset: *offset })
        }
        _ => None,
    }
}

/// Explains why there is no order, with the calls that show it, or that the search reached its
/// bound.
fn unordered<M: Model>(
    what: &str,
    model: &M,
    calls: &[&Operation],
    of: impl Fn(&Operation) -> Option<(M::Call, Option<M::Answer>)>,
) -> Option<Result<Violation, (String, Vec<u64>)>>
where
    M::State: fmt::Debug,
{
    let judged = calls.iter().zip(order::spans(calls)).filter_map(|(&operation, span)| {
        let (call, answer) = of(operation)?;
        let answer = answer.and_then(|answer| Some((span.answered?, answer)));
        Some((operation, Attempt { call, asked: span.asked, answer }))
    });
    let (judged, attempts): (Vec<&Operation>, Vec<_>) = judged.unzip();
    match search(model, &attempts, Bound::default()) {
        Outcome::Linearizable { .. } => None,
        Outcome::Not(stuck) => Some(Err(explain(what, &judged, &stuck))),
        Outcome::Undecided => {
            let details = format!("{what}: no order of {} calls was found or excluded", attempts.len());
            Some(Ok(Violation::new("linearizable-undecided", details)))
        }
    }
}

fn explain<S: fmt::Debug>(what: &str, judged: &[&Operation], stuck: &Stuck<S>) -> (String, Vec<u64>) {
    let last = stuck.order.last().map(|&index| judged[index]);
    let after = last.map_or("at the beginning".to_owned(), |last| {
        format!("after {} of {} calls, the last of them {last}", stuck.order.len(), judged.len())
    });
    let (listed, shown_by) = candidates(judged, stuck);
    let details = format!("{what}: {after}, it is {:?}, and none of these can be next: {listed}", stuck.state);
    (details, shown_by.into_iter().chain(last.map(|last| last.id)).collect())
}
