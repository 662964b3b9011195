//! Holds together with the rest of a log: trims, time and snapshots.

use quipu_protocol::{ClusterLevel, CursorRefusal};
use quipu_raft::types::{BatchOutcome, HoldState, Trimmed};
use stored::OnHolds;
use stored::cursor_command::Action;
use stored::log_command::Command;

use super::cursor_tests::{append, carrying, command, of};
use super::tests::{NOW, batch, id};
use super::*;
use crate::log::MAX_HOLDS;

/// Commit that begins a hold, or that moves the cursor if `hold_ms` is 0.
pub(in crate::log) fn hold(cursor: &str, position: u64, hold_ms: u64) -> stored::CursorCommand {
    command(cursor, stored::CommitCursor { position, hold_ms, ..Default::default() })
}

/// A log with ten records, and the time of its next entries.
pub(super) struct Story {
    pub(super) log: LogMachine,
    index: u64,
    now: i64,
}

impl Story {
    pub(super) fn new() -> Self {
        let mut story = Self { log: LogMachine::new(), index: 0, now: NOW };
        story.append(10);
        story
    }

    pub(super) fn append(&mut self, records: usize) {
        self.run(Command::Append(stored::AppendBatches { batches: vec![batch(records, None)], ..Default::default() }));
    }

    pub(super) fn run(&mut self, command: Command) -> LogReply {
        let command = stored::LogCommand {
            level: ClusterLevel::LATEST.get(),
            stamp: self.now,
            command: Some(command),
            steady_ms: u64::MAX,
            ..Default::default()
        };
        self.index += 1;
        let reply = self.log.apply(id(self.index), &command.encode_to_vec().into()).unwrap();
        let mut copy = LogMachine::new();
        copy.install(&self.log.snapshot()).unwrap();
        assert_eq!(copy.cursors, self.log.cursors, "a snapshot has all of it");
        assert_eq!(copy.checkpoints, self.log.checkpoints);
        assert_eq!(copy.archive, self.log.archive);
        assert_eq!(copy.pins, self.log.pins);
        reply
    }

    /// Returns the refusal of a command, if there is one.
    pub(super) fn send(&mut self, command: stored::CursorCommand) -> Option<CursorRefusal> {
        let entry = stored::AppendBatches { commands: vec![command], cursor_expiry_ms: 5_000, ..Default::default() };
        match self.run(Command::Append(entry)) {
            LogReply::Append(_, mut outcomes) => outcomes.remove(0).err(),
            _ => None,
        }
    }

    /// Returns the new start and the cursors whose holds have ended, or the cursors that refuse.
    pub(super) fn trim(&mut self, to: u64, on_holds: OnHolds, past_before: u64) -> Result<(u64, String), String> {
        let names = |holds: Vec<Hold>| holds.into_iter().map(|hold| hold.cursor).collect::<Vec<_>>().join(" ");
        match self.run(Command::Trim(stored::Trim {
            deletable: None,
            to,
            on_holds: on_holds.into(),
            past_before,
            deleted_users: Vec::new(),
        })) {
            LogReply::Trim(Trimmed { range, ended }) => Ok((range.start().get(), names(ended))),
            LogReply::Held(holds) => Err(names(holds)),
            reply => panic!("{reply:?}"),
        }
    }

    pub(super) fn pass(&mut self, ms: i64) {
        self.now += ms;
        self.run(Command::Append(stored::AppendBatches { cursor_expiry_ms: 5_000, ..Default::default() }));
    }

    fn state(&self, cursor: &str) -> Option<HoldState> {
        Some(self.log.cursors().get(cursor)?.hold?.state)
    }
}

#[test]
fn trim_is_refused_by_stops_at_or_ends_holds_as_requested() {
    let mut story = Story::new();
    for (cursor, position) in [("b", 6), ("a", 3), ("c", 7)] {
        assert_eq!(story.send(hold(cursor, position, 1_000)), None);
    }
    assert_eq!(story.trim(7, OnHolds::Refuse, 0), Err("a b".into()));
    assert_eq!(story.trim(2, OnHolds::Refuse, 0), Ok((2, String::new())));
    assert_eq!(story.trim(9, OnHolds::Stop, 0), Ok((3, String::new())));
    assert_eq!(story.trim(9, OnHolds::Refuse, 4), Err("b c".into()));
    assert_eq!(story.trim(9, OnHolds::Stop, 4), Ok((6, "a".into())));
    assert_eq!(story.trim(7, OnHolds::End, 0), Ok((7, "b".into())));
    let states = ["a", "b", "c"].map(|cursor| story.state(cursor).unwrap());
    assert_eq!(states, [HoldState::TooManyBytes, HoldState::Trimmed, HoldState::Active]);
}

