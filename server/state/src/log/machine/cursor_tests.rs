//! Cursors together with the rest of a log: appends that carry commits, snapshots and stamps.

use quipu_protocol::CursorRefusal;
use quipu_raft::types::{self, BatchOutcome, CursorAnswer};
use stored::cursor_command::Action;

use super::tests::{NOW, batch, id, producer, run};
use super::*;

fn commit(position: u64) -> stored::CommitCursor {
    stored::CommitCursor { position, ..stored::CommitCursor::default() }
}

pub(super) fn command(cursor: &str, commit: stored::CommitCursor) -> stored::CursorCommand {
    of(cursor, Action::Commit(commit))
}

pub(super) fn of(cursor: &str, action: Action) -> stored::CursorCommand {
    stored::CursorCommand { cursor: cursor.to_owned(), action: Some(action), user: String::new() }
}

/// Conditions of the first batch, which carries these commits.
pub(super) fn carrying(commits: &[(&str, stored::CommitCursor)]) -> stored::AppendConditions {
    let one = |(cursor, commit): &(&str, stored::CommitCursor)| stored::CarriedCommit {
        cursor: (*cursor).to_owned(),
        commit: Some(commit.clone()),
    };
    stored::AppendConditions { cursors: commits.iter().map(one).collect(), ..stored::AppendConditions::default() }
}

pub(super) fn append(
    machine: &mut LogMachine,
    index: u64,
    batch: Bytes,
    conditions: stored::AppendConditions,
) -> BatchOutcome {
    let append = stored::AppendBatches { batches: vec![batch], conditions: vec![conditions], ..Default::default() };
    match run(machine, index, stored::log_command::Command::Append(append)) {
        LogReply::Append(mut outcomes, _) => outcomes.remove(0),
        reply => panic!("{reply:?}"),
    }
}

fn position(machine: &LogMachine, cursor: &str) -> Option<u64> {
    machine.cursors().get(cursor)?.position.map(Offset::get)
}

fn appended(start: u64, count: u64) -> BatchOutcome {
    BatchOutcome::Appended(types::range(Offset::new(start), count))
}

#[test]
fn repeated_append_gets_its_first_answer_and_commits_nothing_again() {
    let mut machine = LogMachine::new();
    let first = carrying(&[("in", commit(1))]);
    assert_eq!(append(&mut machine, 1, batch(1, producer(0)), first.clone()), appended(0, 1));
    assert_eq!(append(&mut machine, 2, batch(1, producer(1)), carrying(&[("in", commit(2))])), appended(1, 1));
    let repeated = append(&mut machine, 3, batch(1, producer(0)), first);
    assert_eq!(repeated, BatchOutcome::Duplicate(types::range(Offset::ZERO, 1)));
    assert_eq!(position(&machine, "in"), Some(2));
}

#[test]
fn append_may_commit_a_position_up_to_its_own_end() {
    let mut machine = LogMachine::new();
    let beyond = append(&mut machine, 1, batch(2, None), carrying(&[("own", commit(3))]));
    let refusal = CursorRefusal::BeyondEnd { end: Offset::new(2) };
    assert_eq!(beyond, BatchOutcome::CursorRefused { cursor: "own".to_owned(), refusal });
    assert_eq!(append(&mut machine, 2, batch(2, None), carrying(&[("own", commit(2))])), appended(0, 2));
}

#[test]
fn commands_of_an_entry_run_before_its_batches() {
    let mut machine = LogMachine::new();
    let cursors = vec![command("a", commit(1)), command("b", commit(0))];
    let entry = stored::AppendBatches { batches: vec![batch(5, None)], commands: cursors, ..Default::default() };
    let reply = run(&mut machine, 1, stored::log_command::Command::Append(entry));
    let refused = Err(CursorRefusal::BeyondEnd { end: Offset::ZERO });
    let committed = Ok(CursorAnswer::Committed);
    assert_eq!(reply, LogReply::Append(vec![appended(0, 5)], vec![refused, committed.clone()]));
    // An entry without batches does not change the log's records.
    let alone = stored::AppendBatches { commands: vec![command("a", commit(5))], ..Default::default() };
    let reply = run(&mut machine, 2, stored::log_command::Command::Append(alone));
    assert_eq!(reply, LogReply::Append(Vec::new(), vec![committed]));
    assert_eq!((position(&machine, "a"), machine.range().end()), (Some(5), Offset::new(5)));
}

