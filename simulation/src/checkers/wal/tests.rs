use super::*;

const OLD: TimelineId = TimelineId::FIRST;
const NEW: TimelineId = OLD.next();

fn at(bytes: usize) -> Lsn {
    FIRST_LSN.advance(bytes)
}

fn broken(outcome: Result<(), Violation>) -> String {
    outcome.err().map(|violation| violation.promise).unwrap_or_default()
}

/// A fail-over after 10 bytes, and a report of 30.
fn failed_over() -> WalHistory {
    let mut history = WalHistory::default();
    assert_eq!(
        (history.report(OLD, at(10)), history.fence(Position { timeline: TimelineId::FIRST, lsn: at(10) })),
        (Ok(()), Ok(()))
    );
    assert_eq!(history.report(NEW, at(30)), Ok(()));
    history
}

/// A log with records of these starts and lengths, and with `length` bytes of the primary on `timeline`.
fn stored(records: &[(usize, u32)], timeline: TimelineId, length: usize) -> StoredWal {
    let history = failed_over();
    let mut keys = Vec::new();
    for &(start, bytes) in records {
        let mut key = vec![0_u8; 34];
        key[14..22].copy_from_slice(&at(start).get().to_be_bytes());
        key[22..26].copy_from_slice(&bytes.to_be_bytes());
        keys.push(Bytes::from(key));
    }
    StoredWal { keys, bytes: (0..length).map(|index| history.byte(timeline, at(index))).collect(), error: None }
}

#[test]
fn log_has_all_reported_bytes_of_the_surviving_timeline() {
    let (history, whole) = (failed_over(), stored(&[(0, 0), (0, 10), (10, 0), (10, 20)], NEW, 30));
    assert_eq!(history.judge(&whole), Ok(()));
    assert_eq!(broken(history.judge(&stored(&[(0, 29)], NEW, 29))), "flushed-wal-is-kept");
    assert_eq!(broken(history.judge(&stored(&[(0, 30)], OLD, 30))), "flushed-wal-is-kept");
    assert_eq!(broken(history.judge(&StoredWal { error: Some("malformed".into()), ..whole })), "flushed-wal-is-kept");
    assert_eq!(WalHistory::default().judge(&StoredWal::default()), Ok(()));
}

#[test]
fn gaps_and_repeats_are_found() {
    for records in [[(0, 10), (11, 19)], [(0, 10), (9, 21)], [(1, 9), (10, 20)]] {
        assert_eq!(broken(failed_over().judge(&stored(&records, NEW, 30))), "wal-has-no-gap-and-no-repeat");
    }
}

#[test]
fn report_beyond_the_fence_is_found_before_and_after_it() {
    assert_eq!(broken(failed_over().report(OLD, at(11))), "fenced-primary-gets-no-report");
    let mut history = WalHistory::default();
    assert_eq!(history.report(OLD, at(11)), Ok(()));
    assert_eq!(
        broken(history.fence(Position { timeline: TimelineId::FIRST, lsn: at(10) })),
        "fenced-primary-gets-no-report"
    );
}

#[test]
fn read_after_a_report_has_to_cover_it() {
    assert_eq!(check_committed(at(5), Some(at(5))), Ok(()));
    assert_eq!(broken(check_committed(at(5), Some(at(4)))), "flushed-wal-is-committed");
    assert_eq!(broken(check_committed(at(0), None)), "flushed-wal-is-committed");
}

#[test]
fn later_timeline_reaches_every_goal_on_an_older_one() {
    let history = failed_over();
    assert!(history.has_reached(Position { timeline: OLD, lsn: at(99) }));
    assert!(history.has_reached(Position { timeline: NEW, lsn: at(30) }));
    assert!(!history.has_reached(Position { timeline: NEW, lsn: at(31) }));
}

#[test]
fn repeated_fence_keeps_the_switch() {
    let (mut history, first) = (WalHistory::default(), Position { timeline: TimelineId::FIRST, lsn: FIRST_LSN });
    for end in [first, first, Position { timeline: first.timeline.next(), ..first.advance(9) }] {
        history.fence(end).expect("a possible end");
        assert_eq!(history.switch(), Some(FIRST_LSN));
    }
    assert!(history.fence(first.advance(1)).is_err());
}
