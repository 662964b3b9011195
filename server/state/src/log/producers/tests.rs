use prost::Message;
use quipu_formats::stored;
use quipu_raft::machine::MachineError;

use super::Newcomers::{Resuming, Strict};
use super::forgetting::{CROWDED_PRODUCERS, CROWDED_SLOTS};
use super::*;
use crate::log::offsets::MAX_OFFSET;

const NOW: Timestamp = Timestamp::new(1_700_000_000_000);

fn id(counter: i64) -> ProducerId {
    ProducerId::new((NOW.get() << COUNTER_BITS) + counter)
}

fn at(producer: ProducerId, epoch: i16, sequence: i32) -> Producer {
    Producer { id: producer, epoch: ProducerEpoch::new(epoch), sequence: Sequence::new(sequence) }
}

fn appended(base: u64, count: u64) -> BatchOutcome {
    BatchOutcome::Appended(types::range(Offset::new(base), count))
}

fn duplicate(base: u64, count: u64) -> BatchOutcome {
    BatchOutcome::Duplicate(types::range(Offset::new(base), count))
}

/// Appends and asserts that it is accepted.
fn accept(producers: &mut Producers, producer: Producer, count: u32, base: u64, now: Timestamp) {
    assert_eq!(producers.append(producer, count, Offset::new(base), now, Strict, ""), appended(base, count.into()));
}

#[test]
fn exact_repeat_gets_its_first_answer() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), 3, 10, NOW);
    accept(&mut producers, at(id(1), 0, 3), 2, 20, NOW);
    assert_eq!(producers.append(at(id(1), 0, 0), 3, Offset::new(30), NOW, Strict, ""), duplicate(10, 3));
    assert_eq!(producers.append(at(id(1), 0, 3), 2, Offset::new(30), NOW, Strict, ""), duplicate(20, 2));
}

#[test]
fn repeated_sequence_with_another_record_count_is_out_of_sequence() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), 3, 10, NOW);
    let outcome = producers.append(at(id(1), 0, 0), 2, Offset::new(30), NOW, Strict, "");
    assert_eq!(outcome, BatchOutcome::OutOfSequence { expected: Sequence::new(3) });
}

#[test]
fn gap_is_out_of_sequence_and_changes_nothing() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), 1, 0, NOW);
    let outcome = producers.append(at(id(1), 0, 2), 1, Offset::new(1), NOW, Strict, "");
    assert_eq!(outcome, BatchOutcome::OutOfSequence { expected: Sequence::new(1) });
    accept(&mut producers, at(id(1), 0, 1), 1, 1, NOW);
}

#[test]
fn lower_producer_epoch_is_fenced_even_for_a_repeated_batch() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), 1, 0, NOW);
    accept(&mut producers, at(id(1), 4, 0), 1, 1, NOW);
    let fenced = BatchOutcome::ProducerFenced { current: ProducerEpoch::new(4) };
    assert_eq!(producers.append(at(id(1), 0, 1), 1, Offset::new(2), NOW, Strict, ""), fenced);
    assert_eq!(producers.append(at(id(1), 0, 0), 1, Offset::new(2), NOW, Strict, ""), fenced);
}

#[test]
fn higher_producer_epoch_starts_at_sequence_0() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), 1, 0, NOW);
    let outcome = producers.append(at(id(1), 1, 1), 1, Offset::new(1), NOW, Strict, "");
    assert_eq!(outcome, BatchOutcome::OutOfSequence { expected: Sequence::new(0) });
    accept(&mut producers, at(id(1), 1, 0), 1, 1, NOW);
}

#[test]
fn unknown_producer_starts_at_sequence_0() {
    let mut producers = Producers::default();
    assert_eq!(producers.append(at(id(1), 0, 5), 1, Offset::ZERO, NOW, Strict, ""), BatchOutcome::UnknownProducer);
    accept(&mut producers, at(id(1), 0, 0), 1, 0, NOW);
}

#[test]
fn strict_producer_is_unknown_after_its_expiry() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), 1, 0, NOW);
    let late = Timestamp::new(NOW.get() + PRODUCER_EXPIRY_MS + 1);
    producers.expire(late, |_| false);
    assert!(producers.known.is_empty());
    assert_eq!(producers.append(at(id(1), 0, 0), 1, Offset::new(1), late, Strict, ""), BatchOutcome::UnknownProducer);
}