#[test]
fn hold_moves_with_its_cursor_and_expires_without_commits() {
    let mut story = Story::new();
    story.send(hold("a", 2, 1_000));
    story.pass(999);
    story.send(hold("a", 6, 0));
    story.pass(999);
    // It was over the limit when the leader proposed the trim, and has moved on since.
    assert_eq!(story.trim(9, OnHolds::Stop, 4), Ok((6, String::new())));
    story.pass(1);
    assert_eq!(story.state("a"), Some(HoldState::Expired));
    story.send(hold("a", 7, 0));
    assert_eq!(story.trim(8, OnHolds::Refuse, 0), Ok((8, String::new())), "a plain commit begins no hold");
    assert_eq!(story.state("a"), Some(HoldState::Expired));
}

#[test]
fn cursor_that_holds_records_is_neither_deleted_nor_expired() {
    let mut story = Story::new();
    story.send(hold("a", 2, 60_000));
    story.send(hold("plain", 2, 0));
    story.pass(5_001);
    assert_eq!(story.send(of("a", Action::Delete(stored::DeleteCursor {}))), Some(CursorRefusal::Holds));
    assert_eq!((story.state("a"), story.log.cursors().get("plain")), (Some(HoldState::Active), None));
}

#[test]
fn only_readable_positions_of_the_own_log_are_held() {
    let mut story = Story::new();
    story.trim(4, OnHolds::Refuse, 0).unwrap();
    story.send(hold("a", 4, 1_000));
    let elsewhere = |hold_ms| stored::CommitCursor { position: 5, of: 9, hold_ms, ..Default::default() };
    for (cursor, hold_ms) in [("a", 0), ("new", 1_000)] {
        let before_start = CursorRefusal::HoldBeforeStart { start: Offset::new(4) };
        assert_eq!(story.send(hold(cursor, 3, hold_ms)), Some(before_start));
        assert_eq!(story.send(command(cursor, elsewhere(hold_ms))), Some(CursorRefusal::HoldOfOtherLog));
    }
    assert_eq!(story.log.holds().iter().map(|hold| hold.offset.get()).collect::<Vec<_>>(), [4]);
}

#[test]
fn number_of_active_holds_is_limited_for_carried_commits_too() {
    let mut story = Story::new();
    for number in 1..MAX_HOLDS {
        story.send(hold(&number.to_string(), 0, 1_000));
    }
    let (commit, full) = (
        stored::CommitCursor { hold_ms: 1_000, ..Default::default() },
        CursorRefusal::TooManyHolds { limit: MAX_HOLDS as u64 },
    );
    let two = carrying(&[("x", commit.clone()), ("y", commit)]);
    let refused = BatchOutcome::CursorRefused { cursor: "y".to_owned(), refusal: full };
    assert_eq!(append(&mut story.log, 1_000, batch(1, None), two), refused);
    assert_eq!(["x", "y", "x"].map(|cursor| story.send(hold(cursor, 0, 1_000))), [None, Some(full), None]);
}

#[test]
fn snapshot_with_an_impossible_hold_is_refused() {
    let mut story = Story::new();
    story.send(hold("a", 2, 1_000));
    let spoilers: [fn(&mut stored::LogState); 7] = [
        |state| state.start = 3,
        |state| state.last_hold = 0,
        |state| state.last_hold = u64::MAX,
        |state| state.cursors[0].of = 9,
        |state| state.cursors[0].position = None,
        |state| state.cursors[0].position = Some(11),
        |state| state.cursors[0].hold.as_mut().unwrap().state = 77,
    ];
    for spoil in spoilers {
        let mut state = stored::LogState::decode(story.log.snapshot()).unwrap();
        spoil(&mut state);
        LogMachine::new().install(&state.encode_to_vec().into()).unwrap_err();
    }
}
