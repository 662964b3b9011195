//! Compares a node's wall clock with the clocks of its peers.
//!
//! ```text
//!   skew = this node's wall clock − median of its peers' wall clocks
//! ```
//!
//! A leader with a wrong clock would trim recent records by age, and expire producers that are
//! about to retry. A node whose clock may differ from the median by more than a bound therefore
//! trims nothing by age, and stamps commands with the median's time.
//!
//! The comparison cannot help a node without peers, nor nodes that share one machine's clock. A [`Stamp`] therefore
//! also says for how long the clock has run without a jump. A log advances its own time by at most that duration.
//!
//! Readings of a peer's wall clock are stored relative to this node's monotonic clock. A jump
//! of this node's own wall clock is therefore noticed at the next check, without a request to
//! any peer.
//!
//! Invariant: A leader whose clock may differ from the median of its peers by more than a limit trims nothing by age,
//! and uses the median as its time.

mod medians;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::peer::KnownClock;
use quipu_protocol::environment::Clock;
use quipu_protocol::{NodeId, Timestamp};

use medians::Medians;

/// A peer's clock is ignored once its last reading is older than this.
const READING_EXPIRES_AFTER: Duration = Duration::from_secs(60);

/// The best reading of a peer's clock is kept for this time. Then the next one replaces it,
/// even if its error is larger.
const BEST_READING_LIFETIME: Duration = Duration::from_secs(10);

// A reading always replaces one that has expired.
const _: () = assert!(BEST_READING_LIFETIME.as_millis() < READING_EXPIRES_AFTER.as_millis());

/// Largest change of the stamps that does not count as a jump. It is large enough for a switch between this node's
/// clock and the peers' median.
const MAX_STEP: Duration = Duration::from_secs(60);

/// A node's clock, compared with its peers' clocks. Clones share one state.
#[derive(Clone, derive_more::Debug)]
#[debug("NodeClock {{ max_skew: {:?}, .. }}", self.inner.max_skew)]
pub struct NodeClock {
    inner: Arc<Inner>,
}

struct Inner {
    clock: Arc<dyn Clock>,
    max_skew: Duration,
    known: Mutex<PeerClocks>,
}

struct PeerClocks {
    /// True if the cluster has other nodes.
    has_peers: bool,
    clocks: BTreeMap<NodeId, PeerClock>,
    /// The medians of `clocks`, and the monotonic time after which their oldest reading expires. `None` once `clocks`
    /// has changed.
    medians: Option<(Medians, Duration)>,
    /// True if the last log message reported that the clocks differ too much.
    is_skew_reported: bool,
    jumps: JumpDetector,
}

/// Detects jumps of the stamps relative to this node's monotonic clock.
#[derive(Clone, Copy, Debug)]
struct JumpDetector {
    /// Monotonic time of the last jump, or of the start.
    since: Duration,
    /// Last stamp minus its monotonic time, in milliseconds since 1970.
    at_zero_ms: i64,
}

/// Time that a leader puts into a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Time of the wall clock, or the median of the peers' clocks.
    pub at: Timestamp,
    /// Time since the last known jump of the clock, in milliseconds. At most the time since the
    /// node's start.
    pub steady_ms: u64,
}

/// A peer's clock, and the time of its last reading.
#[derive(Clone, Copy, Debug)]
struct PeerClock {
    /// Monotonic time of the last reading, even if its estimate was not kept.
    at: Duration,
    /// Best recent estimate, its source, and the time at which it was received.
    estimate: ClockEstimate,
    source: Source,
    received: Duration,
}

/// Source of an estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The peer itself.
    Direct,
    /// Another node that has read the peer's clock.
    Relayed,
}

/// Estimate of a peer's wall clock at the moment at which this node's monotonic clock was zero,
/// in milliseconds since 1970, and its largest error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockEstimate {
    pub(crate) at_zero_ms: i64,
    pub(crate) error_ms: i64,
}

/// Difference between a node's wall clock and the median of its peers' clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skew {
    /// There are no peers.
    Alone,
    /// No peer has reported its clock recently.
    Unmeasured,
    /// The clock is ahead of the median.
    Ahead {
        /// Most likely difference in milliseconds; negative if the clock is behind.
        ms: i64,
        /// Largest possible difference in milliseconds.
        at_most_ms: u64,
    },
}

impl NodeClock {
    /// The clock of a node without peers.
    pub fn alone(clock: Arc<dyn Clock>) -> Self {
        Self::among_peers(clock, Duration::MAX)
    }

    /// The clock of a node with peers. The node uses its own time while that differs from the
    /// peers' median by at most `max_skew`.
    pub fn among_peers(clock: Arc<dyn Clock>, max_skew: Duration) -> Self {
        let now = clock.monotonic();
        let jumps = JumpDetector { since: now, at_zero_ms: at_zero(clock.wall(), now) };
        let clocks = BTreeMap::new();
        let known = PeerClocks { has_peers: false, clocks, medians: None, is_skew_reported: false, jumps };
        Self { inner: Arc::new(Inner { clock, max_skew, known: Mutex::new(known) }) }
    }

    /// Records that there are other nodes.
    pub(crate) fn expect_peers(&self) {
        self.inner.known.lock().has_peers = true;
    }

    /// Forgets the clock of a node that has left the cluster.
    pub(crate) fn forget(&self, peer: NodeId, has_other_peers: bool) {
        let mut known = self.inner.known.lock();
        known.clocks.remove(&peer);
        known.medians = None;
        known.has_peers = has_other_peers;
    }

