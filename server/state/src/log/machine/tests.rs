use quipu_protocol::batch::{BatchBuilder, Compression, Record};
use quipu_protocol::{Index, Resolution, Term, WriterEpoch};
use quipu_raft::types::{self, BatchOutcome};

use super::*;
use crate::log::offsets::MAX_OFFSET;

pub(super) const NOW: i64 = 1_700_000_000_000;
const KEY: ReplicaKey = ReplicaKey { group: quipu_protocol::LogId::new(1), replica: quipu_protocol::ReplicaId::new(1) };

pub(super) fn batch(records: usize, producer: Option<Producer>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for n in 0..records {
        let value = Bytes::from(format!("record {n}"));
        builder.push(&Record::new(Timestamp::new(NOW), value)).unwrap();
    }
    builder.finish(producer).unwrap()
}

pub(super) fn producer(sequence: i32) -> Option<Producer> {
    let id = ProducerId::new(NOW << 20);
    Some(Producer { id, epoch: ProducerEpoch::new(0), sequence: Sequence::new(sequence) })
}

fn command(stamp: i64, batches: Vec<Bytes>) -> Bytes {
    let append = stored::AppendBatches { batches, ..stored::AppendBatches::default() };
    let command = Some(stored::log_command::Command::Append(append));
    stored::LogCommand { stamp, command, steady_ms: u64::MAX, ..Default::default() }.encode_to_vec().into()
}

pub(super) fn id(index: u64) -> EntryId {
    EntryId { term: Term::new(1), index: Index::new(index) }
}

fn apply(machine: &mut LogMachine, index: u64, stamp: i64, batches: Vec<Bytes>) -> Vec<BatchOutcome> {
    match machine.apply(id(index), &command(stamp, batches)).unwrap() {
        LogReply::Append(outcomes, _) => outcomes,
        reply => panic!("an append is answered by {reply:?}"),
    }
}

fn range(start: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset::new(start), Offset::new(end))
}

#[test]
fn batches_of_an_entry_get_consecutive_offsets() {
    let mut machine = LogMachine::new();
    let outcomes = apply(&mut machine, 1, NOW, vec![batch(3, None), batch(2, None)]);
    assert_eq!(outcomes, [BatchOutcome::Appended(range(0, 3)), BatchOutcome::Appended(range(3, 5))]);
    assert_eq!(machine.range(), range(0, 5));
}

#[test]
fn command_of_a_newer_version_stops_the_replica() {
    let mut machine = LogMachine::new();
    let none = stored::LogCommand { stamp: NOW, steady_ms: u64::MAX, ..Default::default() }.encode_to_vec();
    // A field that this version does not know, of a length and one byte.
    let unknown = [&none[..], &[0x82, 0x7d, 1, 0]].concat();
    assert!(stored::LogCommand::decode(&unknown[..]).is_ok_and(|command| command.command.is_none()));
    for bytes in [none, unknown, vec![0xff; 8]] {
        machine.apply(id(1), &Bytes::from(bytes)).expect_err("it cannot be applied");
    }
    assert_eq!(machine.range(), range(0, 0));
}

#[test]
fn command_with_any_number_of_batches_survives_a_round_trip() {
    use stored::log_command::Command;
    let append =
        |count| Command::Append(stored::AppendBatches { batches: vec![batch(1, None); count], ..Default::default() });
    let several = [0, 1, USUAL_BATCHES, USUAL_BATCHES + 1].map(append);
    let trim = Command::Trim(stored::Trim { to: 7, ..stored::Trim::default() });
    for command in several.into_iter().chain([trim]) {
        let command = stored::LogCommand {
            stamp: NOW,
            command: Some(command),
            trace: Bytes::from_static(b"trace"),
            ..Default::default()
        };
        assert_eq!(decode(command.encode_to_vec().into()).unwrap(), command);
    }
}

