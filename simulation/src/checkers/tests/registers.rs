//! Histories of cursors and holds that have an order, and that have none.

use super::story::{Story, failed, unknown};
use crate::history::{Call, CursorAnswer, CursorCall, HoldAnswer, HoldCall, Outcome};

fn cursor(call: CursorCall) -> Call {
    Call::Cursor { cursor: "c".to_owned(), call }
}

fn commit(position: u64, generation: u64) -> Call {
    cursor(CursorCall::Commit { position, generation, expected: None })
}

fn compare(expected: Option<u64>, position: u64) -> Call {
    cursor(CursorCall::Commit { position, generation: 0, expected: Some(expected) })
}

fn claim(generation: u64) -> Call {
    cursor(CursorCall::Claim { generation })
}

fn get() -> Call {
    cursor(CursorCall::Get)
}

const COMMITTED: Outcome = Outcome::Cursor(CursorAnswer::Committed);
const MISSING: Outcome = Outcome::Cursor(CursorAnswer::Missing);

fn is(position: u64, generation: u64) -> Outcome {
    Outcome::Cursor(CursorAnswer::Is { position: Some(position), generation })
}

fn nowhere(generation: u64) -> Outcome {
    Outcome::Cursor(CursorAnswer::Is { position: None, generation })
}

fn fenced(generation: u64) -> Outcome {
    Outcome::Cursor(CursorAnswer::Fenced { generation })
}

fn mismatch(position: Option<u64>) -> Outcome {
    Outcome::Cursor(CursorAnswer::Mismatch { position })
}

fn deleted(existed: bool) -> Outcome {
    Outcome::Cursor(CursorAnswer::Deleted { existed })
}

fn hold_of(cursor: &str, call: HoldCall) -> Call {
    Call::Hold { cursor: cursor.to_owned(), call }
}

fn begin(offset: u64) -> (Call, Outcome) {
    (hold_of("h", HoldCall::Begin { offset, ends: false }), Outcome::Hold(HoldAnswer::Committed))
}

fn begin_short(offset: u64) -> (Call, Outcome) {
    (hold_of("h", HoldCall::Begin { offset, ends: true }), Outcome::Hold(HoldAnswer::Committed))
}

fn moved(offset: u64) -> (Call, Outcome) {
    (hold_of("h", HoldCall::Move { offset }), Outcome::Hold(HoldAnswer::Committed))
}

fn released(number: u64, existed: bool) -> (Call, Outcome) {
    (hold_of("h", HoldCall::Release { number }), Outcome::Hold(HoldAnswer::Released { existed }))
}

fn active(number: u64, offset: u64) -> (Call, Outcome) {
    (hold_of("h", HoldCall::Get), Outcome::Hold(HoldAnswer::Active { number, offset }))
}

fn inactive() -> (Call, Outcome) {
    (hold_of("h", HoldCall::Get), Outcome::Hold(HoldAnswer::Inactive))
}

fn unanswered((call, _): (Call, Outcome)) -> (Call, Outcome) {
    (call, unknown())
}

/// Plays calls one after the other.
fn played(calls: Vec<(Call, Outcome)>) -> Story {
    let mut story = Story::default();
    for (call, outcome) in calls {
        story.does(call, outcome);
    }
    story
}

fn has_an_order(calls: Vec<(Call, Outcome)>) {
    assert_eq!(played(calls).found(), Vec::<String>::new());
}

#[track_caller]
fn has_none(promise: &str, calls: Vec<(Call, Outcome)>) {
    let found = played(calls).found();
    assert!(matches!(&found[..], [one] if one.starts_with(promise)), "{found:#?}");
}

#[track_caller]
fn no_cursor_does(calls: Vec<(Call, Outcome)>) {
    has_none("cursors-linearizable: log a, cursor c: ", calls);
}

#[track_caller]
fn no_hold_does(calls: Vec<(Call, Outcome)>) {
    has_none("holds-linearizable: log a, hold of h: ", calls);
}

#[test]
fn cursor_must_have_its_last_committed_position() {
    has_an_order(vec![(get(), MISSING), (commit(5, 0), COMMITTED), (get(), is(5, 0))]);
    no_cursor_does(vec![(commit(5, 0), COMMITTED), (get(), MISSING)]);
    no_cursor_does(vec![(commit(5, 0), COMMITTED), (commit(6, 0), COMMITTED), (get(), is(5, 0))]);
    no_cursor_does(vec![(get(), is(5, 0)), (commit(5, 0), COMMITTED)]);
    no_cursor_does(vec![(commit(5, 0), failed()), (get(), is(5, 0))]);
}

