use quipu_fakes::TestClock;

use super::*;

const HOUR: i64 = 3_600_000;

/// Estimate of a clock that is ahead by `by` milliseconds of one that shows `wall` at `now`.
fn ahead(wall: i64, now: Duration, by: i64, error_ms: i64) -> ClockEstimate {
    ClockEstimate { at_zero_ms: wall - i64::try_from(now.as_millis()).unwrap() + by, error_ms }
}

/// Skew of a clock among peers, each of which is ahead of it by so many milliseconds, with an
/// error.
fn among(peers: &[(i64, i64)]) -> Skew {
    let (wall, now) = (1_700_000_000_000, Duration::from_secs(77));
    let sights: Vec<_> = peers.iter().map(|(by, error)| ahead(wall, now, *by, *error)).collect();
    skew(Timestamp::new(wall), now, &sights)
}

fn skew(wall: Timestamp, now: Duration, estimates: &[ClockEstimate]) -> Skew {
    Medians::of(estimates).map_or(Skew::Unmeasured, |medians| medians.skew(at_zero(wall, now)))
}

fn by(ms: i64, at_most_ms: u64) -> Skew {
    Skew::Ahead { ms, at_most_ms }
}

#[test]
fn clock_skew_is_unknown_without_peers() {
    assert_eq!(among(&[]), Skew::Unmeasured);
}

#[test]
fn one_peer_is_the_median() {
    assert_eq!(among(&[(0, 0)]), by(0, 0));
    assert_eq!(among(&[(-HOUR, 7)]), by(HOUR, HOUR.unsigned_abs() + 7));
    assert_eq!(among(&[(HOUR, 7)]), by(-HOUR, HOUR.unsigned_abs() + 7));
}

#[test]
fn median_of_three_clocks_reveals_the_wrong_one() {
    // The node's own clock is an hour ahead, or one of the others.
    assert_eq!(among(&[(-HOUR, 0), (-HOUR - 4, 0)]), by(HOUR, HOUR.unsigned_abs()));
    assert_eq!(among(&[(0, 0), (HOUR, 0)]), by(0, 0));
    assert_eq!(among(&[(-HOUR, 0), (3, 0)]), by(0, 0));
}

#[test]
fn median_of_five_clocks_reveals_two_wrong_ones() {
    assert_eq!(among(&[(1, 0), (2, 0), (HOUR, 0), (HOUR, 0)]), by(-2, 2));
    let own_and_another = [(-HOUR, 0), (-HOUR - 1, 0), (-HOUR - 2, 0), (0, 0)];
    assert_eq!(among(&own_and_another), by(HOUR, HOUR.unsigned_abs()));
}

#[test]
fn median_of_an_odd_number_of_peers_is_the_middle_one() {
    assert_eq!(among(&[(5, 0), (-HOUR, 0), (9, 0)]), by(-5, 5));
}

#[test]
fn measurement_errors_widen_the_possible_skew() {
    assert_eq!(among(&[(100, 30)]), by(-100, 130));
    assert_eq!(among(&[(-100, 30)]), by(100, 130));
    // 40 ± 10, 0 ± 500 and 60 ± 30: the median lies between 10 and 90.
    assert_eq!(among(&[(40, 10), (0, 500), (60, 30)]), by(-40, 90));
}

#[test]
fn extreme_timestamps_cause_no_panic() {
    for at_zero_ms in [i64::MIN, i64::MAX] {
        let sight = ClockEstimate { at_zero_ms, error_ms: i64::MAX };
        for wall in [i64::MIN, 0, i64::MAX] {
            skew(Timestamp::new(wall), Duration::MAX, &[sight, sight]);
        }
    }
}

/// Returns a stopped clock whose wall time equals its monotonic time.
fn clock_at_zero() -> Arc<TestClock> {
    Arc::new(TestClock::stopped().starting_at(Timestamp::new(0)))
}

fn of_three() -> (Arc<TestClock>, NodeClock) {
    let machine = clock_at_zero();
    let clock = NodeClock::among_peers(Arc::clone(&machine) as _, Duration::from_secs(10));
    clock.expect_peers();
    (machine, clock)
}

const RIGHT: ClockEstimate = ClockEstimate { at_zero_ms: 0, error_ms: 1 };

#[test]
fn own_clock_is_untrusted_exactly_while_it_is_wrong() {
    let (machine, clock) = of_three();
    clock.record(NodeId::new(2), RIGHT, Source::Direct);
    clock.record(NodeId::new(3), RIGHT, Source::Relayed);
    for (off_by, in_doubt) in [(0, false), (9_999, false), (10_001, true), (-HOUR, true), (-9_999, false)] {
        machine.set_skew_ms(off_by);
        assert_eq!(clock.is_untrusted(), in_doubt, "{off_by}");
        assert_eq!(clock.stamp().at.get(), if in_doubt { 0 } else { off_by });
    }
}

#[test]
fn own_clock_is_untrusted_without_a_recent_reading_of_a_peer() {
    let (machine, clock) = of_three();
    assert_eq!((clock.skew(), clock.is_untrusted()), (Skew::Unmeasured, true));
    clock.record(NodeId::new(2), RIGHT, Source::Direct);
    assert!(!clock.is_untrusted());
    machine.advance(READING_EXPIRES_AFTER);
    assert!(!clock.is_untrusted());
    machine.advance(Duration::from_millis(1));
    assert_eq!((clock.skew(), clock.is_untrusted()), (Skew::Unmeasured, true));
}

