//! Measures the wall clocks of two nodes, with readings that travel in messages that they send
//! anyway.
//!
//! ```text
//!   this node   ──1──▶                    ◀── 2, answers 1, held h ──
//!               sent                                             received
//!               └────────── in transit: received − sent − h ─────────┘
//! ```
//!
//! When the answer left, the peer's clock showed the time in the answer, and this node's clock
//! was between `received − in transit` and `received`. Each side answers the other, so both
//! learn the other's clock, whichever side sends requests. Each node also reports the clocks
//! that it has read itself, because followers exchange no messages.

use std::collections::VecDeque;
use std::time::Duration;

use quipu_formats::peer::{ClockReading, KnownClock};
use quipu_protocol::{NodeId, Timestamp};

use crate::clocks::ClockEstimate;

/// Shortest time between two readings.
const INTERVAL: Duration = Duration::from_secs(1);

/// Largest number of readings that wait for an answer. Older ones are dropped, which bounds the
/// error by their intervals.
const UNANSWERED: usize = 8;

/// Clocks that an answer reports.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::peers) struct ReportedClocks {
    /// The peer's own clock.
    pub(in crate::peers) peer: ClockEstimate,
    /// The clocks that the peer has read.
    pub(in crate::peers) others: Vec<(NodeId, ClockEstimate)>,
}

/// Readings of one stream, at one of its ends.
#[derive(Debug, Default)]
pub(in crate::peers) struct Readings {
    /// Numbers of the readings that were sent, and the times of sending.
    sent: VecDeque<(u64, Duration)>,
    /// Number of the last reading that was sent.
    count: u64,
    /// Number of the peer's newest reading, and the time of its arrival.
    held: Option<(u64, Duration)>,
}

impl Readings {
    /// Returns the reading to send at `now`, if one is due. The wall clock shows `wall`, and
    /// `others` returns the clocks of other nodes.
    pub(in crate::peers) fn next(
        &mut self,
        now: Duration,
        wall: Timestamp,
        others: impl FnOnce() -> Vec<KnownClock>,
    ) -> Option<ClockReading> {
        if self.sent.back().is_some_and(|(_, sent)| now.saturating_sub(*sent) < INTERVAL) {
            return None;
        }
        self.count += 1;
        if self.sent.len() == UNANSWERED {
            self.sent.pop_front();
        }
        self.sent.push_back((self.count, now));
        let (answers, held) =
            self.held.map_or((0, Duration::ZERO), |(number, came)| (number, now.saturating_sub(came)));
        let held_us = u64::try_from(held.as_micros()).unwrap_or(u64::MAX);
        Some(ClockReading { wall_ms: wall.get(), number: self.count, answers, held_us, others: others() })
    }