#[test]
fn refused_and_repeated_batches_get_no_offset_and_are_not_read() {
    let mut machine = LogMachine::new();
    apply(&mut machine, 1, NOW, vec![batch(3, producer(0))]);
    let batches = vec![batch(1, producer(7)), batch(2, None), batch(3, producer(0)), batch(1, producer(3))];
    let outcomes = apply(&mut machine, 4, NOW, batches);
    assert_eq!(
        outcomes,
        [
            BatchOutcome::OutOfSequence { expected: Sequence::new(3) },
            BatchOutcome::Appended(range(3, 5)),
            BatchOutcome::Duplicate(range(0, 3)),
            BatchOutcome::Appended(range(5, 6)),
        ]
    );
    let rows = machine.recent_rows().from(Offset::new(3), 9).unwrap();
    assert_eq!(
        rows,
        [OffsetRow {
            entry: id(4),
            base: Offset::new(3),
            records: 3,
            skipped: vec![0, 2],
            time: Timestamp::new(NOW),
            clock: Timestamp::new(NOW),
            position: batch(3, producer(0)).len() as u64,
            newest: Timestamp::new(NOW),
        }]
    );
}

#[test]
fn entry_without_an_accepted_batch_leaves_no_row() {
    let mut machine = LogMachine::new();
    apply(&mut machine, 1, NOW, vec![batch(1, producer(5))]);
    assert_eq!(machine.recent_rows().first(), None);
    assert!(machine.range().is_empty());
}

#[test]
fn apply_gives_no_offset_to_bytes_that_are_no_batch() {
    let mut machine = LogMachine::new();
    let outcomes = apply(&mut machine, 1, NOW, vec![Bytes::from_static(b"not a batch")]);
    assert_eq!(outcomes, [BatchOutcome::Malformed]);
    assert!(machine.range().is_empty());
}

fn trim(machine: &mut LogMachine, index: u64, to: u64) -> OffsetRange {
    let command = Some(stored::log_command::Command::Trim(stored::Trim { to, ..stored::Trim::default() }));
    let command = stored::LogCommand { stamp: NOW, command, steady_ms: u64::MAX, ..Default::default() }.encode_to_vec();
    match machine.apply(id(index), &command.into()).unwrap() {
        LogReply::Trim(trimmed) => trimmed.range,
        reply => panic!("a trim is answered by {reply:?}"),
    }
}

fn conditions(ordinal: u32, writer_epoch: Option<u64>, expected_end: Option<u64>) -> stored::AppendConditions {
    stored::AppendConditions { ordinal, writer_epoch, expected_end, ..Default::default() }
}

fn apply_under(
    machine: &mut LogMachine,
    index: u64,
    batches: Vec<Bytes>,
    conditions: Vec<stored::AppendConditions>,
) -> Vec<BatchOutcome> {
    let append = stored::log_command::Command::Append(stored::AppendBatches {
        batches,
        conditions,
        ..stored::AppendBatches::default()
    });
    match run(machine, index, append) {
        LogReply::Append(outcomes, _) => outcomes,
        reply => panic!("{reply:?}"),
    }
}

pub(super) fn run(machine: &mut LogMachine, index: u64, command: stored::log_command::Command) -> LogReply {
    let command = stored::LogCommand { stamp: NOW, command: Some(command), steady_ms: u64::MAX, ..Default::default() };
    machine.apply(id(index), &command.encode_to_vec().into()).unwrap()
}

