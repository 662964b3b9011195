//! Work queues together with the rest of a log: time, trims, snapshots and backups.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quipu_protocol::CursorRefusal;
use quipu_protocol::v1::{self, AcknowledgementOutcome as Outcome, Verdict};
use quipu_raft::types::{HoldState, QueueAnswer, QueueRefusal, Worked};
use stored::OnHolds;
use stored::log_command::Command;
use stored::queue_command::Action;

use super::cursor_tests::of;
use super::hold_tests::{Story, hold};
use super::*;
use crate::log::MAX_QUEUES;

const QUEUE: &str = "queue/default";
const LOCK_MS: i64 = 1_000;
const ANN: u64 = 1;
const BOB: u64 = 2;

fn config() -> v1::QueueConfig {
    let defaults = v1::QueueConfig::defaults_for(&"jobs".parse().unwrap());
    v1::QueueConfig { lock_ms: Some(LOCK_MS.unsigned_abs()), max_attempts: Some(2), ..defaults }
}

fn creation(config: v1::QueueConfig) -> Action {
    Action::Create(stored::CreateQueue { requested: Some(config.clone()), config: Some(config), start: None, id: 77 })
}

fn verdict(offset: u64, verdict: Verdict) -> v1::Acknowledgement {
    v1::Acknowledgement { offset, verdict: verdict.into(), ..Default::default() }
}

impl Story {
    /// A log with ten records, and a queue at its start.
    fn with_queue(config: v1::QueueConfig) -> Self {
        let mut story = Self::new();
        story.ask(QUEUE, creation(config)).unwrap();
        story
    }

    fn ask(&mut self, queue: &str, action: Action) -> Result<QueueAnswer, QueueRefusal> {
        self.command(queue, stored::QueueCommand { action: Some(action), max_hold_ms: None })
    }

    fn command(&mut self, queue: &str, command: stored::QueueCommand) -> Result<QueueAnswer, QueueRefusal> {
        let command = of(queue, stored::cursor_command::Action::Queue(command));
        let entry = stored::AppendBatches { commands: vec![command], ..Default::default() };
        let LogReply::Append(_, mut outcomes) = self.run(Command::Append(entry)) else { panic!("no outcomes") };
        let Ok(CursorAnswer::Queue(outcome)) = outcomes.remove(0) else { panic!("no outcome of a queue") };
        outcome
    }

    fn work(&mut self, queue: &str, work: stored::QueueWork) -> Worked {
        let Ok(QueueAnswer::Worked(worked)) = self.ask(queue, Action::Work(work)) else { panic!("refused") };
        worked
    }

    /// Returns the offsets that `worker` gets, each with its attempt.
    fn take_as(&mut self, worker: u64, lock: u64, max_jobs: u32) -> Vec<(u64, u32)> {
        let worked = self.work(QUEUE, stored::QueueWork { worker, lock, max_jobs, ..Default::default() });
        worked.locked.iter().map(|locked| (locked.offset.get(), locked.attempt)).collect()
    }

    fn take(&mut self, worker: u64, max_jobs: u32) -> Vec<(u64, u32)> {
        self.take_as(worker, 0, max_jobs)
    }

    fn answer(&mut self, worker: u64, answer: v1::Acknowledgement) -> Outcome {
        self.work(QUEUE, stored::QueueWork { worker, acknowledgements: vec![answer], ..Default::default() }).outcomes[0]
    }

    fn tend(&mut self) {
        self.ask(QUEUE, Action::Tend(stored::TendQueue { trims: true })).unwrap();
    }

    fn queue(&self) -> v1::QueueDescription {
        self.log
            .describe_queues(self.log.log_time().standstill())
            .into_iter()
            .find(|queue| queue.name == "default")
            .expect("it exists")
    }

    fn number(&self) -> u64 {
        self.log.cursors().queue(QUEUE).unwrap().number
    }
}

