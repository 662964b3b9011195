//! A log as a model: appends at the end, reads of what is there.
//!
//! The final contents of the log are known, and appends remove nothing. After some appends, the log
//! is therefore a prefix of its final contents, and its state is only a length and a writer epoch.
//! An append is possible if its values come next. Records that were removed before any client saw
//! them may have been appended at any time between their neighbours.

use super::engine::Model;
use crate::checkers::reference::may_be;
use crate::history::{AppendConditions, Call, Outcome, UNSEEN};

/// State of a log between two calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogState {
    /// Number of records.
    pub length: usize,
    /// Its writer epoch.
    pub epoch: u64,
}

/// Model of a log whose final contents are known.
#[derive(Clone, Copy, Debug)]
pub struct LogModel<'a> {
    values: &'a [u64],
}

impl<'a> LogModel<'a> {
    /// Creates the model of a log that finally holds `values`.
    pub const fn new(values: &'a [u64]) -> Self {
        Self { values }
    }

    /// Returns true if a log of `length` records may grow to `longer` by records that were removed
    /// before any client saw them.
    fn may_reach(&self, length: usize, longer: u64) -> bool {
        let longer = usize::try_from(longer).ok().filter(|longer| *longer <= self.values.len());
        longer
            .is_some_and(|longer| length <= longer && self.values[length..longer].iter().all(|value| *value == UNSEEN))
    }

    fn append(&self, length: usize, appended: &[u64], answer: Option<&Outcome>) -> Option<usize> {
        let begins = match answer {
            None => self.begins(length, appended),
            Some(&Outcome::Appended { start, end }) if end.checked_sub(start)? == appended.len() as u64 => {
                usize::try_from(start).ok()?
            }
            Some(_) => return None,
        };
        let end = begins.checked_add(appended.len())?;
        let comes_next = self.may_reach(length, begins as u64) && may_be(self.values.get(begins..end)?, appended);
        comes_next.then_some(end)
    }

    /// Position of a batch that is in the log: at the end, unless unseen records lie between.
    fn begins(&self, length: usize, appended: &[u64]) -> usize {
        if self.values.get(length) != Some(&UNSEEN) {
            return length;
        }
        let seen = self.values[length..].iter().position(|value| appended.contains(value));
        let Some(place) = seen.map(|place| length + place) else { return length };
        let before = appended.iter().position(|value| *value == self.values[place]).unwrap_or_default();
        place.saturating_sub(before)
    }

    fn shows(&self, length: usize, from: u64, max: u64, records: &[(u64, u64)]) -> bool {
        let shown = from.saturating_add(records.len() as u64);
        let is_as_long = match records.len() as u64 {
            0 => max == 0 || length as u64 <= from,
            // Fewer records than requested: the log ends there.
            some if some < max => self.may_reach(length, shown),
            all => all == max && (length as u64 >= shown || self.may_reach(length, shown)),
        };
        is_as_long
            && records.iter().zip(from..).all(|(&(offset, value), expected)| {
                let held = usize::try_from(offset).ok().and_then(|offset| self.values.get(offset));
                offset == expected && held.is_some_and(|held| *held == value || *held == UNSEEN)
            })
    }
}

impl Model for LogModel<'_> {
    type Call = Call;
    type Answer = Outcome;
    type State = LogState;

    fn initial(&self) -> LogState {
        LogState { length: 0, epoch: 0 }
    }

    fn step(&self, &state: &LogState, call: &Call, answer: Option<&Outcome>) -> Option<LogState> {
        let LogState { length, epoch } = state;
        let unchanged = |possible: bool| possible.then_some(state);
        match (call, answer) {
            (Call::Append { conditions, .. }, Some(&Outcome::Fenced { current })) => {
                unchanged(current == epoch && conditions.epoch.is_some_and(|claimed| claimed < current))
            }
            (Call::Append { conditions, .. }, Some(&Outcome::Mismatch { end })) => unchanged(
                claims(*conditions, epoch) && conditions.expected_end != Some(end) && self.may_reach(length, end),
            ),
            (Call::Append { values, conditions, .. }, answer) if claims(*conditions, epoch) => {
                let longer = self.append(length, values, answer)?;
                let begins = longer.checked_sub(values.len())? as u64;
                let as_expected = conditions.expected_end.is_none_or(|expected| expected == begins);
                as_expected.then_some(LogState { length: longer, epoch })
            }
            (Call::Acquire, Some(&Outcome::Acquired { epoch: acquired, end })) => {
                let is_next = acquired == epoch + 1 && self.may_reach(length, end);
                is_next.then_some(LogState { length, epoch: acquired })
            }
            (Call::Acquire, None) => Some(LogState { length, epoch: epoch + 1 }),
            (&Call::Read { from, max, .. }, Some(Outcome::Read { records })) => {
                unchanged(self.shows(length, from, max, records))
            }
            (Call::End, Some(&Outcome::End { end })) => unchanged(self.may_reach(length, end)),
            (Call::Read { .. } | Call::End, None) => Some(state),
            _ => None,
        }
    }

    fn is_interchangeable(&self, call: &Call) -> bool {
        matches!(call, Call::Acquire)
    }

    fn is_read_only(&self, call: &Call, answer: Option<&Outcome>) -> bool {
        match call {
            Call::Append { .. } => matches!(answer, Some(Outcome::Fenced { .. } | Outcome::Mismatch { .. })),
            Call::Acquire => false,
            _ => true,
        }
    }
}

/// Returns true if an append with these conditions may land in a log with this writer epoch.
fn claims(conditions: AppendConditions, epoch: u64) -> bool {
    conditions.epoch.is_none_or(|claimed| claimed == epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::linearizable::engine::{self, Attempt, Bound};

    #[test]
    fn many_unanswered_acquisitions_take_few_steps() {
        let search = |epoch| {
            let mut attempts: Vec<_> =
                (0..60).map(|asked| Attempt { call: Call::Acquire, asked, answer: None }).collect();
            let answer = Some((61, Outcome::Acquired { epoch, end: 0 }));
            attempts.push(Attempt { call: Call::Acquire, asked: 60, answer });
            engine::search(&LogModel::new(&[]), &attempts, Bound { steps: 1_000, ..Bound::default() })
        };
        for epoch in [1, 30, 61] {
            assert!(matches!(search(epoch), engine::Outcome::Linearizable { .. }), "epoch {epoch}");
        }
        assert!(matches!(search(62), engine::Outcome::Not(_)));
    }
}
