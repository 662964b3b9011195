//! The archive together with the rest of a log: holds, checkpoints and snapshots.

use quipu_protocol::v1::KeyCompaction;
use quipu_raft::types::{CheckpointAnswer, RewriteId, RewriteRefusal};
use stored::archive_command::Action;
use stored::log_command::Command;

use super::hold_tests::{Story, hold};
use super::*;

/// An archive of so many `bytes`, in which the offsets before `end` are compacted.
pub(super) fn compacted_until(end: u64, bytes: u64) -> stored::Archive {
    stored::Archive {
        root: vec![1; 32].into(),
        end,
        outline: vec![stored::Span { start: 0, end, bytes, ..Default::default() }],
        compaction: Some(KeyCompaction { gaps_end: end, compacted_end: end, tombstones_from: 0 }),
        ..Default::default()
    }
}

impl Story {
    fn act_on_archive(&mut self, action: Action) -> LogReply {
        self.run(Command::Archive(stored::ArchiveCommand { action: Some(action) }))
    }

    pub(super) fn begin_rewrite(&mut self) -> u64 {
        self.begin_rewrite_as(stored::BeginRewrite::default())
    }

    fn begin_rewrite_as(&mut self, begin: stored::BeginRewrite) -> u64 {
        match self.act_on_archive(Action::Begin(begin)) {
            LogReply::RewriteBegun(id) => id.get(),
            reply => panic!("{reply:?}"),
        }
    }

    fn commit_compaction(&mut self, rewrite: u64, archive: stored::Archive) -> Result<(), RewriteRefusal> {
        let archive = Some(stored::Archive { rewrite, ..archive });
        match self.act_on_archive(Action::Commit(stored::CommitRewrite {
            archive,
            compacts: true,
            imported_start: None,
        })) {
            LogReply::RewriteCommitted(outcome) => outcome,
            reply => panic!("{reply:?}"),
        }
    }

    /// Begins and commits a key compaction.
    pub(super) fn rewrite(&mut self, archive: stored::Archive) -> Result<(), RewriteRefusal> {
        let id = self.begin_rewrite();
        self.commit_compaction(id, archive)
    }

    fn running_pins(&self) -> Vec<u64> {
        self.log.chunk_owners().running().iter().map(|pin| pin.get()).collect()
    }
}

#[test]
fn only_the_last_rewrite_is_committed_and_only_once() {
    let mut story = Story::new();
    let [first, second] = [(); 2].map(|()| story.begin_rewrite());
    assert_eq!(story.commit_compaction(first, compacted_until(5, 100)), Err(RewriteRefusal::Ended));
    story.act_on_archive(Action::Abort(first));
    assert_eq!(story.commit_compaction(second, compacted_until(6, 100)), Ok(()));
    assert_eq!(story.commit_compaction(second, compacted_until(7, 100)), Err(RewriteRefusal::Ended));
    let aborted = story.begin_rewrite();
    story.act_on_archive(Action::Abort(aborted));
    assert_eq!(story.commit_compaction(aborted, compacted_until(8, 100)), Err(RewriteRefusal::Ended));
    assert_eq!(story.log.archive().end, 6);
}

#[test]
fn archive_neither_shrinks_nor_passes_the_end_of_its_log_or_a_hold() {
    let mut story = Story::new();
    story.rewrite(compacted_until(5, 100)).unwrap();
    assert_eq!(story.rewrite(compacted_until(4, 100)), Err(RewriteRefusal::OutOfRange));
    assert_eq!(story.rewrite(compacted_until(11, 100)), Err(RewriteRefusal::OutOfRange));
    let id = story.begin_rewrite();
    story.send(hold("late", 7, 1_000));
    assert_eq!(story.commit_compaction(id, compacted_until(8, 100)), Err(RewriteRefusal::Held));
    assert_eq!(story.commit_compaction(id, compacted_until(7, 100)), Ok(()));
}

#[test]
fn rewrites_and_uploads_share_their_pins_but_not_their_commands() {
    use stored::checkpoint_command::Action::{Abort, Begin};
    let on_checkpoint = |action| Command::Checkpoint(stored::CheckpointCommand { action: Some(action) });
    let mut story = Story::new();
    let rewrite = story.begin_rewrite();
    story.run(on_checkpoint(Begin(stored::BeginUpload { offset: 10, ..Default::default() })));
    assert_eq!(story.running_pins(), [2, 1]);
    assert_eq!(story.run(on_checkpoint(Abort(rewrite))), LogReply::Checkpoint(Ok(CheckpointAnswer::Aborted(false))));
    story.act_on_archive(Action::Abort(2));
    assert_eq!(story.running_pins(), [2, 1]);

    story.commit_compaction(rewrite, compacted_until(5, 100)).unwrap();
    assert_eq!(story.running_pins(), [2]);
    assert_eq!(story.log.chunk_owners().root_ids(), [RewriteId::new(rewrite).into()]);
}

#[test]
fn late_sweep_does_not_cover_a_later_rewrite() {
    let mut story = Story::new();
    let [first, second] = [(); 2].map(|()| story.begin_rewrite_as(stored::BeginRewrite { may_write_objects: true }));
    story.act_on_archive(Action::Swept(first));
    assert_eq!(story.log.archive.unswept_since(), Some(RewriteId::new(first)));
    story.act_on_archive(Action::Swept(second));
    assert_eq!(story.log.archive.unswept_since(), None);
}

#[test]
fn snapshot_with_an_impossible_archive_is_refused() {
    let mut story = Story::new();
    story.begin_rewrite();
    story.rewrite(compacted_until(5, 100)).unwrap();
    let spoilers: [fn(&mut stored::ArchiveState); 5] = [
        |state| state.last_rewrite = 1,
        |state| state.last_rewrite = 3,
        |state| state.unswept_since = 3,
        |state| state.archive = Some(compacted_until(11, 100)),
        |state| state.archive.as_mut().unwrap().outline.clear(),
    ];
    for spoil in spoilers {
        let mut state = stored::LogState::decode(story.log.snapshot()).unwrap();
        spoil(state.archive.as_mut().unwrap());
        LogMachine::new().install(&state.encode_to_vec().into()).unwrap_err();
    }
}