#[test]
fn locked_job_goes_to_another_worker_only_after_its_lock_has_expired() {
    let mut story = Story::with_queue(config());
    assert_eq!(story.take(ANN, 2), [(0, 1), (1, 1)]);
    story.pass(LOCK_MS - 1);
    assert_eq!(story.answer(ANN, verdict(1, Verdict::Renew)), Outcome::Applied);
    assert_eq!(story.take(BOB, 1), [(2, 1)]);
    assert_eq!(story.answer(BOB, verdict(0, Verdict::Accept)), Outcome::NotLocked);
    story.pass(1);
    assert_eq!(story.take(BOB, 2), [(0, 2), (3, 1)]);
    assert_eq!(story.answer(ANN, verdict(0, Verdict::Accept)), Outcome::NotLocked);
    assert_eq!(story.answer(ANN, verdict(1, Verdict::Accept)), Outcome::Applied);
    assert_eq!(story.answer(ANN, verdict(1, Verdict::Accept)), Outcome::Finished);
}

#[test]
fn late_answer_never_passes_for_a_repeated_one() {
    let mut story = Story::with_queue(config());
    story.take(ANN, 2);
    story.pass(LOCK_MS);
    story.take(BOB, 2);
    story.answer(BOB, verdict(0, Verdict::Accept));
    story.pass(LOCK_MS);
    assert_eq!(story.answer(ANN, verdict(0, Verdict::Reject)), Outcome::NotLocked, "another worker has accepted it");
    assert_eq!(story.answer(BOB, verdict(1, Verdict::Accept)), Outcome::NotLocked, "it is a dead letter");
}

#[test]
fn renewal_keeps_the_time_that_the_worker_knows_from_the_delivery() {
    let mut story = Story::with_queue(config());
    story.take(ANN, 1);
    let change = Some(v1::QueueConfig { lock_ms: Some(100), ..Default::default() });
    story.ask(QUEUE, Action::Alter(stored::AlterQueue { change })).unwrap();
    for _ in 0..3 {
        story.pass(LOCK_MS - 1);
        assert_eq!(story.answer(ANN, verdict(0, Verdict::Renew)), Outcome::Applied);
    }
}

#[test]
fn hold_follows_the_present_limit_of_the_log_and_outlives_its_owner() {
    let mut story = Story::new();
    story.command(QUEUE, stored::QueueCommand { action: Some(creation(config())), max_hold_ms: Some(50) }).unwrap();
    story.tend();
    story.pass(100);
    assert!(story.log.cursors().hold_of(QUEUE).is_some_and(|hold| hold.is_shared));
}

#[test]
fn repeated_request_gets_the_same_jobs_and_costs_no_attempt() {
    let mut story = Story::with_queue(config());
    assert_eq!(story.take_as(ANN, 7, 2), [(0, 1), (1, 1)]);
    assert_eq!(story.take_as(ANN, 7, 2), [(0, 1), (1, 1)]);
    assert_eq!(story.take_as(BOB, 7, 1), [(2, 1)]);
}

#[test]
fn late_copy_of_a_release_does_not_end_the_next_lock_of_the_same_worker() {
    let mut story = Story::with_queue(config());
    story.take_as(ANN, 1, 1);
    let release = v1::Acknowledgement { lock: 1, ..verdict(0, Verdict::Release) };
    assert_eq!(story.answer(ANN, release.clone()), Outcome::Applied);
    assert_eq!(story.take_as(ANN, 2, 1), [(0, 2)]);
    assert_eq!(story.answer(ANN, release), Outcome::NotLocked);
}

#[test]
fn released_job_waits_for_its_delay_and_a_returned_one_keeps_its_attempt() {
    let mut story = Story::with_queue(config());
    story.take(ANN, 2);
    story.answer(ANN, v1::Acknowledgement { delay_ms: 500, ..verdict(0, Verdict::Release) });
    story.work(QUEUE, stored::QueueWork { worker: ANN, remaining: Verdict::Return.into(), ..Default::default() });
    story.pass(499);
    assert_eq!(story.take(BOB, 2), [(1, 1), (2, 1)]);
    story.pass(1);
    assert_eq!(story.take(BOB, 1), [(0, 2)]);
}

