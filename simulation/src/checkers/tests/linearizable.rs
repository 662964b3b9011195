//! Histories with an order, and without.

use std::time::Duration;

use super::story::{LOG, Story, append, append_by, at, failed, is, read, saw, unknown};
use crate::checkers::linearizable;
use crate::history::{AppendConditions, Call, Copies, History, Outcome, UNSEEN};

#[test]
fn concurrent_calls_may_take_effect_in_any_order() {
    let mut story = Story::default();
    let (first, second) = (story.ask(append_by(1, &[1])), story.ask(append_by(2, &[2])));
    let look = story.ask(read(0, 10));
    story.answer(first, at(1, 2)).answer(look, saw(0, &[2])).answer(second, at(0, 1));
    story.holds(&[2, 1]).is_well();
}

#[test]
fn unseen_records_may_have_been_appended_at_any_time_between_their_neighbours() {
    let mut story = Story::default();
    story.does(append(&[1]), at(0, 1)).does(Call::End, is(3)).does(append(&[2]), at(3, 4)).does(Call::End, is(5));
    story.does(read(3, 1), saw(3, &[2])).does(read(3, 10), saw(3, &[2])).does(read(9, 10), saw(9, &[]));
    story.holds(&[1, UNSEEN, UNSEEN, 2, UNSEEN]).is_well();
    story.does(Call::End, is(3)).breaks(&["end-never-goes-back", "end-covers-acknowledged"]);
    assert!(story.unordered().is_some(), "it was longer before");
}

#[test]
fn unseen_records_do_not_excuse_a_stale_read() {
    let mut story = Story::default();
    story.does(append(&[1]), at(1, 2)).does(read(1, 10), saw(1, &[])).holds(&[UNSEEN, 1]);
    assert!(story.unordered().is_some());
}

#[test]
fn stale_read_is_not_linearizable() {
    let mut story = Story::default();
    story.does(append(&[1]), at(0, 1)).does(read(0, 10), saw(0, &[])).holds(&[1]);
    assert_eq!(
        story.unordered().unwrap(),
        "log a: after 1 of 2 calls, the last of them #0 by client 1 (1ms to 2ms): append [1] by producer 1 → appended at 0..1, it has 1 records, \
         and none of these can be next: #1 by client 1 (3ms to 4ms): read from 0, at most 10 → saw nothing"
    );
}

#[test]
fn later_read_must_see_the_records_of_an_earlier_one() {
    // Nothing was acknowledged, so that the oracle has no objection.
    let mut story = Story::default();
    story.ask(append(&[1]));
    story.does(read(0, 10), saw(0, &[1])).holds(&[1]).is_well();
    story.does(read(0, 10), saw(0, &[])).breaks(&[]);
    assert!(story.unordered().is_some());
}

#[test]
fn append_that_was_answered_before_another_one_has_the_lower_offset() {
    let mut story = Story::default();
    story.does(append_by(1, &[1]), at(1, 2)).does(append_by(2, &[2]), at(0, 1)).holds(&[2, 1]).breaks(&[]);
    assert!(story.unordered().is_some(), "the later append lies before the earlier one");
}

#[test]
fn append_of_unknown_outcome_may_be_stored_much_later() {
    let mut story = Story::default();
    story.does(append_by(1, &[1]), unknown()).does(Call::End, is(0)).does(append_by(2, &[2]), at(0, 1));
    story.does(Call::End, is(1)).does(Call::End, is(2)).holds(&[2, 1]).is_well();
}

#[test]
fn append_is_never_stored_before_its_call() {
    let mut story = Story::default();
    story.does(Call::End, is(1)).does(append(&[1]), unknown()).holds(&[1]).breaks(&[]);
    assert!(story.unordered().is_some());
}

#[test]
fn appends_without_a_stored_record_need_no_order() {
    let mut story = Story::default();
    story.does(append(&[1]), failed()).does(append(&[2]), unknown()).does(append(&[3]), at(0, 1));
    story.ask(read(0, 10));
    story.holds(&[3]).is_well();
}