#[test]
fn producer_expires_after_its_last_append() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), 1, 0, NOW);
    let later = Timestamp::new(NOW.get() + 1000);
    accept(&mut producers, at(id(1), 0, 1), 1, 1, later);
    producers.expire(Timestamp::new(NOW.get() + PRODUCER_EXPIRY_MS + 1), |_| false);
    assert_eq!(producers.append(at(id(1), 0, 1), 1, Offset::new(2), later, Strict, ""), duplicate(1, 1));
    producers.expire(Timestamp::new(later.get() + PRODUCER_EXPIRY_MS + 1), |_| false);
    assert!(producers.known.is_empty() && producers.by_time.is_empty());
}

#[test]
fn sequence_wraps_to_zero() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), i32::MAX as u32, 0, NOW);
    // 2³¹−1 is the last sequence; this batch takes it and 0.
    accept(&mut producers, at(id(1), 0, i32::MAX), 2, i32::MAX as u64, NOW);
    assert_eq!(
        producers.append(at(id(1), 0, i32::MAX), 2, Offset::ZERO, NOW, Strict, ""),
        duplicate(i32::MAX as u64, 2)
    );
    accept(&mut producers, at(id(1), 0, 1), 1, i32::MAX as u64 + 2, NOW);
}

#[test]
fn log_remembers_as_many_appends_as_a_producer_has_in_flight() {
    let mut producers = Producers::default();
    let remembered = i32::try_from(REMEMBERED_APPENDS).unwrap();
    for (sequence, offset) in (0..=remembered).zip(0..) {
        accept(&mut producers, at(id(1), 0, sequence), 1, offset, NOW);
    }
    assert_eq!(producers.append(at(id(1), 0, 1), 1, Offset::ZERO, NOW, Strict, ""), duplicate(1, 1));
    let forgotten = producers.append(at(id(1), 0, 0), 1, Offset::ZERO, NOW, Strict, "");
    assert_eq!(forgotten, BatchOutcome::OutOfSequence { expected: Sequence::new(remembered + 1) });
}

/// Adds producers of `user` with one append each, from the id `first` on, until one is refused. Returns their number.
fn fill(producers: &mut Producers, user: &str, first: i64) -> i64 {
    let mut count = 0;
    while producers.append(at(id(first + count), 0, 0), 1, Offset::ZERO, NOW, Strict, user) != NO_ROOM {
        count += 1;
    }
    count
}

fn after(ms: i64) -> Timestamp {
    Timestamp::new(NOW.get() + ms)
}

#[test]
fn user_with_a_thousand_new_producers_a_second_continues_and_locks_out_nobody() {
    let mut producers = Producers::default();
    let of_ann = fill(&mut producers, "ann", 0);
    assert!(of_ann > 1_000 * PRODUCER_ACTIVE_MS / 1_000, "{of_ann}");

    let busy = after(PRODUCER_ACTIVE_MS);
    producers.expire(busy, |_| false);
    let mut append =
        |number, sequence, user| producers.append(at(id(number), 0, sequence), 1, Offset::new(9), busy, Strict, user);
    assert_eq!(append(0, 0, "ann"), duplicate(0, 1));
    assert_eq!(append(0, 1, "ann"), appended(9, 1));
    assert_eq!(append(of_ann, 0, "ann"), NO_ROOM);
    assert_eq!(append(of_ann + 1, 0, "bob"), appended(9, 1));

    let idle = after(PRODUCER_ACTIVE_MS + 1);
    producers.expire(idle, |_| false);
    assert_eq!(producers.known.len(), CROWDED_PRODUCERS);
    let mut append = |number| producers.append(at(id(number), 0, 0), 1, Offset::new(9), idle, Strict, "ann");
    assert_eq!([append(1), append(of_ann)], [BatchOutcome::UnknownProducer, appended(9, 1)]);
}

/// Appends the first batch of each of these producers for `user`.
fn add_crowd(producers: &mut Producers, numbers: std::ops::Range<i64>, user: &str) {
    for number in numbers {
        assert_eq!(producers.append(at(id(number), 0, 0), 1, Offset::ZERO, NOW, Strict, user), appended(0, 1));
    }
}