#[test]
fn job_is_a_dead_letter_after_its_last_attempt_and_is_held_until_that_is_stored() {
    let mut story = Story::with_queue(config());
    story.take(ANN, 3);
    story.answer(ANN, verdict(2, Verdict::Reject));
    story.pass(LOCK_MS);
    assert_eq!(story.take(ANN, 2), [(0, 2), (1, 2)]);
    story.answer(ANN, verdict(1, Verdict::Release));
    story.pass(LOCK_MS);
    assert_eq!(story.take(ANN, 1), [(3, 1)]);
    let letters = story.log.cursors().queue(QUEUE).unwrap().dead_letters();
    assert_eq!(letters.map(|(offset, _)| offset.get()).collect::<Vec<_>>(), [2, 1, 0]);

    let refusal = Err(QueueRefusal::UnstoredDeadLetters { count: 3 });
    assert_eq!(story.ask(QUEUE, Action::Delete(stored::Blank {})), refusal);
    assert_eq!(story.ask(QUEUE, Action::Seek(stored::SeekQueue::default())), refusal);
    let number = story.number();
    for (number, end, position) in [(number + 1, 3, 0), (number, 2, 0), (number, 3, 3)] {
        story.ask(QUEUE, Action::DeadLettersStored(stored::DeadLettersStored { number, end })).unwrap();
        assert_eq!(story.trim(9, OnHolds::Stop, 0), Ok((position, String::new())));
    }
}

#[test]
fn unfinished_job_does_not_stop_the_others_however_far_they_get() {
    let mut story = Story::with_queue(v1::QueueConfig { max_unfinished: Some(2), ..config() });
    story.append(90);
    story.take(ANN, 1);
    for offset in 1..100 {
        assert_eq!(story.take(BOB, 5), [(offset, 1)]);
        assert_eq!(story.queue().is_full, offset < 99);
        story.answer(BOB, verdict(offset, Verdict::Accept));
    }
    assert_eq!((story.queue().position, story.queue().totals.unwrap().accepted), (0, 99));
}

#[test]
fn queue_with_many_unfinished_jobs_leaves_room_for_the_others() {
    let mut story = Story::new();
    story.append(30_000);
    let mut taken = Vec::new();
    for queue in ["queue/a", "queue/b", "queue/c"] {
        story.ask(queue, creation(v1::QueueConfig { max_unfinished: Some(25_000), ..config() })).unwrap();
        taken.push(
            story.work(queue, stored::QueueWork { worker: ANN, max_jobs: 30_000, ..Default::default() }).locked.len(),
        );
    }
    assert_eq!(taken, [25_000, 15_000, 7_500]);
}

#[test]
fn atomic_acknowledgements_are_applied_together_or_not_at_all() {
    let mut story = Story::with_queue(config());
    story.take(ANN, 3);
    let both = |following| stored::QueueWork {
        worker: ANN,
        acknowledgements: vec![
            verdict(0, Verdict::Accept),
            v1::Acknowledgement { following, ..verdict(1, Verdict::Accept) },
        ],
        is_atomic: true,
        ..Default::default()
    };
    assert_eq!(story.work(QUEUE, both(u32::MAX)).outcomes, [Outcome::NotLocked; 2]);
    assert_eq!(story.queue().locked, 3);
    assert_eq!(story.work(QUEUE, both(1)).outcomes, [Outcome::Applied; 2]);
    assert_eq!(story.answer(ANN, verdict(u64::MAX, Verdict::Accept)), Outcome::NotLocked);
}

#[test]
fn skipped_offsets_are_finished_without_a_delivery() {
    let mut story = Story::with_queue(config());
    story.take(ANN, 2);
    let skipped = vec![stored::OffsetSpan { start: 1, end: 6 }, stored::OffsetSpan { start: 8, end: 9 }];
    story.work(QUEUE, stored::QueueWork { worker: ANN, skipped, ..Default::default() });
    assert_eq!(story.take(ANN, 2), [(6, 1), (7, 1)], "a gap further ahead must not skip the records before it");
    assert_eq!(story.queue().locked, 3);
}