#[test]
fn concurrent_commits_may_apply_in_any_order_that_all_calls_agree_on() {
    let mut story = Story::default();
    let (first, second) = (story.ask(commit(1, 0)), story.ask(commit(2, 0)));
    story.answer(first, COMMITTED).answer(second, COMMITTED).does(get(), is(1, 0));
    assert_eq!(story.found(), Vec::<String>::new());
    story.does(get(), is(2, 0));
    assert_eq!(story.found().len(), 1, "it has gone from one to the other, and nobody moved it");
}

#[test]
fn commit_of_unknown_outcome_may_apply_at_any_time_but_once() {
    let late = vec![(commit(5, 0), unknown()), (commit(6, 0), COMMITTED), (get(), is(6, 0)), (get(), is(5, 0))];
    has_an_order(late.clone());
    has_an_order(vec![(commit(5, 0), unknown()), (get(), MISSING)]);
    let again = [(commit(7, 0), COMMITTED), (get(), is(5, 0))];
    no_cursor_does(late.into_iter().chain(again).collect());
}

#[test]
fn conditional_commit_applies_at_the_expected_position_only() {
    has_an_order(vec![
        (compare(None, 3), COMMITTED),
        (compare(None, 4), mismatch(Some(3))),
        (compare(Some(3), 5), COMMITTED),
    ]);
    no_cursor_does(vec![(compare(None, 3), COMMITTED), (compare(None, 4), COMMITTED)]);
    no_cursor_does(vec![(compare(None, 3), COMMITTED), (compare(Some(3), 4), mismatch(Some(3)))]);
    no_cursor_does(vec![(compare(None, 3), COMMITTED), (compare(Some(9), 4), mismatch(Some(8)))]);
}

#[test]
fn one_of_two_conditional_commits_is_accepted() {
    let mut story = Story::default();
    let (first, second) = (story.ask(compare(None, 1)), story.ask(compare(None, 2)));
    story.answer(first, COMMITTED).answer(second, COMMITTED);
    assert_eq!(story.found().len(), 1, "both expected the same");
}

#[test]
fn history_in_which_a_claim_does_not_fence_has_no_order() {
    has_an_order(vec![
        (commit(5, 0), COMMITTED),
        (claim(2), is(5, 2)),
        (commit(6, 1), fenced(2)),
        (claim(1), fenced(2)),
        (commit(7, 3), COMMITTED),
        (get(), is(7, 3)),
    ]);
    has_an_order(vec![(claim(1), nowhere(1)), (get(), nowhere(1))]);
    no_cursor_does(vec![(claim(2), nowhere(2)), (commit(6, 1), COMMITTED)]);
    no_cursor_does(vec![(claim(2), nowhere(2)), (commit(6, 1), fenced(3))]);
    no_cursor_does(vec![(commit(5, 0), COMMITTED), (claim(1), nowhere(1))]);
    no_cursor_does(vec![(claim(2), nowhere(2)), (commit(6, 2), fenced(2))]);
    // A claim that was not answered may have fenced it, or not yet.
    has_an_order(vec![(claim(2), unknown()), (commit(6, 1), COMMITTED), (commit(7, 1), fenced(2))]);
}

#[test]
fn deleted_cursor_loses_its_generation() {
    let delete = || cursor(CursorCall::Delete);
    has_an_order(vec![
        (claim(7), nowhere(7)),
        (delete(), deleted(true)),
        (delete(), deleted(false)),
        (commit(1, 0), COMMITTED),
    ]);
    no_cursor_does(vec![(delete(), deleted(true))]);
    no_cursor_does(vec![(commit(1, 0), COMMITTED), (delete(), deleted(false))]);
    no_cursor_does(vec![(commit(1, 0), COMMITTED), (delete(), deleted(true)), (get(), is(1, 0))]);
}

