//! Commands of the committer for sequences of events.

use super::*;

const SEGMENT: u64 = 16 * SECTOR;

fn committer() -> Committer {
    let place = Position { segment: 1, byte: FIRST_COMMIT };
    Committer::new(Resume { place, bytes: SEGMENT, sequence: 1, mark: Position::default(), unmarked: false })
}

fn step(committer: &mut Committer, event: Event) -> Vec<Command> {
    let mut commands = VecDeque::new();
    committer.step(event, &mut commands);
    commands.into()
}

fn staged(length: u64) -> Event {
    Event::Staged { length, forces: true }
}

fn commit(segment: u64, sector: u64, sequence: u64, mark: (u64, u64), frames: usize) -> Command {
    Command::Commit(Commit {
        place: Position { segment, byte: sector * SECTOR },
        sequence,
        mark: Position { segment: mark.0, byte: mark.1 * SECTOR },
        frames,
    })
}

#[test]
fn one_commit_is_in_flight_and_the_next_one_contains_all_waiting_frames() {
    let mut committer = committer();
    assert_eq!(step(&mut committer, staged(1000)), [commit(1, 1, 1, (0, 0), 1)]);
    assert_eq!(step(&mut committer, staged(3000)), []);
    assert_eq!(step(&mut committer, staged(3000)), []);
    assert_eq!(committer.staged_bytes(), 7000);
    let next = step(&mut committer, Event::Synced);
    assert_eq!(next, [Command::Complete { wants_mark: true }, commit(1, 2, 2, (1, 2), 2)]);
}

#[test]
fn frames_that_are_staged_while_it_is_plugged_share_a_commit() {
    let mut committer = committer();
    for event in [Event::Plugged(true), staged(88), staged(88), Event::Closing] {
        assert_eq!(step(&mut committer, event), []);
    }
    assert_eq!(step(&mut committer, Event::Plugged(false)), [commit(1, 1, 1, (0, 0), 2)]);
}

#[test]
fn full_segment_is_sealed_after_its_last_sync_once_a_spare_exists() {
    let mut committer = committer();
    step(&mut committer, staged(14 * SECTOR));
    assert_eq!(step(&mut committer, staged(SECTOR)), []);
    assert_eq!(step(&mut committer, Event::Synced), [Command::Complete { wants_mark: true }]);
    assert!(committer.is_starved());
    let rolled = step(&mut committer, Event::SpareReady { segment: 2, bytes: SEGMENT });
    let sealed = Command::Seal { segment: 1, end: 16 * SECTOR, sequence: 1 };
    assert_eq!(rolled, [sealed, commit(2, 1, 2, (1, 16), 1)]);
}

#[test]
fn frame_longer_than_the_spare_segments_waits_for_a_longer_one() {
    let mut committer = committer();
    step(&mut committer, Event::SpareReady { segment: 2, bytes: SEGMENT });
    step(&mut committer, staged(SECTOR));
    assert_eq!(step(&mut committer, staged(20 * SECTOR)), []);
    assert!(!committer.is_starved(), "a commit is in flight");
    assert_eq!(step(&mut committer, Event::Synced), [Command::Complete { wants_mark: true }]);
    assert!(committer.is_starved());
    assert_eq!((committer.least_segment(), committer.short_spares()), (22 * SECTOR, vec![2]));
    committer.drop_spares(&[2]);
    let rolled = step(&mut committer, Event::SpareReady { segment: 3, bytes: 22 * SECTOR });
    let sealed = Command::Seal { segment: 1, end: 3 * SECTOR, sequence: 1 };
    assert_eq!(rolled, [sealed, commit(3, 1, 2, (1, 3), 1)]);
    assert!(!committer.is_starved());
}

#[test]
fn commit_index_is_written_with_the_next_frame_only() {
    let mut committer = committer();
    assert_eq!(step(&mut committer, Event::Staged { length: 88, forces: false }), []);
    assert_eq!(step(&mut committer, staged(88)), [commit(1, 1, 1, (0, 0), 2)]);
}

#[test]
fn durable_mark_is_written_once_and_only_after_frames() {
    let mut committer = committer();
    assert_eq!(step(&mut committer, Event::MarkWanted), []);
    step(&mut committer, staged(88));
    step(&mut committer, Event::Synced);
    assert_eq!(step(&mut committer, Event::MarkWanted), [commit(1, 2, 2, (1, 2), 0)]);
    assert_eq!(step(&mut committer, Event::Synced), [Command::Complete { wants_mark: false }]);
    assert_eq!(step(&mut committer, Event::MarkWanted), []);
}