#[test]
fn queue_trims_only_what_all_queues_have_finished_and_no_hold_keeps() {
    let mut story = Story::with_queue(v1::QueueConfig { trim: Some(true), ..config() });
    story.ask("queue/other", creation(v1::QueueConfig { hold: Some(false), ..config() })).unwrap();
    story.send(hold("reader", 2, 1_000_000));
    story.take(ANN, 6);
    story.answer(ANN, v1::Acknowledgement { following: 4, ..verdict(0, Verdict::Accept) });
    let start = |story: &mut Story| {
        story.tend();
        assert_eq!(story.log.finished_before(), None, "a leader would try again for ever");
        story.log.range().start().get()
    };
    assert_eq!(start(&mut story), 0);
    story.ask("queue/other", Action::Delete(stored::Blank {})).unwrap();
    assert_eq!(start(&mut story), 2);
    story.send(hold("reader", 9, 0));
    assert_eq!(start(&mut story), 5);
}

#[test]
fn forced_trim_is_counted_and_the_queue_holds_again_unless_it_was_released() {
    let mut story = Story::with_queue(config());
    story.take(ANN, 2);
    story.answer(ANN, verdict(1, Verdict::Accept));
    assert_eq!(story.trim(4, OnHolds::Refuse, 0), Err(QUEUE.into()));
    assert_eq!(story.trim(4, OnHolds::End, 0), Ok((4, QUEUE.into())));
    assert_eq!(story.queue().totals.unwrap().trimmed, 3);
    assert_eq!(story.take(ANN, 1), [(4, 1)]);
    assert!(story.queue().is_holding);

    story.run(Command::ReleaseHold(stored::ReleaseHold { cursor: QUEUE.into(), number: 0 }));
    story.take(ANN, 1);
    assert_eq!(story.log.cursors().get(QUEUE).unwrap().hold.unwrap().state, HoldState::Released);
    let change = Some(v1::QueueConfig { hold: Some(true), ..Default::default() });
    story.ask(QUEUE, Action::Alter(stored::AlterQueue { change })).unwrap();
    assert!(story.queue().is_holding);
}

#[test]
fn cursors_of_a_queue_never_expire_and_only_the_queue_moves_its_position() {
    let mut story = Story::with_queue(v1::QueueConfig { hold: Some(false), ..config() });
    for cursor in ["retried/default", "retried/gone"] {
        story.send(hold(cursor, 1, 0));
    }
    story.pass(1_000_000);
    let names: Vec<&str> = story.log.cursors().named("", "").map(|(name, _)| name).collect();
    assert_eq!(names, [QUEUE, "retried/default"]);
    assert_eq!(story.send(hold(QUEUE, 5, 0)), Some(CursorRefusal::OfQueue));
    let deletion = of(QUEUE, stored::cursor_command::Action::Delete(stored::DeleteCursor {}));
    assert_eq!(story.send(deletion), Some(CursorRefusal::OfQueue));
}

#[test]
fn late_copies_of_a_creation_and_of_a_seek_repeat_no_jobs() {
    let mut story = Story::with_queue(config());
    let seek = || Action::Seek(stored::SeekQueue { start: None, request_id: 9 });
    story.ask(QUEUE, seek()).unwrap();
    story.take(ANN, 1);
    story.answer(ANN, verdict(0, Verdict::Accept));
    for late in [creation(config()), seek()] {
        assert_eq!(story.ask(QUEUE, late), Ok(QueueAnswer::Done { changed: false }));
    }
    assert_eq!(story.take(ANN, 1), [(1, 1)]);
    let other = creation(v1::QueueConfig { max_attempts: Some(3), ..config() });
    assert_eq!(story.ask(QUEUE, other), Err(QueueRefusal::OtherConfig));
}