fn acquire(machine: &mut LogMachine, index: u64, request: u8) -> (u64, u64) {
    let request_id = Bytes::from(vec![request; 16]);
    let acquire = stored::AcquireWriter { holder: format!("db-{request}"), request_id, ..Default::default() };
    match run(machine, index, stored::log_command::Command::AcquireWriter(acquire)) {
        LogReply::Acquired(acquired) => (acquired.epoch.get(), acquired.end.get()),
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn conditions_of_a_batch_see_earlier_batches_of_its_entry() {
    let mut machine = LogMachine::new();
    let batches = vec![batch(2, None), batch(1, None), batch(3, None), batch(1, None)];
    let conditions = vec![conditions(0, None, Some(0)), conditions(1, None, Some(0)), conditions(2, None, Some(2))];
    let outcomes = apply_under(&mut machine, 1, batches, conditions);
    let mismatch = BatchOutcome::OffsetMismatch { end: Offset::new(2) };
    let appended = |base, count| BatchOutcome::Appended(types::range(Offset::new(base), count));
    assert_eq!(outcomes, [appended(0, 2), mismatch, appended(2, 3), appended(5, 1)]);
    assert_eq!(machine.row(Offset::new(3), &quipu_storage::MemoryKv::new(), KEY).unwrap().skipped, [1]);
}

#[test]
fn acquisition_fences_older_epochs_and_returns_the_end() {
    let mut machine = LogMachine::new();
    assert_eq!(acquire(&mut machine, 1, 1), (1, 0));
    apply_under(&mut machine, 2, vec![batch(3, None)], vec![conditions(0, Some(1), None)]);
    assert_eq!(acquire(&mut machine, 3, 2), (2, 3));
    let outcomes = apply_under(&mut machine, 4, vec![batch(1, None)], vec![conditions(0, Some(1), Some(3))]);
    let (current, holder) = (WriterEpoch::new(2), "db-2".to_owned());
    assert_eq!(outcomes, [BatchOutcome::Fenced { current, holder }]);
    assert_eq!(machine.range().end(), Offset::new(3));
    assert_eq!(acquire(&mut machine, 5, 1), (1, 0), "a repeated request fences nobody");
    assert_eq!(machine.writer().epoch, WriterEpoch::new(2));
}

#[test]
fn retried_append_gets_its_first_answer_under_a_newer_epoch_and_end() {
    let mut machine = LogMachine::new();
    acquire(&mut machine, 1, 1);
    let under = vec![conditions(0, Some(1), Some(0))];
    apply_under(&mut machine, 2, vec![batch(2, producer(0))], under.clone());
    acquire(&mut machine, 3, 2);
    let outcomes = apply_under(&mut machine, 4, vec![batch(2, producer(0))], under.clone());
    assert_eq!(outcomes, [BatchOutcome::Duplicate(types::range(Offset::ZERO, 2))]);
    // A new append is fenced, and leaves its producer unchanged.
    let outcomes = apply_under(&mut machine, 5, vec![batch(1, producer(2))], under);
    assert!(matches!(outcomes[..], [BatchOutcome::Fenced { .. }]), "{outcomes:?}");
    let outcomes = apply_under(&mut machine, 6, vec![batch(1, producer(2))], vec![conditions(0, Some(2), Some(2))]);
    assert_eq!(outcomes, [BatchOutcome::Appended(types::range(Offset::new(2), 1))]);
}

#[test]
fn forgotten_producer_gets_no_error_about_a_fence_or_an_end() {
    let mut machine = LogMachine::new();
    acquire(&mut machine, 1, 1);
    let under = vec![conditions(0, Some(1), Some(0))];
    apply_under(&mut machine, 2, vec![batch(2, producer(0))], under.clone());
    acquire(&mut machine, 3, 2);
    // So late that the producer is forgotten.
    let late = NOW + super::super::producers::PRODUCER_EXPIRY_MS + 1;
    apply(&mut machine, 4, late, vec![batch(1, None)]);
    let outcomes = apply_under(&mut machine, 5, vec![batch(2, producer(0))], under);
    assert_eq!(outcomes, [BatchOutcome::UnknownProducer]);
    let outcomes = apply_under(&mut machine, 6, vec![batch(2, producer(0))], vec![conditions(0, Some(2), Some(0))]);
    assert_eq!(outcomes, [BatchOutcome::UnknownProducer]);
}

#[test]
fn copy_of_an_exclusive_log_requires_a_writer_epoch() {
    let mut machine = LogMachine::with_exclusive(true);
    acquire(&mut machine, 1, 1);
    let mut copy = LogMachine::with_exclusive(true);
    copy.install(&machine.snapshot()).unwrap();
    assert_eq!(apply(&mut copy, 2, NOW, vec![batch(1, None)]), [BatchOutcome::WriterRequired]);
    let outcomes = apply_under(&mut copy, 3, vec![batch(1, None)], vec![conditions(0, Some(1), None)]);
    assert_eq!(outcomes, [BatchOutcome::Appended(types::range(Offset::ZERO, 1))]);
    assert_eq!(acquire(&mut copy, 4, 1), (1, 0), "the copy knows the request");
}

#[test]
fn resolve_is_decided_when_applied_and_is_in_the_snapshot() {
    let mut machine = LogMachine::new();
    apply(&mut machine, 1, NOW, vec![batch(2, producer(0))]);
    let resolve = |machine: &mut LogMachine, index, sequence| {
        let resolve = stored::Resolve { producer_id: NOW << 20, producer_epoch: 0, sequence, user: String::new() };
        match run(machine, index, stored::log_command::Command::Resolve(resolve)) {
            LogReply::Resolved(resolution) => resolution,
            reply => panic!("{reply:?}"),
        }
    };
    assert_eq!(resolve(&mut machine, 2, 0), Resolution::Appended(types::range(Offset::ZERO, 2)));
    assert_eq!(resolve(&mut machine, 3, 2), Resolution::NotAppended);
    let mut copy = LogMachine::new();
    copy.install(&machine.snapshot()).unwrap();
    assert_eq!(resolve(&mut copy, 4, 2), Resolution::NotAppended);
    let late = apply(&mut copy, 5, NOW, vec![batch(1, producer(2))]);
    assert_eq!(late, [BatchOutcome::ProducerFenced { current: ProducerEpoch::new(1) }]);
}

#[test]
fn conditions_without_a_batch_are_refused() {
    let mut machine = LogMachine::new();
    let conditions = vec![conditions(1, None, Some(0))];
    let append =
        stored::AppendBatches { batches: vec![batch(1, None)], conditions, ..stored::AppendBatches::default() };
    let command = Some(stored::log_command::Command::Append(append));
    let command = stored::LogCommand { stamp: NOW, command, steady_ms: u64::MAX, ..Default::default() };
    machine.apply(id(1), &command.encode_to_vec().into()).unwrap_err();
}

#[test]
fn trim_moves_the_start_forward_up_to_the_end_and_never_back() {
    let mut machine = LogMachine::new();
    apply(&mut machine, 1, NOW, vec![batch(5, None)]);
    assert_eq!(trim(&mut machine, 2, 3), range(3, 5));
    assert_eq!(trim(&mut machine, 3, 1), range(3, 5));
    assert_eq!(trim(&mut machine, 4, u64::MAX), range(5, 5));
    assert_eq!(apply(&mut machine, 5, NOW, vec![batch(1, None)]), [BatchOutcome::Appended(range(5, 6))]);
    assert_eq!(machine.range(), range(5, 6));
}

#[test]
fn entries_before_that_of_the_start_are_purgeable() {
    let kv = quipu_storage::MemoryKv::new();
    let key = ReplicaKey { group: quipu_protocol::LogId::new(1), replica: quipu_protocol::ReplicaId::new(1) };
    let mut machine = LogMachine::new();
    for index in 1..=4 {
        apply(&mut machine, index, NOW, vec![batch(2, None)]);
    }
    let bytes = batch(2, None).len() as u64;
    assert_eq!(machine.purgeable(&kv, key, 0).unwrap(), None);
    trim(&mut machine, 5, 5);
    let expected = Purgeable { first_needed: Some(Index::new(3)), bytes: 2 * bytes };
    assert_eq!(machine.purgeable(&kv, key, 0).unwrap(), Some(expected));
    trim(&mut machine, 6, 8);
    let all = machine.purgeable(&kv, key, 0).unwrap().expect("nothing is needed");
    assert_eq!(all.first_needed, None);
    assert!(all.bytes > 4 * bytes, "the batches and what they came in: {all:?}");
}

#[test]
fn entries_with_cursor_commits_only_are_purgeable() {
    let kv = quipu_storage::MemoryKv::new();
    let key = ReplicaKey { group: quipu_protocol::LogId::new(1), replica: quipu_protocol::ReplicaId::new(1) };
    let mut machine = LogMachine::new();
    assert_eq!(machine.purgeable(&kv, key, 0).unwrap(), None);
    let before = machine.purge_trigger();
    for index in 1..=1_000 {
        let action = stored::cursor_command::Action::Commit(stored::CommitCursor {
            of: 9,
            position: index,
            metadata: vec![0; 100].into(),
            ..stored::CommitCursor::default()
        });
        let command = stored::CursorCommand { cursor: "in".to_owned(), action: Some(action), user: String::new() };
        let commands = vec![command];
        let append = stored::AppendBatches { commands, ..stored::AppendBatches::default() };
        run(&mut machine, index, stored::log_command::Command::Append(append));
    }
    assert_ne!(machine.purge_trigger(), before, "the entries may be purgeable");
    let all = machine.purgeable(&kv, key, 0).unwrap().expect("nothing is needed");
    assert_eq!(all.first_needed, None);
    assert!(all.bytes > 100 * 1_000, "{all:?}");
    machine.compaction_point_moved(&machine.snapshot()).unwrap();
    assert_eq!(machine.purgeable(&kv, key, 0).unwrap(), None);
    // The next record's entry stays, even if many cursor commands follow.
    apply(&mut machine, 1_001, NOW, vec![batch(1, None)]);
    assert_eq!(machine.purgeable(&kv, key, 0).unwrap(), None);
}

#[test]
fn purged_records_are_not_readable_even_after_the_start() {
    let mut machine = LogMachine::new();
    apply(&mut machine, 1, NOW, vec![batch(4, None)]);
    let snapshot = machine.snapshot();
    let mut installed = LogMachine::new();
    installed.install(&snapshot).unwrap();
    installed.compaction_point_moved(&snapshot).unwrap();
    assert_eq!(installed.local_range(), range(4, 4));
    assert_eq!(installed.snapshot(), snapshot, "the compaction point is no part of the state");
}

#[test]
fn batch_with_the_sequences_of_an_aborted_one_is_no_retry() {
    let mut machine = LogMachine::new();
    let sender = producer(0).expect("a producer");
    let records = quipu_protocol::batch::in_transaction(batch(1, None), sender);
    let abort = quipu_protocol::batch::Marker {
        producer: (sender.id.get(), 0),
        commits: false,
        timestamp: Timestamp::new(NOW),
    };
    let mut indexes = 1..;
    let mut send = |batch: &Bytes, number| {
        let key = quipu_protocol::v1::TransactionKey { producer: Some(sender.into()), number, ..Default::default() };
        let conditions = vec![stored::AppendConditions { transaction: Some(key), ..Default::default() }];
        apply_under(&mut machine, indexes.next().expect("an index"), vec![batch.clone()], conditions).remove(0)
    };

    assert_eq!(send(&records, 1), BatchOutcome::Appended(range(0, 1)));
    assert_eq!(send(&records, 1), BatchOutcome::Duplicate(range(0, 1)));
    assert_eq!(send(&abort.encode(), 1), BatchOutcome::Appended(range(1, 2)));
    assert_eq!(send(&records, 1), BatchOutcome::Duplicate(range(0, 1)), "a late retry");

    assert_eq!(send(&records, 2), BatchOutcome::UnknownProducer);
}

#[test]
fn recovery_trims_missing_records_even_of_an_open_transaction() {
    let after_recovery_at = |start| {
        let mut machine = LogMachine::new();
        apply(&mut machine, 1, NOW, vec![batch(6, None)]);
        machine.transactions.on_write(quipu_protocol::v1::TransactionKey::default(), 2, String::new());
        machine.recover(&stored::RecoverLog { start, ..Default::default() }).unwrap();
        LogMachine::new().install(&machine.snapshot()).expect("the state is valid");
        (machine.range().start().get(), machine.stable_end().get(), machine.transactions().open().len())
    };
    assert_eq!([0, 1, 4, 6, 9].map(after_recovery_at), [(0, 2, 1), (1, 2, 1), (4, 4, 1), (6, 6, 0), (6, 6, 0)]);
}

#[test]
fn log_time_never_goes_back() {
    let mut machine = LogMachine::new();
    apply(&mut machine, 1, NOW, vec![batch(1, None)]);
    apply(&mut machine, 2, NOW - 60_000, vec![batch(1, None)]);
    assert_eq!(machine.time(), Timestamp::new(NOW));
    apply(&mut machine, 3, NOW + 1, vec![batch(1, None)]);
    assert_eq!(machine.time(), Timestamp::new(NOW + 1));
}

#[test]
fn unknown_command_stops_the_replica() {
    let mut machine = LogMachine::new();
    let unknown = stored::LogCommand { stamp: NOW, steady_ms: u64::MAX, ..Default::default() }.encode_to_vec();
    machine.apply(id(1), &unknown.into()).unwrap_err();
    machine.apply(id(1), &Bytes::from_static(&[0xff; 4])).unwrap_err();
}

#[test]
fn snapshot_restores_the_same_state() {
    let mut machine = LogMachine::new();
    apply(&mut machine, 1, NOW, vec![batch(3, producer(0)), batch(1, None)]);
    let mut restored = LogMachine::new();
    restored.install(&machine.snapshot()).unwrap();
    assert_eq!(restored.snapshot(), machine.snapshot());
    assert_eq!(restored.range(), range(0, 4));
    let outcomes = apply(&mut restored, 2, NOW, vec![batch(3, producer(0))]);
    assert_eq!(outcomes, [BatchOutcome::Duplicate(range(0, 3))]);
}

#[test]
fn snapshot_at_the_last_offset_accepts_no_append() {
    let install = |end| {
        let mut machine = LogMachine::new();
        let state = stored::LogState { end, ..Default::default() }.encode_to_vec();
        machine.install(&state.into()).map(|()| machine)
    };
    install(MAX_OFFSET + 1).unwrap_err();
    install(u64::MAX).unwrap_err();
    let mut machine = install(MAX_OFFSET - 2).unwrap();
    let outcomes = apply(&mut machine, 1, NOW, vec![batch(3, None), batch(2, None), batch(1, None)]);
    let appended = BatchOutcome::Appended(range(MAX_OFFSET - 2, MAX_OFFSET));
    assert_eq!(outcomes, [BatchOutcome::Malformed, appended, BatchOutcome::Malformed]);
    install(machine.range().end().get()).unwrap();
}

#[test]
fn snapshot_with_an_append_beyond_the_last_offset_is_refused() {
    let append = stored::Remembered { first_sequence: 0, last_sequence: 9, base_offset: u64::MAX - 3 };
    let producer = stored::Producer { id: 1, epoch: 0, last_append: NOW, appends: vec![append], ..Default::default() };
    let snapshot = stored::LogState { producers: vec![producer], ..Default::default() }.encode_to_vec();
    LogMachine::new().install(&snapshot.into()).unwrap_err();
}

#[test]
fn inconsistent_snapshot_is_refused() {
    let snapshot = stored::LogState { start: 5, end: 4, ..Default::default() }.encode_to_vec();
    LogMachine::new().install(&snapshot.into()).unwrap_err();
}

#[test]
fn ended_producer_epoch_gets_no_error_about_a_fence_or_an_end() {
    let mut machine = LogMachine::new();
    apply_under(&mut machine, 1, vec![batch(2, producer(0))], vec![conditions(0, None, Some(0))]);
    let resolve = stored::Resolve { producer_id: NOW << 20, producer_epoch: 0, sequence: 2, user: String::new() };
    run(&mut machine, 2, stored::log_command::Command::Resolve(resolve));
    // The append was applied, and its epoch ended before the retry.
    let outcomes = apply_under(&mut machine, 3, vec![batch(2, producer(0))], vec![conditions(0, None, Some(0))]);
    assert_eq!(outcomes, [BatchOutcome::ProducerFenced { current: ProducerEpoch::new(1) }]);
}

#[test]
fn blank_machine_of_an_exclusive_log_is_exclusive() {
    let mut blank = LogMachine::with_exclusive(true).blank();
    assert_eq!(apply(&mut blank, 1, NOW, vec![batch(1, None)]), [BatchOutcome::WriterRequired]);
}

#[test]
fn exclusive_log_without_a_writer_refuses_the_epoch_0() {
    let mut machine = LogMachine::with_exclusive(true);
    let outcomes = apply_under(&mut machine, 1, vec![batch(1, None)], vec![conditions(0, Some(0), None)]);
    assert_eq!(outcomes, [BatchOutcome::WriterRequired]);
}

#[test]
fn entry_of_a_later_level_is_refused_by_name() {
    let command = Some(stored::log_command::Command::Append(stored::AppendBatches::default()));
    let entry =
        stored::LogCommand { stamp: NOW, command, level: 6, steady_ms: u64::MAX, ..Default::default() }.encode_to_vec();
    let error = LogMachine::new().apply(id(1), &entry.into()).unwrap_err().to_string();
    assert!(error.contains("it has level 6, and this build supports only"), "{error}");
}

const DAY: i64 = 24 * 60 * 60 * 1000;
const YEAR: i64 = 365 * DAY;

#[test]
fn forgotten_producer_stays_refused_under_a_leader_with_an_old_catalog() {
    // The catalog's clock was four days ahead when it issued the id.
    let (issued, skew) = ((NOW + 4 * DAY) << 20, 20_000 << 20);
    let first = || {
        let id = ProducerId::new(issued);
        vec![batch(1, Some(Producer { id, epoch: ProducerEpoch::new(0), sequence: Sequence::new(0) }))]
    };
    let mut snapshot = LogMachine::new().snapshot();
    let mut append = |index, passed: i64, next_producer, batches| {
        let command = stored::log_command::Command::Append(stored::AppendBatches { batches, ..Default::default() });
        let command = stored::LogCommand {
            stamp: NOW + passed,
            steady_ms: passed.unsigned_abs(),
            unissued_producer: next_producer + skew,
            next_producer,
            command: Some(command),
            ..Default::default()
        };
        // Each entry is applied to a snapshot of the state before.
        let mut machine = LogMachine::new();
        machine.install(&snapshot).unwrap();
        let reply = machine.apply(id(index), &command.encode_to_vec().into()).unwrap();
        snapshot = machine.snapshot();
        reply
    };
    append(1, 0, issued + 1, first());
    // The log forgets the producer while this leader's copy of the catalog is old.
    append(2, DAY + 1, (NOW + DAY) << 20, Vec::new());
    assert_eq!(
        append(3, DAY + 1, issued + 1, first()),
        LogReply::Append(vec![BatchOutcome::UnknownProducer], Vec::new())
    );
}

/// Applies an entry whose leader's clock shows `stamp` and jumped a second ago.
fn apply_by(machine: &mut LogMachine, index: u64, stamp: i64, append: stored::AppendBatches) -> LogReply {
    let command = Some(stored::log_command::Command::Append(append));
    let command = stored::LogCommand { stamp, steady_ms: 1_000, command, ..Default::default() };
    machine.apply(id(index), &command.encode_to_vec().into()).unwrap()
}

#[test]
fn clock_jump_of_a_year_expires_nothing() {
    let mut machine = LogMachine::new();
    let commit = stored::cursor_command::Action::Commit(stored::CommitCursor::default());
    let cursor = stored::CursorCommand { cursor: "c".to_owned(), action: Some(commit), user: String::new() };
    let commands = [cursor, hold_tests::hold("h", 0, 60_000)];
    let (batches, commands) = (vec![batch(1, producer(0))], commands.into());
    apply_by(&mut machine, 1, NOW, stored::AppendBatches { batches, commands, ..Default::default() });
    let expires = stored::AppendBatches { cursor_expiry_ms: 60_000, ..Default::default() };
    apply_by(&mut machine, 2, NOW + YEAR, expires);
    assert_eq!((machine.producer_slots(), machine.cursors().totals().count, machine.holds().len()), (3, 2, 1));
}

/// Applies one batch of Kafka's clients at `stamp`.
fn apply_for_kafka(machine: &mut LogMachine, stamp: i64, absent_at: Option<i64>, producer: Producer) -> BatchOutcome {
    let conditions = vec![stored::AppendConditions { resumes_below: Some(0), absent_at, ..Default::default() }];
    let batches = vec![batch(1, Some(producer))];
    let append = stored::AppendBatches { batches, conditions, ..Default::default() };
    let command = Some(stored::log_command::Command::Append(append));
    let command = stored::LogCommand { stamp, command, steady_ms: u64::MAX, ..Default::default() };
    match machine.apply(id(machine.end.get() + 1), &command.encode_to_vec().into()).unwrap() {
        LogReply::Append(mut outcomes, _) => outcomes.remove(0),
        reply => panic!("an append is answered by {reply:?}"),
    }
}

#[test]
fn snapshot_shows_that_the_log_has_append_times() {
    let mut machine = LogMachine::new();
    let stamped = quipu_protocol::batch::with_append_time(batch(1, None), Timestamp::new(NOW));
    apply_by(&mut machine, 1, NOW, stored::AppendBatches { batches: vec![stamped], ..Default::default() });
    apply_by(&mut machine, 2, NOW, stored::AppendBatches { batches: vec![batch(1, None)], ..Default::default() });
    let mut restored = LogMachine::new();
    restored.install(&machine.snapshot()).unwrap();
    assert!(restored.has_append_times());
}

#[test]
fn producer_that_was_crowded_out_resumes_only_after_a_search_that_covers_its_last_append() {
    let first_of = |number: i64| Producer {
        id: ProducerId::new((NOW << 20) + number),
        epoch: ProducerEpoch::new(0),
        sequence: Sequence::new(0),
    };
    let mut machine = LogMachine::new();
    for number in 0..17_000 {
        apply_for_kafka(&mut machine, NOW, None, first_of(number));
    }
    let last_append = machine.log_time().now().get();
    let later = NOW + 6 * 60_000;
    for absent_at in [None, Some(last_append)] {
        assert_eq!(apply_for_kafka(&mut machine, later, absent_at, first_of(0)), BatchOutcome::NotSearched);
    }
    let mut restored = LogMachine::new();
    restored.install(&machine.snapshot()).unwrap();
    assert_eq!(restored, machine);

    let resumed = apply_for_kafka(&mut machine, later, Some(last_append + 1), first_of(0));
    assert_eq!(resumed, BatchOutcome::Appended(range(17_000, 17_001)));
}