#[test]
fn crowd_of_one_user_makes_the_log_forget_no_producer_of_another() {
    let mut producers = Producers::default();
    add_crowd(&mut producers, 1..2, "mirror");
    add_crowd(&mut producers, 3..17_000, "function");
    let later = Timestamp::new(NOW.get() + PRODUCER_ACTIVE_MS + 1);
    producers.expire(later, |_| false);
    assert_eq!(producers.crowded_out_at(id(3), later), Some(NOW));
    assert!(!producers.is_unlike_forgotten("function", NOW, later));
    assert!(producers.find_repeated(at(id(1), 0, 0), 1).is_some());
    assert!(producers.is_unlike_forgotten("mirror", NOW, later), "its old records are never refused");
}

#[test]
fn timestamps_in_the_future_keep_only_a_part_of_the_slots_and_never_make_a_retry_look_new() {
    let tomorrow = Timestamp::new(NOW.get() + PRODUCER_EXPIRY_MS);
    let mut producers = Producers::default();
    for number in 1..300_000 {
        add_crowd(&mut producers, number..number + 1, "");
        producers.on_batch_ahead(id(number), NOW, tomorrow);
    }
    let later = Timestamp::new(NOW.get() + PRODUCER_ACTIVE_MS + 1);
    producers.expire(later, |_| false);
    assert!(producers.slots() <= CROWDED_SLOTS);
    assert!(producers.find_repeated(at(id(1), 0, 0), 1).is_some());
    assert!(producers.is_unlike_forgotten("", later, later), "a batch of the present");
    for time in [tomorrow, Timestamp::new(i64::MAX)] {
        assert!(!producers.is_unlike_forgotten("", time, later), "{time:?}");
    }
}

#[test]
fn further_batch_from_the_future_ends_the_keeping_of_its_producer_if_slots_are_short() {
    let tomorrow = after(PRODUCER_EXPIRY_MS);
    let mut producers = Producers::default();
    add_crowd(&mut producers, 1..2, "");
    let in_an_hour = after(3_600_000);
    producers.on_batch_ahead(id(1), NOW, in_an_hour);
    producers.on_batch_ahead(id(1), NOW, tomorrow);
    producers.accounts.resize(Account::ANONYMOUS, 0, CROWDED_SLOTS);
    producers.on_batch_ahead(id(1), NOW, tomorrow);

    let later = after(PRODUCER_ACTIVE_MS + 1);
    producers.expire(later, |_| false);
    assert!(producers.known.is_empty());
    assert!(!producers.is_unlike_forgotten("", in_an_hour, later));
    assert!(!producers.is_unlike_forgotten("", tomorrow, later));
    assert!(producers.is_unlike_forgotten("", later, later), "a batch of the present");
}

#[test]
fn crowded_log_keeps_a_producer_with_an_open_transaction() {
    let mut producers = Producers::default();
    for number in 0..CROWDED_PRODUCERS as i64 + 2 {
        accept(&mut producers, at(id(number), 0, 0), 1, 0, NOW);
    }
    producers.expire(after(PRODUCER_ACTIVE_MS + 1), |kept| kept == id(1));
    assert_eq!([0, 1, 2, 3].map(|number| producers.known.contains_key(&id(number))), [false, true, false, true]);
}

#[test]
fn resolved_append_is_never_stored_even_if_no_producer_can_be_added() {
    let mut producers = Producers::default();
    producers.accounts.resize(Account::ANONYMOUS, 0, MAX_PRODUCER_SLOTS);
    assert_eq!(producers.resolve(at(id(1), 0, 0), NOW, ""), Resolution::NotAppended);
    assert!(producers.known.is_empty());
    assert_eq!(producers.append(at(id(1), 0, 0), 1, Offset::ZERO, NOW, Strict, ""), BatchOutcome::UnknownProducer);
}

#[test]
fn user_without_slots_resolves_only_the_appends_of_known_producers() {
    let mut producers = Producers::default();
    producers.resolve(at(id(1), 0, 0), NOW, "ann");
    producers.accounts.resize(Account::of("ann"), 0, MAX_PRODUCER_SLOTS / 2);
    assert!(producers.has_room_to_resolve(id(1), "ann"));
    assert!(!producers.has_room_to_resolve(id(2), "ann"));
    assert!(producers.has_room_to_resolve(id(2), "bob"));
}

#[test]
fn known_producer_continues_while_new_ones_are_refused_also_without_access_control() {
    let mut producers = Producers::default();
    producers.accounts.resize(Account::ANONYMOUS, 0, MAX_PRODUCER_SLOTS * 4 / 5 - 100);
    fill(&mut producers, "", 0);
    for sequence in 1..10 {
        accept(&mut producers, at(id(0), 0, sequence), 1, 5, NOW);
    }
}