#[test]
fn cursor_may_expire_after_its_expiry_time_only() {
    let expire = || (cursor(CursorCall::Expire), unknown());
    has_an_order(vec![(commit(1, 4), COMMITTED), expire(), (get(), is(1, 4)), (get(), MISSING)]);
    has_an_order(vec![(commit(1, 4), COMMITTED), expire(), (commit(2, 0), COMMITTED), (get(), is(2, 0))]);
    no_cursor_does(vec![(commit(1, 4), COMMITTED), (get(), MISSING), expire()]);
    no_cursor_does(vec![(commit(1, 4), COMMITTED), expire(), (get(), MISSING), (get(), is(1, 4))]);
}

#[test]
fn hold_must_be_active_until_its_release() {
    has_an_order(vec![
        inactive(),
        begin(5),
        active(1, 5),
        moved(7),
        active(1, 7),
        released(1, true),
        released(1, false),
    ]);
    has_an_order(vec![moved(5), inactive()]);
    no_hold_does(vec![begin(5), inactive()]);
    no_hold_does(vec![begin(5), moved(7), active(1, 5)]);
    no_hold_does(vec![begin(5), released(1, true), active(1, 5)]);
    no_hold_does(vec![begin(5), active(1, 5), released(1, false)]);
    no_hold_does(vec![moved(5), active(1, 5)]);
}

#[test]
fn release_of_a_former_hold_must_not_end_the_next_one() {
    let then = |calls: Vec<(Call, Outcome)>| [begin(5), active(2, 5), begin(7)].into_iter().chain(calls).collect();
    has_an_order(then(vec![released(2, false), active(4, 7)]));
    has_an_order(then(vec![unanswered(released(2, true)), active(3, 7)]));
    no_hold_does(then(vec![released(2, true)]));
    no_hold_does(then(vec![unanswered(released(2, true)), inactive()]));
    // No number is given twice, and a move keeps it.
    no_hold_does(then(vec![active(2, 7)]));
    no_hold_does(then(vec![active(3, 7), moved(8), active(4, 8)]));
}

#[test]
fn unanswered_call_to_a_hold_may_apply_at_any_time_or_never() {
    has_an_order(vec![unanswered(begin(5)), inactive(), active(1, 5)]);
    has_an_order(vec![begin(5), unanswered(released(1, true)), active(1, 5), inactive()]);
    has_an_order(vec![unanswered(moved(6)), begin(5), active(1, 5), active(1, 6)]);
    no_hold_does(vec![unanswered(begin(5)), active(1, 5), inactive()]);
}

#[test]
fn short_hold_may_expire_and_stays_expired() {
    has_an_order(vec![begin_short(5), active(1, 5), inactive(), released(1, false)]);
    has_an_order(vec![begin_short(5), moved(6), active(1, 6), released(1, false)]);
    no_hold_does(vec![begin_short(5), inactive(), moved(6), active(1, 6)]);
    no_hold_does(vec![begin_short(5), begin(6), inactive()]);
}

#[test]
fn trim_must_respect_holds_and_a_refused_one_names_them() {
    let trimmed = |start| (Call::Trim { to: start }, Outcome::Trimmed { start });
    let refused = |cursor: &str, offset| (Call::Trim { to: 6 }, Outcome::Held { holds: vec![(cursor.into(), offset)] });
    has_an_order(vec![trimmed(2), begin(5), trimmed(5), refused("h", 5), refused("i", 5), moved(6), trimmed(6)]);
    has_an_order(vec![begin_short(5), trimmed(6), inactive()]);
    no_hold_does(vec![begin(5), trimmed(6)]);
    no_hold_does(vec![inactive(), refused("h", 5)]);
    no_hold_does(vec![begin(5), refused("h", 4)]);
    no_hold_does(vec![begin_short(5), trimmed(6), active(1, 5)]);
}

#[test]
fn each_cursor_and_hold_is_checked_separately() {
    let other = |call| Call::Cursor { cursor: "d".to_owned(), call };
    has_an_order(vec![(commit(5, 0), COMMITTED), (other(CursorCall::Get), MISSING)]);
    has_an_order(vec![begin(5), (hold_of("i", HoldCall::Get), inactive().1)]);
    let mut story = played(vec![(commit(5, 0), COMMITTED), (get(), MISSING), begin(5), inactive()]);
    assert_eq!(story.found().len(), 2);
    // The log's own order says nothing of them.
    story.holds(&[]).breaks(&[]);
}