#[test]
fn call_at_the_time_of_an_answer_comes_after_it() {
    let moment = Duration::from_millis(5);
    let history = History::default();
    let first = history.invoke(Duration::ZERO, 1, LOG, append(&[1]));
    history.complete(moment, first, at(0, 1));
    let second = history.invoke(moment, 1, LOG, read(0, 10));
    history.complete(moment * 2, second, saw(0, &[]));
    let copies = Copies::from([(LOG.to_owned(), [(1, vec![(0, 1)])].into())]);
    assert_eq!(linearizable::check(&history.snapshot(), &copies).len(), 1);
}

#[test]
fn simultaneous_calls_are_concurrent() {
    let history = History::default();
    for (call, outcome) in [(Call::End, is(1)), (append(&[1]), at(0, 1)), (Call::End, is(0))] {
        let id = history.invoke(Duration::ZERO, 1, LOG, call);
        history.complete(Duration::ZERO, id, outcome);
    }
    let copies = Copies::from([(LOG.to_owned(), [(1, vec![(0, 1)])].into())]);
    assert_eq!(linearizable::check(&history.snapshot(), &copies), []);
}

#[test]
fn each_log_is_checked_separately() {
    let history = History::default();
    for (log, outcome) in [("a", saw(0, &[])), ("b", saw(0, &[7]))] {
        let id = history.invoke(Duration::ZERO, 1, log, read(0, 10));
        history.complete(Duration::from_millis(1), id, outcome);
    }
    let found = linearizable::check(&history.snapshot(), &Copies::new());
    assert_eq!(found.len(), 1, "{found:#?}");
    assert!(found[0].details.starts_with("log b: at the beginning, it has 0 records"), "{}", found[0]);
}

fn conditional(epoch: Option<u64>, expected_end: u64, values: &[u64]) -> Call {
    let conditions = AppendConditions { epoch, expected_end: Some(expected_end) };
    Call::Append { producer: 1, values: values.to_vec(), conditions }
}

#[test]
fn history_with_a_conditional_append_at_another_end_has_no_order() {
    let mut story = Story::default();
    story.does(conditional(None, 0, &[1]), at(0, 1)).does(conditional(None, 0, &[2]), Outcome::Mismatch { end: 1 });
    story.holds(&[1]).is_well();
    story.does(conditional(None, 0, &[3]), at(1, 2)).holds(&[1, 3]).breaks(&[]);
    assert!(story.unordered().is_some(), "it expected another end");
}

#[test]
fn refused_conditional_append_must_name_the_real_end() {
    let mut story = Story::default();
    story.does(append(&[1]), at(0, 1)).does(conditional(None, 0, &[2]), Outcome::Mismatch { end: 5 }).holds(&[1]);
    assert!(story.unordered().is_some());
    let mut story = Story::default();
    story.does(append(&[1]), at(0, 1)).does(conditional(None, 1, &[2]), Outcome::Mismatch { end: 1 }).holds(&[1]);
    assert!(story.unordered().is_some(), "it ended where it was expected to");
}

#[test]
fn acquisition_must_return_the_end_that_older_writers_left() {
    let acquired = |epoch, end| Outcome::Acquired { epoch, end };
    let mut story = Story::default();
    story.does(Call::Acquire, acquired(1, 0)).does(conditional(Some(1), 0, &[1]), at(0, 1));
    story.does(Call::Acquire, acquired(2, 1)).holds(&[1]).is_well();
    let mut story = Story::default();
    story.does(Call::Acquire, acquired(1, 0)).does(conditional(Some(1), 0, &[1]), at(0, 1));
    story.does(Call::Acquire, acquired(2, 0)).holds(&[1]);
    assert!(story.unordered().is_some(), "a record came before it");
}

#[test]
fn acquisition_of_unknown_outcome_may_or_may_not_fence() {
    let mut story = Story::default();
    story.does(Call::Acquire, Outcome::Acquired { epoch: 1, end: 0 }).does(Call::Acquire, unknown());
    story.does(conditional(Some(1), 0, &[1]), at(0, 1)).holds(&[1]).is_well();
    story.does(conditional(Some(1), 1, &[2]), Outcome::Fenced { current: 2 }).is_well();
    story.does(conditional(Some(1), 1, &[3]), at(1, 2)).holds(&[1, 3]).breaks(&[]);
    assert!(story.unordered().is_some(), "it was fenced before");
}
