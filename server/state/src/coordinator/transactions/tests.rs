//! The steps of a transactional id.

use quipu_formats::stored;
use quipu_formats::stored::transaction_command::{Add, End, Init};
use quipu_protocol::v1::{TransactionState, TransactionalProducer as Producer};

use super::*;

/// Commands to one id at a time, whose user may have two.
#[derive(Default)]
struct Story {
    ids: TransactionalIds,
    id: &'static str,
    connection: u64,
    now: i64,
}

impl Story {
    /// Also checks that a refusal changes nothing, and that a snapshot restores the state.
    fn run(&mut self, producer: Option<Producer>, action: Action) -> Result<TransactionAnswer, Refused> {
        self.now += 1;
        let command = TransactionCommand {
            transactional_id: self.id.into(),
            producer,
            spare_producer: self.now,
            proposed_at: self.now,
            connection: self.connection,
            action: Some(action),
        };
        let before = self.ids.clone();
        let answer = self.ids.apply(command, Term::new(1), Timestamp::new(self.now));
        assert!(answer.is_ok() || self.ids == before);
        let rows = self.ids.rows.values().cloned().collect();
        let restored = TransactionalIds::from_stored(rows, self.ids.last_number, self.ids.commits);
        assert_eq!(restored, self.ids);
        answer
    }

    fn init(&mut self, producer: Option<Producer>) -> Result<Producer, Refused> {
        let owner = Some(stored::Owner { user: "ann".into(), transactional_ids: 2, ..Default::default() });
        Ok(self.run(producer, Action::Init(Init { timeout_ms: 1, owner, request_id: 0 }))?.next.unwrap())
    }

    fn add(&mut self, producer: Producer) -> Result<u64, Refused> {
        Ok(self.run(Some(producer), Action::Add(Add { participants: vec![7] }))?.number)
    }

    fn commit(&mut self, producer: Producer, raises_epoch: bool) -> Result<(bool, Option<Producer>), Refused> {
        let end = End { commit: true, raises_epoch, refuses_empty_commit: false };
        let answer = self.run(Some(producer), Action::End(end))?;
        Ok((answer.is_committed, answer.next))
    }

    fn complete(&mut self) {
        self.run(None, Action::Complete(self.ids.last_number)).unwrap();
    }

    fn open() -> (Self, Producer) {
        let mut story = Self::default();
        let producer = story.init(None).unwrap();
        assert_eq!((producer.epoch, story.add(producer)), (0, Ok(1)));
        (story, producer)
    }
}

#[test]
fn refused_commit_without_a_transaction_leaves_the_producer_its_epoch() {
    let mut story = Story::default();
    let producer = story.init(None).unwrap();
    let end = End { commit: true, raises_epoch: true, refuses_empty_commit: true };
    assert_eq!(story.run(Some(producer), Action::End(end)), Err(Reason::NotOpen.into()));
    assert_eq!(story.add(producer), Ok(1));
}

#[test]
fn a_new_producer_aborts_and_the_old_one_never_gets_an_epoch() {
    let (mut story, old) = Story::open();
    let new = story.init(None).unwrap();
    assert_eq!(story.commit(old, true), Ok((false, None)));
    assert_eq!((story.init(Some(old)), story.add(old)), (Err(Reason::Fenced.into()), Err(Reason::Fenced.into())));
    assert_eq!(story.add(new), Err(Refused::TransactionEnding));
    story.complete();
    assert_eq!(story.add(new), Ok(2));
}

#[test]
fn after_a_timeout_the_producer_continues_only_under_a_new_epoch() {
    let (mut story, producer) = Story::open();
    story.run(None, Action::Abort(1)).unwrap();
    story.complete();
    assert_eq!(story.add(producer), Err(Reason::Fenced.into()));
    let next = story.init(Some(producer)).unwrap();
    assert_eq!((story.init(Some(producer)), story.add(next)), (Ok(next), Ok(2)));
    story.run(None, Action::Abort(1)).unwrap();
    assert!(story.commit(next, true).unwrap().0);
}

/// Jepsen, Bufstream 0.1.0.
#[test]
fn a_delayed_end_does_not_end_the_next_transaction() {
    for (raises_epoch, refusal) in [(true, Reason::Fenced), (false, Reason::Delayed)] {
        let (mut story, producer) = Story::open();
        story.connection = if raises_epoch { 0 } else { 2 };
        let next = story.commit(producer, raises_epoch).unwrap().1.unwrap();
        story.complete();
        story.add(next).unwrap();
        story.connection /= 2;
        assert_eq!(story.commit(producer, raises_epoch), Err(refusal.into()));
    }
}

/// flink-connector-kafka#321.
#[test]
fn a_commit_can_be_repeated_after_the_epochs_are_used_up() {
    let mut story = Story::default();
    let last = (0..i16::MAX).fold(Producer::default(), |_, _| story.init(None).unwrap());
    story.add(last).unwrap();
    let (_, next) = story.commit(last, true).unwrap();
    assert!(next.is_some_and(|next| next.id != last.id && next.epoch == 0));
    story.complete();
    assert_eq!(story.commit(last, true), Ok((true, next)));
    story.init(None).unwrap();
    assert_eq!(story.commit(last, true), Ok((true, None)));
}

#[test]
fn at_its_quota_a_user_loses_only_an_idle_id() {
    let (mut story, _) = Story::open();
    story.id = "idle";
    story.init(None).unwrap();
    story.id = "new";
    assert_eq!(story.init(None), Err(Refused::QuotaExceeded { quota: Quota::TransactionalIds, limit: 2 }));
    story.now += IDLE_MS;
    story.init(None).unwrap();
    assert!(story.ids.rows.keys().eq(["", "new"]));
}

#[test]
fn a_recovery_keeps_a_decision_and_aborts_an_open_transaction() {
    for expected in [TransactionState::Committing, TransactionState::Aborting] {
        let (mut story, producer) = Story::open();
        if expected.commits() {
            story.commit(producer, false).unwrap();
        }
        let former = std::mem::take(&mut story.ids);
        story.ids.inherit(former);
        assert!(story.ids.unfinished().map(TransactionRow::state).eq([expected]));
        assert_eq!(story.commit(producer, true), Ok((expected.commits(), None)));
        assert_ne!(story.init(None).unwrap().id, producer.id);
    }
}

#[test]
fn decided_transaction_is_listed_until_its_completion_unless_it_is_skipped() {
    let (mut story, producer) = Story::open();
    let number = story.ids.last_number;
    assert_eq!(story.ids.decided_except(&BTreeSet::new()), []);
    story.commit(producer, false).unwrap();
    assert_eq!(story.ids.decided_except(&BTreeSet::from([number + 1])), [(story.id.to_owned(), number)]);
    assert_eq!(story.ids.decided_except(&BTreeSet::from([number])), []);
    story.complete();
    assert_eq!(story.ids.decided_except(&BTreeSet::new()), []);
}
