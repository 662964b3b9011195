//! Sends a consumer to a replica in its own rack (KIP-392). A node's rack is its zone.
//!
//! ```text
//!   consumer in zone b ── Fetch ──▶ leader in zone a     "read from node 2", and no records: a referral
//!                      ── Fetch ──▶ node 2 in zone b     records, until an error or the client's own timer
//!                      ── Fetch ──▶ leader in zone a     a referral again, or records
//! ```
//!
//! # Invariants
//! - Only a node outside of the consumer's rack refers it, and only to a node inside. So referrals form no circle.
//! - A consumer that comes back without progress is served here for a while. So it advances even if it cannot reach a
//!   replica that this node can.
//!
//! There is one exception to the first rule. librdkafka before version 2.1 ignores the refusals of a follower for 5
//! minutes. Such a *stuck* consumer is referred back to the leader.

use std::time::Duration;

use quipu_node::ReadFrom;
use quipu_protocol::Offset;

use crate::services::Metrics;

/// Time after which a replica is sought again, if the rack had none that is current.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// A consumer that comes back sooner than this without a record has not been able to stay.
const MIN_STAY: Duration = Duration::from_secs(1);
/// Time for which a consumer is served here after a referral has failed. It doubles with each further failure.
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// A consumer is stuck after so many refusals in a row, if they have lasted for [`MAX_REFUSED_TIME`].
const MAX_REFUSALS: u32 = 4;
/// This is longer than an election, during which every consumer is refused.
const MAX_REFUSED_TIME: Duration = Duration::from_secs(3);

/// The consumer's rack, compared with the zone of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Locality {
    /// The consumer names no rack.
    #[default]
    Unknown,
    SameZone,
    OtherZone,
}

impl Locality {
    pub(super) fn of(rack: &str, zone: &str) -> Self {
        if rack.is_empty() {
            Self::Unknown
        } else if rack == zone {
            Self::SameZone
        } else {
            Self::OtherZone
        }
    }

    /// A follower serves only the consumers in its zone. Others have outdated metadata, and have to find the leader.
    pub(super) const fn read_from(self) -> ReadFrom {
        match self {
            Self::SameZone => ReadFrom::CurrentReplica,
            Self::Unknown | Self::OtherZone => ReadFrom::Leader,
        }
    }

    /// Counts the `bytes` of a response's batches.
    pub(super) fn count(self, metrics: &Metrics, bytes: u64) {
        match self {
            Self::Unknown => metrics.fetches.unknown_zone_bytes.add(bytes),
            Self::SameZone => metrics.fetches.same_zone_bytes.add(bytes),
            Self::OtherZone => metrics.fetches.other_zone_bytes.add(bytes),
        }
    }
}

/// Decides when the consumer of one partition is referred. All times are monotonic.
#[derive(Default)]
pub(super) struct Referrals {
    /// The last referral, until the consumer comes back.
    last: Option<Referral>,
    /// Time before which the consumer is served here.
    next_at: Duration,
    /// Pause after the last failure; zero after a success.
    pause: Duration,
}

struct Referral {
    at: Duration,
    offset: Offset,
}

impl Referrals {
    /// Records that the consumer fetches here at `offset`. `has_records` is true if there are records at that offset.
    pub(super) fn on_fetch(&mut self, now: Duration, offset: Offset, has_records: bool) {
        let Some(last) = self.last.take() else { return };
        // Clients also come back when a timer expires. In a quiet partition they have then made no progress either.
        let has_failed = offset == last.offset && (has_records || now < last.at + MIN_STAY);
        self.pause = if has_failed { (2 * self.pause).clamp(MIN_PAUSE, MAX_PAUSE) } else { Duration::ZERO };
        self.next_at = now + self.pause;
    }

    /// Returns true if a replica in the consumer's rack is to be sought.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.next_at
    }

    pub(super) const fn on_referred(&mut self, now: Duration, offset: Offset) {
        self.last = Some(Referral { at: now, offset });
    }

    /// Records that the consumer's rack has no current replica.
    pub(super) fn on_none_found(&mut self, now: Duration) {
        self.next_at = now + SEARCH_INTERVAL;
    }
}

/// The responses in a row that have told the consumer of one partition to ask another node.
#[derive(Default)]
pub(super) struct Refusals {
    count: u32,
    /// Monotonic time of the first one.
    since: Duration,
}

impl Refusals {
    /// Counts a refusal. Returns true if the consumer does not react to them.
    pub(super) fn add(&mut self, now: Duration) -> bool {
        if self.count == 0 {
            self.since = now;
        }
        self.count = self.count.saturating_add(1);
        self.count >= MAX_REFUSALS && now >= self.since + MAX_REFUSED_TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECONDS: fn(u64) -> Duration = Duration::from_secs;

    /// Refers a consumer at offset 7, and lets it come back after `stay`. Returns the time for which it is then served here.
    fn pause_after(referrals: &mut Referrals, stay: Duration, offset: u64, has_records: bool) -> Duration {
        let referred_at = referrals.next_at;
        referrals.on_referred(referred_at, Offset::new(7));
        referrals.on_fetch(referred_at + stay, Offset::new(offset), has_records);
        referrals.next_at - (referred_at + stay)
    }

    #[test]
    fn consumer_that_gets_no_records_from_its_replica_is_served_here_for_ever_longer() {
        let mut referrals = Referrals::default();
        for expected in [5, 10, 20, 40, 80, 160, 300, 300] {
            assert_eq!(pause_after(&mut referrals, SECONDS(30), 7, true), SECONDS(expected));
        }
        assert_eq!(pause_after(&mut referrals, SECONDS(30), 8, true), Duration::ZERO);
        assert_eq!(pause_after(&mut referrals, SECONDS(30), 7, true), MIN_PAUSE);
    }

    #[test]
    fn consumer_of_a_quiet_partition_is_referred_again_unless_it_came_back_at_once() {
        let mut referrals = Referrals::default();
        assert_eq!(pause_after(&mut referrals, SECONDS(300), 7, false), Duration::ZERO);
        assert_eq!(pause_after(&mut referrals, Duration::from_millis(20), 7, false), MIN_PAUSE);
    }

    #[test]
    fn further_fetches_do_not_prolong_a_pause() {
        let mut referrals = Referrals::default();
        pause_after(&mut referrals, Duration::ZERO, 7, true);
        referrals.on_fetch(SECONDS(4), Offset::new(7), true);
        assert_eq!([4, 5].map(|now| referrals.is_due(SECONDS(now))), [false, true]);
    }

    #[test]
    fn consumer_is_stuck_only_after_several_refusals_over_some_seconds() {
        let verdicts = |seconds: [u64; 5]| {
            let mut refusals = Refusals::default();
            seconds.map(|now| refusals.add(SECONDS(now)))
        };
        assert_eq!(verdicts([10, 10, 11, 12, 13]), [false, false, false, false, true]);
        assert_eq!(verdicts([10, 20, 30, 31, 31]), [false, false, false, true, true]);
    }

    #[test]
    fn consumer_without_a_rack_is_not_in_the_zone_of_a_node_without_one() {
        assert_eq!(Locality::of("", "").read_from(), ReadFrom::Leader);
    }
}
