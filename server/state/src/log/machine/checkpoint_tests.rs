//! Checkpoints together with the rest of a log: trims, time and snapshots.

use quipu_protocol::{CheckpointId, Digest};
use quipu_raft::types::{CheckpointAnswer, CheckpointRefusal};
use stored::OnHolds;
use stored::checkpoint_command::Action;
use stored::log_command::Command;

use super::hold_tests::{Story, hold};
use super::*;
use crate::log::checkpoints::UPLOAD_MS;

impl Story {
    fn act(&mut self, action: Action) -> Result<CheckpointAnswer, CheckpointRefusal> {
        match self.run(Command::Checkpoint(stored::CheckpointCommand { action: Some(action) })) {
            LogReply::Checkpoint(answer) => answer,
            reply => panic!("{reply:?}"),
        }
    }

    fn begin(&mut self, offset: u64, request_id: u64) -> Result<u64, CheckpointRefusal> {
        self.begin_as(stored::BeginUpload { offset, request_id, unless_checkpoint_from: None })
    }

    /// Begins an exclusive upload at the log's end, unless there is a checkpoint at or after `from`.
    fn begin_exclusively(&mut self, from: u64, request_id: u64) -> Result<u64, CheckpointRefusal> {
        self.begin_as(stored::BeginUpload { offset: 10, request_id, unless_checkpoint_from: Some(from) })
    }

    fn begin_as(&mut self, request: stored::BeginUpload) -> Result<u64, CheckpointRefusal> {
        self.act(Action::Begin(request)).map(|answer| match answer {
            CheckpointAnswer::Running(id) => id.get(),
            answer => panic!("{answer:?}"),
        })
    }

    /// Commits an upload while the log keeps two checkpoints.
    fn commit(&mut self, upload: u64, trim: bool) -> Result<CheckpointAnswer, CheckpointRefusal> {
        let root = Digest::of(&upload.to_le_bytes()).to_bytes();
        self.act(Action::Commit(stored::CommitCheckpoint { upload, bytes: 5, root, keep: 2, trim }))
    }

    /// Returns the log's start afterwards.
    fn put(&mut self, offset: u64, trim: bool) -> u64 {
        let upload = self.begin(offset, 0).unwrap();
        self.commit(upload, trim).unwrap();
        self.log.range().start().get()
    }

    fn kept(&self) -> Vec<(u64, u64)> {
        self.log.checkpoints().kept().iter().map(|checkpoint| (checkpoint.id.get(), checkpoint.offset.get())).collect()
    }
}

#[test]
fn checkpoint_exists_from_its_commit_on_and_repeated_commands_change_nothing() {
    let mut story = Story::new();
    assert_eq!([story.begin(4, 77), story.begin(4, 77), story.begin(4, 0)], [Ok(1), Ok(1), Ok(2)]);
    assert_eq!(story.kept(), []);
    let committed = story.commit(1, false);
    story.pass(5);
    assert_eq!((story.commit(1, false), story.kept()), (committed, vec![(1, 4)]));
    assert_eq!([1, 1].map(|id| story.act(Action::Delete(id))), [true, false].map(CheckpointAnswer::Deleted).map(Ok));
    assert_eq!([2, 2].map(|id| story.act(Action::Abort(id))), [true, false].map(CheckpointAnswer::Aborted).map(Ok));
    assert_eq!([1, 2, 3].map(|id| story.commit(id, false)), [Err(CheckpointRefusal::Gone); 3]);
}

#[test]
fn log_keeps_the_checkpoints_with_the_highest_offsets() {
    let mut story = Story::new();
    for offset in [5, 3, 8, 5] {
        assert_eq!(story.put(offset, false), 0);
    }
    assert_eq!(story.kept(), [(4, 5), (3, 8)]);
    let late = story.begin(4, 0).unwrap();
    assert_eq!(story.commit(late, false), Err(CheckpointRefusal::Superseded { keep: 2 }));
    assert_eq!(story.log.checkpoints().running(), []);
}