#[test]
fn log_has_a_limit_of_queues() {
    let mut story = Story::new();
    for number in 0..MAX_QUEUES {
        story.ask(&format!("queue/{number}"), creation(config())).unwrap();
    }
    assert_eq!(story.ask(QUEUE, creation(config())), Err(QueueRefusal::TooMany { limit: MAX_QUEUES as u64 }));
}

#[test]
fn restored_queue_has_no_locks_and_counts_its_dead_letters_under_a_new_number() {
    let mut original = Story::with_queue(config());
    original.append(5);
    original.take(ANN, 12);
    original.answer(ANN, verdict(0, Verdict::Accept));
    original.answer(ANN, verdict(1, Verdict::Reject));
    let state = original.log.export(0, None).state;

    // The restored log has only ten of the records.
    let mut restored = Story::new();
    let import = stored::ImportLog { restored_by: 1, numbered_after: 100, state, ..Default::default() };
    assert_eq!(restored.run(Command::Import(import)), LogReply::Imported(Ok(())));
    assert!(restored.number() > 100);
    assert_eq!(restored.queue().unstored_dead_letters, 1);
    restored.append(1);
    assert_eq!(restored.take(BOB, 20), (2..11).map(|offset| (offset, 1)).collect::<Vec<_>>());
}

#[test]
fn snapshot_with_an_impossible_queue_is_refused() {
    let mut story = Story::with_queue(config());
    story.take(ANN, 3);
    story.answer(ANN, v1::Acknowledgement { following: 1, ..verdict(1, Verdict::Reject) });
    let damages: [fn(&mut stored::Queue); 7] = [
        |queue| queue.next = 11,
        |queue| queue.next = 2,
        |queue| queue.unfinished.swap(1, 2),
        |queue| queue.unfinished[2].stage = queue.unfinished[1].stage.clone(),
        |queue| drop(queue.unfinished.remove(0)),
        |queue| queue.config.as_mut().unwrap().lock_ms = None,
        |queue| queue.config.as_mut().unwrap().dead_letter_log = Some(String::new()),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let mut state = story.log.to_state();
        damage(state.cursors[0].queue.as_mut().unwrap());
        assert!(LogMachine::from_state(state).is_err(), "damage {number}");
    }
}

proptest! {
    /// Each step is a worker, an action, an offset, and a time that passes.
    #[test]
    fn every_job_ends_once_and_none_is_delivered_while_it_is_locked_or_finished(
        steps in prop::collection::vec((1..4_u64, 0..8_i32, 0..10_u64, 0..600_i64), 0..80),
    ) {
        let mut story = Story::with_queue(v1::QueueConfig { max_attempts: Some(3), ..config() });
        let mut now = 0;
        let mut locked_until = BTreeMap::new();
        let mut accepted = BTreeSet::new();
        for (worker, action, offset, passed) in steps {
            story.pass(passed);
            now += passed;
            let Some(answer) = Verdict::try_from(action).ok().filter(|answer| *answer != Verdict::Unspecified) else {
                for (offset, attempt) in story.take(worker, 3) {
                    prop_assert!(attempt <= 3 && !accepted.contains(&offset));
                    let former = locked_until.insert(offset, (worker, now + LOCK_MS));
                    prop_assert!(former.is_none_or(|(_, until)| until <= now));
                }
                continue;
            };
            let has_lock = locked_until.get(&offset).is_some_and(|(holder, until)| *holder == worker && *until > now);
            prop_assert_eq!(story.answer(worker, verdict(offset, answer)) == Outcome::Applied, has_lock);
            if has_lock && answer == Verdict::Renew {
                locked_until.insert(offset, (worker, now + LOCK_MS));
            } else if has_lock {
                locked_until.remove(&offset);
                accepted.extend((answer == Verdict::Accept).then_some(offset));
            }
        }
        story.pass(LOCK_MS);
        let remaining = story.take(ANN, 10).len() as u64;
        prop_assert_eq!(accepted.len() as u64 + remaining + story.queue().unstored_dead_letters, 10);
    }
}