#[test]
fn cursors_expire_by_the_setting_in_the_entry_and_survive_trims() {
    let mut machine = LogMachine::new();
    append(&mut machine, 1, batch(5, None), carrying(&[("a", commit(1))]));
    run(&mut machine, 2, stored::log_command::Command::Trim(stored::Trim { to: 4, ..Default::default() }));
    assert_eq!(position(&machine, "a"), Some(1), "it lies before the start");
    let mut later = |index, stamp, cursor_expiry_ms| {
        let append = stored::AppendBatches { cursor_expiry_ms, ..Default::default() };
        let command = Some(stored::log_command::Command::Append(append));
        let command = stored::LogCommand { stamp, command, steady_ms: u64::MAX, ..Default::default() };
        machine.apply(id(index), &command.encode_to_vec().into()).expect("is applied");
        machine.cursors().totals().count
    };
    assert_eq!(later(3, NOW + 10_000, 0), 1);
    assert_eq!(later(4, NOW + 10_000, 10_000), 1);
    assert_eq!(later(5, NOW + 10_001, 10_000), 0);
}

#[test]
fn late_command_renews_an_expired_cursor_and_respects_its_generation() {
    let claim = |generation| of("claimed", Action::Claim(stored::ClaimCursor { generation }));
    let expiring = || stored::AppendBatches { cursor_expiry_ms: 1_000, ..Default::default() };
    let at = |machine: &mut LogMachine, index, late: i64, entry: stored::AppendBatches| {
        let command = Some(stored::log_command::Command::Append(entry));
        let command = stored::LogCommand { stamp: NOW + late, command, steady_ms: u64::MAX, ..Default::default() };
        machine.apply(id(index), &command.encode_to_vec().into()).expect("is applied")
    };
    let mut machine = LogMachine::new();
    append(&mut machine, 1, batch(5, None), carrying(&[("carried", commit(1)), ("left", commit(1))]));
    let begun = vec![claim(7), command("claimed", stored::CommitCursor { generation: 7, ..commit(3) })];
    at(&mut machine, 2, 0, stored::AppendBatches { commands: begun, ..expiring() });

    let late = vec![claim(6), claim(8)];
    let conditions = vec![carrying(&[("carried", commit(2))])];
    let entry = stored::AppendBatches { batches: vec![batch(1, None)], conditions, commands: late, ..expiring() };
    let LogReply::Append(_, answers) = at(&mut machine, 3, 5_000, entry) else { panic!("it has commands") };
    assert_eq!(answers[0], Err(CursorRefusal::Fenced { generation: 7 }));
    let Ok(CursorAnswer::Claimed(claimed)) = &answers[1] else { panic!("{answers:?}") };
    assert_eq!(claimed.position, Some(Offset::new(3)), "it goes on where it was");
    assert_eq!((position(&machine, "carried"), position(&machine, "left")), (Some(2), None));
    at(&mut machine, 4, 5_500, expiring());
    assert_eq!(machine.cursors().totals().count, 2, "both were renewed");
    at(&mut machine, 5, 6_001, expiring());
    assert_eq!(machine.cursors().totals().count, 0);
}

#[test]
fn snapshot_contains_cursors_and_the_size_of_their_commands() {
    let mut machine = LogMachine::new();
    append(&mut machine, 1, batch(5, None), carrying(&[("a", stored::CommitCursor { of: 3, ..commit(1) })]));
    let alone = stored::AppendBatches { commands: vec![command("b", commit(5))], ..Default::default() };
    run(&mut machine, 2, stored::log_command::Command::Append(alone));
    let mut copy = LogMachine::new();
    copy.install(&machine.snapshot()).expect("a snapshot");
    assert_eq!(copy.cursors(), machine.cursors());
    assert!(copy.cursors().totals().entry_bytes > 0);
    assert_eq!(copy.snapshot(), machine.snapshot());
}

#[test]
fn unknown_cursor_command_stops_the_replica() {
    let nothing = stored::CursorCommand { cursor: "a".to_owned(), action: None, user: String::new() };
    let unknown = stored::CarriedCommit { cursor: "a".to_owned(), commit: None };
    let carries = stored::AppendConditions { cursors: vec![unknown], ..stored::AppendConditions::default() };
    let entries = [
        stored::AppendBatches { commands: vec![nothing], ..Default::default() },
        stored::AppendBatches { batches: vec![batch(1, None)], conditions: vec![carries], ..Default::default() },
    ];
    for entry in entries {
        let command = Some(stored::log_command::Command::Append(entry));
        let command = stored::LogCommand { stamp: NOW, command, steady_ms: u64::MAX, ..Default::default() };
        LogMachine::new().apply(id(1), &command.encode_to_vec().into()).expect_err("is of a newer version");
    }
}