#[test]
fn close_writes_waiting_frames_and_a_durable_mark() {
    let mut committer = committer();
    step(&mut committer, staged(88));
    step(&mut committer, Event::Staged { length: 88, forces: false });
    assert_eq!(step(&mut committer, Event::Closing), []);
    let hint = step(&mut committer, Event::Synced);
    assert_eq!(hint, [Command::Complete { wants_mark: true }, commit(1, 2, 2, (1, 2), 1)]);
    let mark = step(&mut committer, Event::Synced);
    assert_eq!(mark, [Command::Complete { wants_mark: true }, commit(1, 3, 3, (1, 3), 0)]);
    let closed = step(&mut committer, Event::Synced);
    assert_eq!(closed, [Command::Complete { wants_mark: false }, Command::Closed]);
    assert_eq!(step(&mut committer, staged(88)), []);
}

#[test]
fn failure_is_reported_once_and_ends_the_committer() {
    let mut committer = committer();
    step(&mut committer, staged(88));
    let reason: Arc<str> = "the disk is gone".into();
    let stop = Command::Stop { reason: reason.clone() };
    assert_eq!(step(&mut committer, Event::Failed { reason: reason.clone() }), [stop]);
    assert_eq!(step(&mut committer, Event::Failed { reason }), []);
    assert_eq!(step(&mut committer, Event::Synced), []);
    assert_eq!(step(&mut committer, staged(88)), []);
    assert_eq!(committer.stopped().map(|reason| &**reason), Some("the disk is gone"));
}

#[test]
fn frame_without_a_spare_segment_waits_until_none_can_be_prepared() {
    let mut committer = committer();
    step(&mut committer, staged(14 * SECTOR));
    // The commit in flight may still be synced, so there is no reason to stop.
    assert_eq!(step(&mut committer, Event::NoSpare { reason: "full".into() }), []);
    step(&mut committer, Event::Synced);
    step(&mut committer, staged(SECTOR));
    let stopped = step(&mut committer, Event::NoSpare { reason: "full".into() });
    assert!(matches!(&stopped[..], [Command::Stop { reason }] if reason.contains("full")));
}

#[test]
fn durable_mark_uses_a_new_segment_if_the_open_one_is_full() {
    let mut committer = committer();
    step(&mut committer, staged(14 * SECTOR));
    step(&mut committer, Event::Synced);
    assert!(!committer.is_starved(), "nothing waits");
    assert_eq!(step(&mut committer, Event::MarkWanted), []);
    assert!(committer.is_starved());
    assert_eq!(step(&mut committer, Event::NoSpare { reason: "full".into() }), []);
    assert!(!committer.is_starved(), "no other segment is requested at once");
    assert!(committer.marked_through() < committer.staged_through());
    step(&mut committer, Event::MarkWanted);
    let marked = step(&mut committer, Event::SpareReady { segment: 2, bytes: SEGMENT });
    assert_eq!(marked.last(), Some(&commit(2, 1, 2, (1, 16), 0)));
}

#[test]
fn frame_is_marked_after_the_sync_of_the_next_commit() {
    let mut committer = committer();
    assert_eq!(committer.marked_through(), committer.staged_through(), "nothing was written");
    step(&mut committer, staged(100));
    let first = committer.staged_through();
    step(&mut committer, staged(100));
    step(&mut committer, Event::Staged { length: 88, forces: false });
    let second = committer.staged_through();
    assert!(first < second);
    step(&mut committer, Event::Synced);
    assert!(committer.marked_through() < first, "nothing marks it");
    step(&mut committer, Event::Synced);
    let marked = committer.marked_through();
    assert!((first..second).contains(&marked), "the second commit marks the first");
    step(&mut committer, Event::MarkWanted);
    step(&mut committer, Event::Synced);
    assert!(committer.marked_through() >= second);
    let (staged, marked) = (committer.staged_through(), committer.marked_through());
    step(&mut committer, Event::Staged { length: 88, forces: false });
    assert_eq!((committer.staged_through(), committer.marked_through()), (staged, marked), "a hint says nothing");
}

#[test]
fn frames_recovered_without_a_durable_mark_are_unmarked() {
    let place = Position { segment: 1, byte: FIRST_COMMIT };
    let resume = Resume { place, bytes: SEGMENT, sequence: 1, mark: Position::default(), unmarked: true };
    let mut committer = Committer::new(resume);
    assert!(committer.marked_through() < committer.staged_through());
    assert_eq!(step(&mut committer, Event::MarkWanted), [commit(1, 1, 1, (0, 0), 0)]);
    step(&mut committer, Event::Synced);
    assert_eq!(committer.marked_through(), committer.staged_through());
}