#[test]
fn all_producers_fit_into_a_snapshot() {
    let append = stored::Remembered { first_sequence: i32::MAX, last_sequence: i32::MAX, base_offset: MAX_OFFSET };
    let epoch = i16::MAX.into();
    for count in [0, 1, REMEMBERED_APPENDS] {
        let appends = vec![append; count];
        let ended = Some(stored::EndedEpoch { epoch, next_sequence: i32::MAX, appends: appends.clone() });
        let largest = stored::Producer {
            id: i64::MAX,
            epoch,
            last_append: i64::MAX,
            appends,
            ended,
            account: u32::MAX,
            ahead_span_ms: u32::MAX,
        };
        let state = stored::LogState { producers: vec![largest], ..stored::LogState::default() };
        let bytes = state.encoded_len() * MAX_PRODUCER_SLOTS / (PRODUCER_SLOTS + 2 * count);
        // Cursors and the index of times are part of it as well.
        let bound = quipu_raft::peers::bounds::MAX_MESSAGE_BYTES * 3 / 4;
        assert!(bytes < bound, "{bytes} bytes with {count} appends each, and a message has room for {bound}");
    }
}

fn restore(producers: Vec<stored::Producer>) -> Result<Producers, MachineError> {
    Producers::from_snapshot(&stored::LogState { producers, ..stored::LogState::default() })
}

#[test]
fn snapshot_restores_the_same_producers() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 3, 0), 5, 0, NOW);
    accept(&mut producers, at(id(1), 3, 5), 5, 5, NOW);
    accept(&mut producers, at(id(2), 0, 0), 1, 10, Timestamp::new(NOW.get() + 7));
    assert_eq!(restore(producers.snapshot()).unwrap(), producers);
}

#[test]
fn damaged_snapshot_of_producers_is_refused() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 3, 0), 5, 0, NOW);
    let snapshot = producers.snapshot();
    let damage: [fn(&mut stored::Producer); 3] = [
        |producer| producer.epoch = 70_000,
        |producer| producer.appends.clear(),
        |producer| {
            producer.appends[0].first_sequence = -1;
        },
    ];
    for damage in damage {
        let mut snapshot = snapshot.clone();
        damage(&mut snapshot[0]);
        restore(snapshot).unwrap_err();
    }
    restore(vec![snapshot[0].clone(); 2]).unwrap_err();
}

#[test]
fn producer_ids_increase_and_contain_their_time_whatever_the_clock_does() {
    let first = next_producer_id(ProducerId::new(0), NOW);
    assert_eq!(allocated_at(first), NOW);
    let clock_went_back = next_producer_id(ProducerId::new(first.get() + 1), Timestamp::new(NOW.get() - 5000));
    assert_eq!(clock_went_back.get(), first.get() + 1);
    let later = next_producer_id(clock_went_back, Timestamp::new(NOW.get() + 1));
    assert_eq!(allocated_at(later).get(), NOW.get() + 1);
    assert!(next_producer_id(ProducerId::new(0), Timestamp::new(-1)).get() > 0);
    assert!(next_producer_id(ProducerId::new(0), Timestamp::new(i64::MAX)).get() > 0);
}

fn resolved(base: u64, count: u64) -> Resolution {
    Resolution::Appended(types::range(Offset::new(base), count))
}

#[test]
fn first_append_of_a_producer_can_be_resolved_before_it_arrives() {
    let mut producers = Producers::default();
    assert_eq!(producers.resolve(at(id(1), 0, 0), NOW, ""), Resolution::NotAppended);
    let fenced = BatchOutcome::ProducerFenced { current: ProducerEpoch::new(1) };
    assert_eq!(producers.append(at(id(1), 0, 0), 1, Offset::new(0), NOW, Strict, ""), fenced);
    accept(&mut producers, at(id(1), 1, 0), 1, 0, NOW);
}

#[test]
fn append_of_a_future_producer_epoch_can_be_resolved() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), 1, 0, NOW);
    assert_eq!(producers.resolve(at(id(1), 3, 0), NOW, ""), Resolution::NotAppended);
    let fenced = BatchOutcome::ProducerFenced { current: ProducerEpoch::new(4) };
    assert_eq!(producers.append(at(id(1), 3, 0), 1, Offset::new(1), NOW, Strict, ""), fenced);
}