    /// Records a reading of a peer's clock that arrived now. A peer reports the clocks of all nodes at once, so this
    /// does no work for the other clocks.
    pub(crate) fn record(&self, peer: NodeId, estimate: ClockEstimate, source: Source) {
        let now = self.inner.clock.monotonic();
        let mut known = self.inner.known.lock();
        known.medians = None;
        let clock = known.clocks.entry(peer).or_insert(PeerClock { at: now, estimate, source, received: now });
        clock.at = now;
        let is_at_least_as_precise = estimate.error_ms <= clock.estimate.error_ms;
        let best_is_outdated = now.saturating_sub(clock.received) > BEST_READING_LIFETIME;
        if is_at_least_as_precise || best_is_outdated {
            clock.estimate = estimate;
            clock.source = source;
            clock.received = now;
        }
    }

    /// Returns the present time of each peer's clock that this node has recently read directly. Other nodes receive
    /// these readings as [`Source::Relayed`].
    pub(crate) fn readings(&self, now: Duration) -> Vec<KnownClock> {
        let now_ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
        let known = self.inner.known.lock();
        let direct = known.clocks.iter().filter(|(_, clock)| {
            clock.source == Source::Direct && now.saturating_sub(clock.at) <= BEST_READING_LIFETIME
        });
        let readings = direct.map(|(node, clock)| KnownClock {
            node: node.get(),
            wall_ms: clock.estimate.at_zero_ms.saturating_add(now_ms),
            error_ms: clock.estimate.error_ms.unsigned_abs(),
        });
        readings.collect()
    }

    /// Compares the clock with its peers' clocks now. A change between agreement and
    /// disagreement is logged.
    pub fn skew(&self) -> Skew {
        self.measure(self.inner.clock.wall()).0
    }

    /// Skew of the clock if it shows `wall`, and the number of peers with a recent reading.
    fn measure(&self, wall: Timestamp) -> (Skew, usize) {
        let mut known = self.inner.known.lock();
        if !known.has_peers {
            return (Skew::Alone, 0);
        }
        let now = self.inner.clock.monotonic();
        let Some(medians) = known.medians(now) else { return (Skew::Unmeasured, 0) };
        let peers = medians.peers;
        let skew = medians.skew(at_zero(wall, now));
        let is_apart = self.is_apart(skew);
        let is_news = known.is_skew_reported != is_apart;
        known.is_skew_reported = is_apart;
        drop(known);
        if let Skew::Ahead { ms, at_most_ms } = skew
            && is_news
        {
            let bound_ms = self.inner.max_skew.as_millis();
            if is_apart {
                tracing::warn!(
                    ahead_ms = ms,
                    at_most_ms,
                    bound_ms,
                    peers,
                    "this node's clock differs too much from its peers' clocks: records are not trimmed by age \
                     here"
                );
            } else {
                tracing::info!(ahead_ms = ms, at_most_ms, peers, "this node's clock agrees with its peers' again");
            }
        }
        (skew, peers)
    }

    /// True if records must not be trimmed by this clock: it may differ too much from its
    /// peers', or no peer has reported its clock.
    pub fn is_untrusted(&self) -> bool {
        let skew = self.skew();
        skew == Skew::Unmeasured || self.is_apart(skew)
    }

    /// Returns the time for a command: the wall clock's, or the median of the peers while the
    /// two differ too much. With one peer nobody can tell which of the two clocks is right, so
    /// the earlier time is used: it does less harm.
    pub fn stamp(&self) -> Stamp {
        let wall = self.inner.clock.wall();
        let at = match self.measure(wall) {
            (skew @ Skew::Ahead { ms, .. }, peers) if self.is_apart(skew) => {
                let ahead = if peers < 2 { ms.max(0) } else { ms };
                Timestamp::new(wall.get().saturating_sub(ahead))
            }
            _ => wall,
        };
        let now = self.inner.clock.monotonic();
        let at_zero_ms = at_zero(at, now);
        let (since, jumped_ms) = {
            let mut known = self.inner.known.lock();
            let jumps = &mut known.jumps;
            let step = at_zero_ms.saturating_sub(jumps.at_zero_ms);
            jumps.at_zero_ms = at_zero_ms;
            let has_jumped = u128::from(step.unsigned_abs()) > MAX_STEP.as_millis();
            if has_jumped {
                jumps.since = now;
            }
            (jumps.since, has_jumped.then_some(step))
        };
        if let Some(jumped_ms) = jumped_ms {
            tracing::warn!(jumped_ms, "this node's clock has jumped: logs do not count the jump as time");
        }
        Stamp { at, steady_ms: u64::try_from(now.saturating_sub(since).as_millis()).unwrap_or(u64::MAX) }
    }

    /// True if the clock may differ from the peers' median by more than the allowed skew.
    fn is_apart(&self, skew: Skew) -> bool {
        matches!(skew, Skew::Ahead { at_most_ms, .. } if u128::from(at_most_ms) > self.inner.max_skew.as_millis())
    }
}

impl PeerClocks {
    /// Returns the medians of the clocks that have a recent reading at `now`; `None` if no clock has one.
    fn medians(&mut self, now: Duration) -> Option<Medians> {
        if let Some((medians, valid_until)) = self.medians
            && now <= valid_until
        {
            return Some(medians);
        }
        self.clocks.retain(|_, clock| now.saturating_sub(clock.at) <= READING_EXPIRES_AFTER);
        let oldest = self.clocks.values().map(|clock| clock.at).min()?;
        let estimates: Vec<ClockEstimate> = self.clocks.values().map(|clock| clock.estimate).collect();
        let medians = Medians::of(&estimates)?;
        self.medians = Some((medians, oldest + READING_EXPIRES_AFTER));
        Some(medians)
    }
}

/// Wall-clock time at the monotonic time zero, if the clock shows `wall` at `now`.
fn at_zero(wall: Timestamp, now: Duration) -> i64 {
    wall.get().saturating_sub(i64::try_from(now.as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests;