#[test]
fn checkpoints_and_uploads_hold_their_records_beyond_any_limit_of_bytes() {
    let mut story = Story::new();
    story.put(3, false);
    story.begin(6, 0).unwrap();
    assert_eq!(story.trim(7, OnHolds::Refuse, 9), Err("checkpoint 1 upload 2".into()));
    assert_eq!(story.trim(7, OnHolds::Stop, 9), Ok((3, String::new())));
    // A cursor of the same name is another holder.
    story.send(hold("checkpoint 1", 9, 1_000));
    assert_eq!(story.trim(7, OnHolds::End, 0), Ok((7, "checkpoint 1 upload 2".into())));
    assert_eq!(
        (story.kept(), story.commit(2, false), story.log.holds().len()),
        (vec![], Err(CheckpointRefusal::Gone), 1)
    );
    let outside = Err(CheckpointRefusal::OutOfRange(story.log.range()));
    assert_eq!([6, 7, 10, 11].map(|offset| story.begin(offset, 0)), [outside, Ok(3), Ok(4), outside]);
}

#[test]
fn new_checkpoint_may_trim_to_the_oldest_kept_one_but_past_no_hold() {
    let mut story = Story::new();
    assert_eq!([2, 4, 5].map(|offset| story.put(offset, true)), [2, 2, 4]);
    story.send(hold("slow", 6, 1_000));
    assert_eq!([8, 9].map(|offset| story.put(offset, true)), [5, 6]);
}

#[test]
fn upload_ends_without_renewals_or_when_eight_others_were_used_since() {
    let mut story = Story::new();
    for _ in 1..=8 {
        story.begin(0, 0).unwrap();
    }
    story.pass(UPLOAD_MS - 1);
    story.act(Action::Renew(1)).unwrap();
    story.begin(0, 0).unwrap();
    assert_eq!(story.act(Action::Renew(2)), Err(CheckpointRefusal::Gone));
    story.pass(1);
    assert_eq!(story.log.checkpoints().running().iter().map(|id| id.get()).collect::<Vec<_>>(), [1, 9]);
}

#[test]
fn exclusive_upload_is_refused_while_another_one_runs_but_may_be_repeated() {
    let mut story = Story::new();
    let other = |id| Err(CheckpointRefusal::OtherUpload(CheckpointId::new(id)));
    assert_eq!([77, 77, 78].map(|request| story.begin_exclusively(10, request)), [Ok(1), Ok(1), other(1)]);
    assert_eq!(story.begin(4, 0), Ok(2), "a plain upload is not refused");
    story.act(Action::Abort(1)).unwrap();
    assert_eq!(story.begin_exclusively(10, 78), other(2));
    story.commit(2, false).unwrap();
    assert_eq!(story.begin_exclusively(10, 78), Ok(3));
}

#[test]
fn exclusive_upload_is_not_needed_if_a_checkpoint_is_recent_enough() {
    let mut story = Story::new();
    story.put(3, false);
    story.put(5, false);
    let not_needed = Err(CheckpointRefusal::NotNeeded(CheckpointId::new(2)));
    assert_eq!([0, 5, 6].map(|from| story.begin_exclusively(from, 0)), [not_needed, not_needed, Ok(3)]);
}

#[test]
fn exclusive_upload_ends_another_one_that_was_not_renewed_for_two_minutes() {
    let mut story = Story::new();
    story.begin_exclusively(10, 77).unwrap();
    story.pass(60_000);
    story.act(Action::Renew(1)).unwrap();
    story.pass(119_999);
    assert_eq!(story.begin_exclusively(10, 78), Err(CheckpointRefusal::OtherUpload(CheckpointId::new(1))));
    story.pass(1);
    assert_eq!(story.begin_exclusively(10, 78), Ok(2));
    assert_eq!(story.commit(1, false), Err(CheckpointRefusal::Gone));
}

#[test]
fn snapshot_with_an_impossible_checkpoint_is_refused() {
    fn checkpoints(state: &mut stored::LogState) -> &mut stored::Checkpoints {
        state.checkpoints.as_mut().unwrap()
    }
    let mut story = Story::new();
    story.put(3, false);
    story.put(5, false);
    story.begin(6, 0).unwrap();
    let spoilers: [fn(&mut stored::LogState); 6] = [
        |state| state.last_pin = 2,
        |state| state.last_pin = u64::MAX,
        |state| checkpoints(state).kept.reverse(),
        |state| checkpoints(state).kept[0].root.truncate(31),
        |state| checkpoints(state).uploads[0].id = 1,
        |state| checkpoints(state).uploads[0].offset = 11,
    ];
    for spoil in spoilers {
        let mut state = stored::LogState::decode(story.log.snapshot()).unwrap();
        spoil(&mut state);
        LogMachine::new().install(&state.encode_to_vec().into()).unwrap_err();
    }
}