#[test]
fn resolve_forgets_appends_by_count_by_epoch_and_by_expiry() {
    let mut producers = Producers::default();
    for n in 0..=REMEMBERED_APPENDS {
        let sequence = i32::try_from(n).unwrap();
        accept(&mut producers, at(id(1), 0, sequence), 1, n as u64, NOW);
    }
    assert_eq!(producers.resolve(at(id(1), 0, 0), NOW, ""), Resolution::Forgotten);
    assert_eq!(producers.resolve(at(id(1), 0, 1), NOW, ""), resolved(1, 1));
    accept(&mut producers, at(id(1), 1, 0), 1, 100, NOW);
    accept(&mut producers, at(id(1), 2, 0), 1, 101, NOW);
    assert_eq!(producers.resolve(at(id(1), 0, 1), NOW, ""), Resolution::Forgotten);
    let late = Timestamp::new(NOW.get() + PRODUCER_EXPIRY_MS + 1);
    producers.expire(late, |_| false);
    assert_eq!(producers.resolve(at(id(1), 2, 0), late, ""), Resolution::Forgotten);
    assert_eq!(producers.resolve(at(id(2), 0, 0), late, ""), Resolution::NotAppended, "no such id was forgotten");
}

#[test]
fn last_producer_epoch_ends_without_another_one() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), i16::MAX, 0), 1, 0, NOW);
    assert_eq!(producers.resolve(at(id(1), i16::MAX, 1), NOW, ""), Resolution::NotAppended);
    let fenced = BatchOutcome::ProducerFenced { current: ProducerEpoch::new(i16::MAX) };
    assert_eq!(producers.append(at(id(1), i16::MAX, 1), 1, Offset::new(1), NOW, Strict, ""), fenced);
    assert_eq!(producers.find_repeated(at(id(1), i16::MAX, 0), 1), None);
    assert_eq!(producers.resolve(at(id(1), i16::MAX, 0), NOW, ""), resolved(0, 1));
}

#[test]
fn appends_around_a_sequence_wrap_are_resolved() {
    let mut producers = Producers::default();
    let known = Known {
        account: Account::ANONYMOUS,
        epoch: ProducerEpoch::new(0),
        ahead_span_ms: 0,
        last_append: NOW,
        appends: VecDeque::from([Remembered {
            first: Sequence::new(i32::MAX),
            last: Sequence::new(1),
            base: Offset::new(7),
        }]),
        ended: None,
    };
    producers.insert(id(1), known);
    assert_eq!(producers.resolve(at(id(1), 0, i32::MAX), NOW, ""), resolved(7, 3));
    assert_eq!(producers.resolve(at(id(1), 0, i32::MAX - 1), NOW, ""), Resolution::Forgotten);
    assert_eq!(producers.resolve(at(id(1), 0, 2), NOW, ""), Resolution::NotAppended);
}

#[test]
fn snapshot_restores_ended_producer_epochs() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 0, 0), 3, 10, NOW);
    accept(&mut producers, at(id(2), 0, 0), 1, 13, NOW);
    producers.resolve(at(id(1), 0, 3), NOW, "");
    producers.resolve(at(id(3), 0, 0), NOW, "");
    let snapshot = producers.snapshot();
    assert_eq!(restore(snapshot.clone()).unwrap(), producers);
    let mut without = snapshot.clone();
    without.iter_mut().for_each(|producer| producer.ended = None);
    restore(without).unwrap_err();
    let mut later = snapshot;
    later.iter_mut().filter_map(|producer| producer.ended.as_mut()).for_each(|ended| ended.epoch = 9);
    restore(later).unwrap_err();
}

#[test]
fn producer_epoch_without_appends_is_resolved_and_keeps_earlier_ones() {
    let mut producers = Producers::default();
    accept(&mut producers, at(id(1), 1, 0), 1, 7, NOW);
    assert_eq!(producers.resolve(at(id(1), 0, 0), NOW, ""), Resolution::NotAppended, "its first append never came");
    accept(&mut producers, at(id(2), 0, 0), 2, 8, NOW);
    assert_eq!(producers.resolve(at(id(2), 1, 0), NOW, ""), Resolution::NotAppended);
    assert_eq!(producers.resolve(at(id(2), 0, 0), NOW, ""), resolved(8, 2), "whatever was resolved before");
    accept(&mut producers, at(id(2), 4, 0), 1, 10, NOW);
    assert_eq!(producers.resolve(at(id(2), 3, 5), NOW, ""), Resolution::NotAppended);
    assert_eq!(producers.resolve(at(id(2), 0, 0), NOW, ""), resolved(8, 2));
}