#[test]
fn median_follows_each_reading_that_arrives_expires_or_is_forgotten() {
    let (machine, clock) = of_three();
    let record = |peer, at_zero_ms| {
        clock.record(NodeId::new(peer), ClockEstimate { at_zero_ms, error_ms: 0 }, Source::Direct);
    };
    record(2, 10);
    assert_eq!(clock.skew(), by(-10, 10));
    machine.advance(Duration::from_secs(1));
    record(3, 20);
    record(4, 30);
    record(5, 40);
    record(6, 50);
    assert_eq!(clock.skew(), by(-30, 30));
    clock.forget(NodeId::new(6), true);
    assert_eq!(clock.skew(), by(-20, 20));
    machine.advance(READING_EXPIRES_AFTER);
    assert_eq!(clock.skew(), by(-30, 30), "only the reading of node 2 has expired");
}

#[test]
fn node_without_peers_trusts_its_own_clock() {
    let machine = clock_at_zero();
    let clock = NodeClock::alone(Arc::clone(&machine) as _);
    machine.set_skew_ms(HOUR);
    assert_eq!((clock.skew(), clock.is_untrusted(), clock.stamp().at.get()), (Skew::Alone, false, HOUR));
}

#[test]
fn best_reading_of_a_clock_is_kept_for_a_limited_time() {
    let (machine, clock) = of_three();
    let peer = NodeId::new(2);
    let at_most = |clock: &NodeClock| match clock.skew() {
        Skew::Ahead { at_most_ms, .. } => at_most_ms,
        other => panic!("{other:?}"),
    };
    clock.record(peer, ClockEstimate { at_zero_ms: 0, error_ms: 5 }, Source::Direct);
    clock.record(peer, ClockEstimate { at_zero_ms: 0, error_ms: 900 }, Source::Relayed);
    assert_eq!(at_most(&clock), 5);
    clock.record(peer, ClockEstimate { at_zero_ms: 0, error_ms: 2 }, Source::Direct);
    assert_eq!(at_most(&clock), 2);
    machine.advance(BEST_READING_LIFETIME + Duration::from_millis(1));
    clock.record(peer, ClockEstimate { at_zero_ms: 0, error_ms: 900 }, Source::Direct);
    assert_eq!(at_most(&clock), 900);
}

#[test]
fn only_recent_direct_readings_are_passed_on() {
    let (machine, clock) = of_three();
    clock.record(NodeId::new(2), ClockEstimate { at_zero_ms: 40, error_ms: 3 }, Source::Direct);
    clock.record(NodeId::new(3), RIGHT, Source::Relayed);
    machine.advance(BEST_READING_LIFETIME);
    let shown = KnownClock { node: 2, wall_ms: 10_040, error_ms: 3 };
    assert_eq!(clock.readings(machine.monotonic()), [shown]);
    machine.advance(Duration::from_millis(1));
    assert_eq!(clock.readings(machine.monotonic()), []);
}

#[test]
fn single_peer_never_moves_a_stamp_forward() {
    for (by, stamped_by) in [(72 * HOUR, 0), (-72 * HOUR, -72 * HOUR)] {
        let (machine, clock) = of_three();
        let wall = machine.wall().get();
        clock.record(NodeId::new(2), ahead(wall, machine.monotonic(), by, 0), Source::Direct);
        assert_eq!(clock.stamp().at, Timestamp::new(wall + stamped_by), "the peer is {by} ms ahead");
        assert!(clock.is_untrusted());
        // A second peer that agrees with this node decides.
        clock.record(NodeId::new(3), ahead(wall, machine.monotonic(), 0, 0), Source::Direct);
        assert_eq!(clock.stamp().at, Timestamp::new(wall));
    }
}

#[test]
fn clock_is_steady_since_its_last_jump_and_ignores_small_steps() {
    let machine = clock_at_zero();
    machine.advance(Duration::from_secs(7));
    let clock = NodeClock::alone(Arc::clone(&machine) as _);
    let steady = |seconds: u64, off_by: i64| {
        machine.advance(Duration::from_secs(seconds));
        machine.set_skew_ms(off_by);
        clock.stamp().steady_ms / 1_000
    };
    assert_eq!(steady(100, 0), 100, "since the start");
    assert_eq!(steady(10, 60_000), 110);
    assert_eq!(steady(10, 365 * 24 * HOUR), 0);
    assert_eq!(steady(10, 365 * 24 * HOUR), 10);
    assert_eq!(steady(10, 0), 0, "put right again");
    assert_eq!(steady(10, 60_001), 0);
}

#[test]
fn jump_of_the_own_clock_does_not_reset_stamps_from_the_median() {
    let (machine, clock) = of_three();
    for peer in [2, 3] {
        clock.record(NodeId::new(peer), RIGHT, Source::Direct);
    }
    for off_by in [0, 72 * HOUR, 0] {
        machine.advance(Duration::from_secs(10));
        machine.set_skew_ms(off_by);
        assert_eq!(u128::from(clock.stamp().steady_ms), machine.monotonic().as_millis());
    }
}