    /// Processes a reading of the peer that arrived at `now`. Returns the reported clocks if it
    /// answers a reading of this side.
    pub(in crate::peers) fn take(&mut self, reading: &ClockReading, now: Duration) -> Option<ReportedClocks> {
        if reading.number > 0 {
            self.held = Some((reading.number, now));
        }
        let (_, sent) = self.sent.iter().find(|(number, _)| *number == reading.answers)?;
        // The reading is ignored if the peer claims to have held it for longer than the round trip took.
        let on_the_way = now.checked_sub(*sent)?.checked_sub(Duration::from_micros(reading.held_us))?;
        let half_ms = i64::try_from((on_the_way / 2).as_millis()).ok()?;
        let now_ms = i64::try_from(now.as_millis()).ok()?;
        let estimate = |wall_ms: i64, error_ms: u64| ClockEstimate {
            at_zero_ms: wall_ms.saturating_sub(now_ms - half_ms),
            // Both clocks were rounded down to the millisecond.
            error_ms: i64::try_from(error_ms).unwrap_or(i64::MAX).saturating_add(half_ms + 2),
        };
        let others =
            reading.others.iter().map(|other| (NodeId::new(other.node), estimate(other.wall_ms, other.error_ms)));
        Some(ReportedClocks { peer: estimate(reading.wall_ms, 0), others: others.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// Differences between the two sides of a stream. The other side's monotonic clock is ahead
    /// by `MONOTONIC` milliseconds, and its wall clock by `WALL`.
    const MONOTONIC: u64 = 70_000;
    const WALL: i64 = 1_700_000_000_000;

    /// Clocks of the other side at a moment of this side's clock.
    fn there(at: u64) -> (Duration, Timestamp) {
        (MS(at + MONOTONIC), Timestamp::new(WALL + i64::try_from(at).unwrap()))
    }

    #[test]
    fn reading_of_a_peers_clock_is_exact_to_half_the_round_trip() {
        let (mut here, mut other) = (Readings::default(), Readings::default());
        let first = here.next(MS(1_000), Timestamp::new(5), Vec::new).expect("one is due");
        assert_eq!(first, ClockReading { wall_ms: 5, number: 1, answers: 0, held_us: 0, others: Vec::new() });
        // 30 ms there, 400 ms held, 10 ms back.
        assert_eq!(other.take(&first, there(1_030).0), None);
        let (now, wall) = there(1_430);
        let third = KnownClock { node: 3, wall_ms: wall.get() + 9_000, error_ms: 7 };
        let answer = other.next(now, wall, || vec![third]).expect("one is due");
        assert_eq!((answer.answers, answer.held_us), (1, 400_000));
        let ReportedClocks { peer: sight, others } = here.take(&answer, MS(1_440)).expect("it answers");
        assert_eq!(sight.error_ms, 20 + 2);
        assert!((sight.at_zero_ms - WALL).abs() <= sight.error_ms, "{sight:?}");
        // The third one's clock is 9 s ahead of the other's.
        let relayed = ClockEstimate { at_zero_ms: sight.at_zero_ms + 9_000, error_ms: sight.error_ms + 7 };
        assert_eq!(others, [(NodeId::new(3), relayed)]);
        // The other direction, with the next reading.
        let second = here.next(MS(2_000), Timestamp::new(1_005), Vec::new).expect("one is due");
        let sight = other.take(&second, there(2_030).0).expect("it answers").peer;
        // This wall clock shows the monotonic one's time less 995 ms.
        let expected = -995 - i64::try_from(MONOTONIC).unwrap();
        assert!((sight.at_zero_ms - expected).abs() <= sight.error_ms, "{sight:?}");
    }

    #[test]
    fn readings_are_taken_once_a_second_and_old_ones_are_dropped() {
        let mut here = Readings::default();
        let sent = (0..30_000).filter_map(|at| here.next(MS(at), Timestamp::new(0), Vec::new)).count();
        assert_eq!(sent, 30);
        let answer = |answers| ClockReading { number: 1, answers, ..ClockReading::default() };
        assert_eq!(here.take(&answer(30 - 8), MS(30_000)), None);
        assert!(here.take(&answer(30 - 7), MS(30_000)).is_some());
    }

    #[test]
    fn impossible_answer_gives_no_reading() {
        let mut here = Readings::default();
        here.next(MS(100), Timestamp::new(0), Vec::new).expect("one is due");
        let other = KnownClock { node: 3, wall_ms: i64::MIN, error_ms: u64::MAX };
        let answer = ClockReading { wall_ms: i64::MIN, number: 1, answers: 1, held_us: 0, others: vec![other] };
        for wrong in [
            ClockReading { answers: 0, ..answer.clone() },
            ClockReading { answers: 2, ..answer.clone() },
            ClockReading { held_us: 51_000, ..answer.clone() },
            ClockReading { held_us: u64::MAX, ..answer.clone() },
        ] {
            assert_eq!(here.take(&wrong, MS(150)), None, "{wrong:?}");
        }
        let peer = ClockEstimate { at_zero_ms: i64::MIN, error_ms: 27 };
        let others = vec![(NodeId::new(3), ClockEstimate { error_ms: i64::MAX, ..peer })];
        assert_eq!(here.take(&answer, MS(150)), Some(ReportedClocks { peer, others }));
    }
}
