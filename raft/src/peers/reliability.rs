//! Determines which nodes keep failing, so that others lead in their place.
//!
//! Each node judges itself by its own [outages](Outage), and states the result in every message of its control streams.
//! So all nodes agree, and a node whose network fails does not blame its peers.
//!
//! ```text
//!   outages      ▓         ▓         ▓
//!   unreliable             ├─────────┴───────────────────┤
//!                          the second one                twice the time between two, and at least a minute
//! ```
//!
//! A single outage changes nothing, and neither does an orderly restart. No guarantee depends on this module.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::NodeId;
use quipu_protocol::environment::Clock;

/// Two outages that are further apart than this are unrelated.
const MAX_GAP: Duration = Duration::from_secs(10 * 60);
/// A node stays unreliable for this multiple of the time between two outages, so that it still is when the next is due.
const PROBATION_PER_GAP: u32 = 2;
/// Shortest time for which a node stays unreliable after an outage.
const MIN_PROBATION: Duration = Duration::from_secs(60);

/// A failure of a node that lasts long enough to cost its logs an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// Its process did not run: it was stopped, or its machine was swapping or suspended.
    Freeze,
    /// It received no message from any peer.
    Isolation,
    /// Its disk completed no write.
    DiskStall,
    /// Its process ended without a shutdown.
    Crash,
}

impl Outage {
    /// All kinds of outages.
    pub const ALL: [Self; 4] = [Self::Freeze, Self::Isolation, Self::DiskStall, Self::Crash];

    /// Returns the word for this kind in metrics and logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Freeze => "freeze",
            Self::Isolation => "isolation",
            Self::DiskStall => "disk_stall",
            Self::Crash => "crash",
        }
    }
}

/// The time for which a node is unreliable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probation {
    /// Time that is left, unless the node fails again.
    pub left: Duration,
    /// Kind of the last outage.
    pub last_outage: Outage,
}

/// The outages of this node, and the verdicts of its peers on themselves.
pub struct Reliability {
    me: NodeId,
    clock: Arc<dyn Clock>,
    record: Mutex<Record>,
    /// Number of control messages that peers have sent.
    messages: AtomicU64,
    /// The nodes that are unreliable. It includes this one.
    unreliable: Mutex<BTreeSet<NodeId>>,
    /// True unless `unreliable` is empty. Each append reads this flag, without the lock.
    is_any_unreliable: AtomicBool,
}

/// The outages of one node. All times are monotonic.
#[derive(Default)]
struct Record {
    /// Number of outages, indexed by their kind.
    counts: [u64; Outage::ALL.len()],
    /// The last outage, and the time of its end.
    last: Option<(Outage, Duration)>,
    unreliable_until: Duration,
}

impl Record {
    /// Adds an outage that has ended at `now`. `gap` is the time since the end of the previous one, if there was any.
    fn add(&mut self, outage: Outage, gap: Option<Duration>, now: Duration) {
        self.counts[outage as usize] += 1;
        self.last = Some((outage, now));
        if let Some(gap) = gap.filter(|gap| *gap <= MAX_GAP) {
            let probation = MIN_PROBATION.max(gap * PROBATION_PER_GAP);
            self.unreliable_until = self.unreliable_until.max(now + probation);
        }
    }

    fn since_last(&self, now: Duration) -> Option<Duration> {
        self.last.map(|(_, ended)| now.saturating_sub(ended))
    }

    fn probation(&self, now: Duration) -> Option<Probation> {
        let (last_outage, _) = self.last?;
        let left = self.unreliable_until.saturating_sub(now);
        (!left.is_zero()).then_some(Probation { left, last_outage })
    }
}

impl Reliability {
    pub(super) fn new(me: NodeId, clock: Arc<dyn Clock>) -> Self {
        Self {
            me,
            clock,
            record: Mutex::default(),
            messages: AtomicU64::new(0),
            unreliable: Mutex::default(),
            is_any_unreliable: AtomicBool::new(false),
        }
    }

    /// Records an outage of this node that has just ended.
    pub fn on_outage(&self, outage: Outage) {
        let now = self.clock.monotonic();
        let mut record = self.record.lock();
        let gap = record.since_last(now);
        record.add(outage, gap, now);
    }

    /// Records that this node starts after a crash. `gap` is the time since an earlier start after a crash.
    pub fn on_crash(&self, gap: Option<Duration>) {
        self.record.lock().add(Outage::Crash, gap, self.clock.monotonic());
    }

    /// Updates the verdict on this node from its outages, and returns true if it is unreliable. The node calls this
    /// once in each heartbeat interval.
    pub fn judge(&self) -> bool {
        let is_unreliable = self.probation().is_some();
        self.set(self.me, is_unreliable);
        is_unreliable
    }

    /// The probation of this node; `None` while it is reliable.
    pub fn probation(&self) -> Option<Probation> {
        self.record.lock().probation(self.clock.monotonic())
    }

    /// Number of this node's outages of one kind, since its process started.
    pub fn outages(&self, kind: Outage) -> u64 {
        self.record.lock().counts[kind as usize]
    }

    /// Number of control messages that peers have sent. It stands still while this node is isolated.
    pub fn messages(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    /// Returns true if `node`, which may be this one, keeps failing.
    pub fn is_unreliable(&self, node: NodeId) -> bool {
        self.is_any_unreliable.load(Ordering::Relaxed) && self.unreliable.lock().contains(&node)
    }

    /// Returns true if this node keeps failing, or a peer has reported that it does.
    pub fn is_any_unreliable(&self) -> bool {
        self.is_any_unreliable.load(Ordering::Relaxed)
    }

    /// Returns true if this node keeps failing.
    pub fn is_self_unreliable(&self) -> bool {
        self.is_unreliable(self.me)
    }

    /// Records a control message of `peer`, with its verdict on itself.
    pub(super) fn on_message(&self, peer: NodeId, is_unreliable: bool) {
        self.messages.fetch_add(1, Ordering::Relaxed);
        if self.is_unreliable(peer) != is_unreliable {
            self.set(peer, is_unreliable);
        }
    }

    /// Forgets a node that has left the cluster.
    pub(super) fn forget(&self, peer: NodeId) {
        self.set(peer, false);
    }

    fn set(&self, node: NodeId, is_unreliable: bool) {
        let mut unreliable = self.unreliable.lock();
        if is_unreliable {
            unreliable.insert(node);
        } else {
            unreliable.remove(&node);
        }
        self.is_any_unreliable.store(!unreliable.is_empty(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seconds of probation that are left after outages at these seconds.
    fn probation_after(outages: &[u64]) -> Option<u64> {
        let mut record = Record::default();
        let mut now = Duration::ZERO;
        for second in outages {
            now = Duration::from_secs(*second);
            record.add(Outage::Freeze, record.since_last(now), now);
        }
        record.probation(now).map(|probation| probation.left.as_secs())
    }

    #[test]
    fn single_and_rare_outages_cause_no_probation() {
        assert_eq!(probation_after(&[5]), None);
        assert_eq!(probation_after(&[5, 606, 1_207]), None);
    }

    #[test]
    fn probation_lasts_beyond_the_next_outage_that_is_due() {
        assert_eq!(probation_after(&[0, 6]), Some(60));
        assert_eq!(probation_after(&[0, 300]), Some(600));
        assert_eq!(probation_after(&[0, 300, 306]), Some(594), "a quick outage does not shorten it");
    }
}