/// Ids from here on were not issued at [`NOW`].
fn unissued() -> ProducerId {
    ProducerId::new((NOW.get() + 20_000) << COUNTER_BITS)
}

#[test]
fn ids_from_the_first_unissued_one_on_leave_no_producer_behind() {
    let mut producers = Producers::default();
    producers.begin_entry(ProducerId::default(), Some(unissued()));
    for made_up in [unissued(), ProducerId::new(i64::MAX)] {
        assert_eq!(
            producers.append(at(made_up, 0, 0), 1, Offset::ZERO, NOW, Strict, ""),
            BatchOutcome::UnknownProducer
        );
        assert_eq!(producers.unknown_outcome(at(made_up, 0, 0), Strict), Some(BatchOutcome::UnknownProducer));
        assert_eq!(producers.resolve(at(made_up, 0, 0), NOW, ""), Resolution::Forgotten);
    }
    assert_eq!(producers.known.len(), 0);
    accept(&mut producers, at(ProducerId::new(unissued().get() - 1), 0, 0), 1, 0, NOW);
}

#[test]
fn forgotten_made_up_producer_id_does_not_block_new_producers() {
    let mut producers = Producers::default();
    // Entries without a bound accepted any id.
    accept(&mut producers, at(ProducerId::new(i64::MAX), 0, 0), 1, 0, NOW);
    accept(&mut producers, at(id(1), 0, 0), 1, 1, NOW);
    let late = Timestamp::new(NOW.get() + PRODUCER_EXPIRY_MS + 1);
    producers.expire(late, |_| false);
    let new = |after: i64| at(ProducerId::new((late.get() + after) << COUNTER_BITS), 0, 0);
    assert_eq!(producers.append(new(0), 1, Offset::new(2), late, Strict, ""), BatchOutcome::UnknownProducer);

    let bound = |after: i64| Some(ProducerId::new((late.get() + after) << COUNTER_BITS));
    producers.begin_entry(ProducerId::default(), bound(20_000));
    // It may have been forgotten before the bound was known.
    assert_eq!(producers.append(new(0), 1, Offset::new(2), late, Strict, ""), BatchOutcome::UnknownProducer);
    producers.begin_entry(ProducerId::default(), bound(40_000));
    accept(&mut producers, new(20_001), 1, 2, Timestamp::new(late.get() + 20_001));
}

#[test]
fn made_up_producer_id_from_an_entry_without_a_bound_does_not_block_new_producers() {
    let mut producers = Producers::default();
    accept(&mut producers, at(ProducerId::new(i64::MAX), 0, 0), 1, 0, NOW);
    let late = Timestamp::new(NOW.get() + PRODUCER_EXPIRY_MS + 1);
    producers.begin_entry(ProducerId::default(), Some(ProducerId::new((late.get() + 20_000) << COUNTER_BITS)));
    producers.expire(late, |_| false);
    assert_eq!(producers.known.len(), 0);
    accept(&mut producers, at(ProducerId::new(late.get() << COUNTER_BITS), 0, 0), 1, 1, late);
}

#[test]
fn log_with_a_time_ahead_of_the_catalog_accepts_new_producers() {
    let mut producers = Producers::default();
    let ahead = Timestamp::new(NOW.get() + 365 * PRODUCER_EXPIRY_MS);
    accept(&mut producers, at(id(1), 0, 0), 1, 0, NOW);
    producers.expire(ahead, |_| false);
    assert_eq!(
        producers.append(at(id(1), 0, 0), 1, Offset::new(1), ahead, Strict, ""),
        BatchOutcome::UnknownProducer,
        "forgotten"
    );
    accept(&mut producers, at(id(2), 0, 0), 1, 1, ahead);
}

#[test]
fn kafka_producer_resumes_only_where_the_log_may_have_lost_its_sequence() {
    let mut producers = Producers { forgotten: id(1), ..Producers::default() };
    let mut first =
        |n, below| producers.append(at(id(n), 0, 5), 1, Offset::ZERO, NOW, Resuming { below: id(below) }, "");

    assert_eq!(first(1, 0), appended(0, 1), "it was forgotten");
    assert_eq!(first(1, 0), duplicate(0, 1));
    assert_eq!(first(2, 2), BatchOutcome::OutOfSequence { expected: Sequence::new(0) });
    assert_eq!(first(2, 3), appended(0, 1), "it is older than the deletion of a former topic");
}
