//! Promises of work queues, each broken once.

use super::*;

/// The value of the only record, which has the offset 0.
const VALUE: u64 = 70;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A delivery that is requested, arrives, and is answered at the time `at_ms`.
fn delivery(attempt: u32, at_ms: u64, verdict: Option<Verdict>) -> Delivery {
    Delivery {
        value: Some(VALUE),
        attempt,
        locked_since: ms(at_ms),
        arrived_at: ms(at_ms),
        answer: verdict.map(|verdict| (verdict, ms(at_ms))),
        ..Delivery::default()
    }
}

fn accepted(attempt: u32, at_ms: u64) -> Delivery {
    delivery(attempt, at_ms, Some(Verdict::Accept))
}

fn letter(attempts: u32, cause: &str) -> Letter {
    Letter { offset: 0, value: Some(VALUE), attempts, cause: cause.to_owned() }
}

/// A queue with locks of 100 ms and two attempts. Its job was accepted unless it has `letters`.
fn story(deliveries: Vec<Delivery>, letters: Vec<Letter>) -> (Queues, FinishedQueue) {
    let queues = Queues { records: [(VALUE, Fate::Stored { offset: 0 })].into(), deliveries, ..Queues::default() };
    let accepted = letters.is_empty().into();
    let end = FinishedQueue { max_attempts: 2, lock: ms(100), position: 9, accepted, letters, ..Default::default() };
    (queues, end)
}

fn broken((queues, end): &(Queues, FinishedQueue)) -> String {
    queues.judge(end).err().map(|violation| violation.promise).unwrap_or_default()
}

#[test]
fn job_may_go_to_another_worker_after_a_release_or_the_end_of_its_lock() {
    let released = delivery(1, 0, Some(Verdict::Release));
    let given_back = delivery(1, 0, Some(Verdict::GiveBack));
    assert_eq!(broken(&story(vec![released, accepted(2, 1)], vec![])), "");
    assert_eq!(broken(&story(vec![given_back, accepted(1, 1)], vec![])), "");
    assert_eq!(broken(&story(vec![delivery(1, 0, None), accepted(2, 100)], vec![])), "");
}

#[test]
fn overlapping_locks_are_found() {
    assert_eq!(broken(&story(vec![delivery(1, 0, None), accepted(2, 99)], vec![])), "jobs-are-locked-once");
    assert_eq!(broken(&story(vec![delivery(1, 0, None), accepted(1, 500)], vec![])), "jobs-are-locked-once");
}

#[test]
fn delivery_after_a_confirmed_acceptance_is_found() {
    let confirmed = |at_ms| Delivery { confirmed_at: Some(ms(at_ms)), ..accepted(1, 0) };
    assert_eq!(broken(&story(vec![confirmed(10), accepted(2, 200)], vec![])), "finished-jobs-stay-finished");
    assert_eq!(broken(&story(vec![confirmed(150), accepted(2, 200)], vec![])), "finished-jobs-stay-finished");
    assert_eq!(broken(&story(vec![confirmed(250), accepted(2, 200)], vec![])), "", "the answer was repeated");
}

#[test]
fn job_that_was_neither_accepted_nor_stored_as_a_dead_letter_is_found() {
    assert_eq!(broken(&story(vec![], vec![])), "no-job-is-lost");
    assert_eq!(broken(&story(vec![delivery(1, 0, Some(Verdict::Reject))], vec![])), "no-job-is-lost");
    let (queues, end) = story(vec![accepted(1, 0)], vec![]);
    assert_eq!(broken(&(queues, FinishedQueue { trimmed: 1, ..end })), "no-job-is-lost");
}

#[test]
fn second_dead_letter_of_a_job_is_found() {
    let timed_out = letter(2, "timed-out");
    assert_eq!(broken(&story(vec![], vec![timed_out.clone()])), "");
    assert_eq!(broken(&story(vec![], vec![timed_out; 2])), "dead-letters-are-stored-once");
}

#[test]
fn dead_letter_without_a_cause_is_found() {
    let released = || vec![delivery(1, 0, Some(Verdict::Release))];
    for early in [letter(1, "released"), letter(1, "timed-out"), letter(1, "rejected")] {
        assert_eq!(broken(&story(released(), vec![early])), "dead-letters-have-a-cause");
    }
}

#[test]
fn dead_letter_that_returns_twice_or_never_is_found() {
    let returned = |offset| Delivery { offset, ..accepted(1, 0) };
    let (queues, end) = story(vec![returned(1), returned(2)], vec![letter(2, "timed-out")]);
    assert_eq!(broken(&(queues, FinishedQueue { accepted: 2, ..end })), "dead-letters-return-once");
    let (queues, end) = story(vec![], vec![letter(2, "timed-out")]);
    assert_eq!(broken(&(Queues { sent_back: [(0, 1)].into(), ..queues }, end)), "dead-letters-return-once");
}

#[test]
fn job_with_other_bytes_is_found() {
    for value in [None, Some(VALUE + 1)] {
        assert_eq!(broken(&story(vec![Delivery { value, ..accepted(1, 0) }], vec![])), "jobs-are-their-records");
    }
}

#[test]
fn job_of_an_aborted_transaction_is_found() {
    let (queues, end) = story(vec![accepted(1, 0)], vec![]);
    let queues = Queues { records: [(VALUE, Fate::Uncommitted)].into(), ..queues };
    assert_eq!(broken(&(queues, end)), "aborted-records-are-no-jobs");
}

#[test]
fn queue_before_a_finalization_is_found() {
    assert_eq!(check_level(true, false).unwrap_err().promise, "queues-wait-for-their-level");
    assert_eq!(check_level(true, true), Ok(()));
    assert_eq!(check_level(false, false), Ok(()));
}
