//! Free space on the disks of peers, as their answers to heartbeats report it.
//!
//! Only a trim frees space, and a trim is an entry: it commits only after a majority has stored all earlier
//! appends. So a leader refuses appends while the voters with space are no majority. If they are a majority but
//! lag, the leader waits for them. Otherwise each commit would use up the last room of a follower that is nearly
//! full.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_protocol::{NodeId, ReplicaId};
use quipu_storage::journal::LowSpace;

use super::{Group, GroupStatus, Membership, Role};
use crate::machine::Machine;

/// Longest wait of an append for voters with space.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The last report of each peer. Clones share them.
#[derive(Clone, derive_more::Debug)]
#[debug("PeerSpace({:?})", _0.last)]
pub struct PeerSpace(Arc<Reports>);

struct Reports {
    clock: Arc<dyn Clock>,
    /// Age up to which a report shows that its node answers.
    max_age: Duration,
    /// Monotonic time of each peer's last report, and the shortage that it reported, if any.
    last: Mutex<BTreeMap<NodeId, (Duration, Option<LowSpace>)>>,
    /// True if any peer's last report shows low space. Each append reads this flag, without the lock.
    is_any_low: AtomicBool,
}

impl PeerSpace {
    pub(crate) fn new(clock: Arc<dyn Clock>, max_age: Duration) -> Self {
        Self(Arc::new(Reports { clock, max_age, last: Mutex::default(), is_any_low: AtomicBool::new(false) }))
    }

    pub(crate) fn record(&self, node: NodeId, low: Option<LowSpace>) {
        let mut last = self.0.last.lock();
        last.insert(node, (self.0.clock.monotonic(), low));
        self.0.is_any_low.store(last.values().any(|(_, low)| low.is_some()), Ordering::Relaxed);
    }

    /// The shortage in the last report of `node`, however old that is.
    pub fn low_space(&self, node: NodeId) -> Option<LowSpace> {
        if !self.is_any_low() {
            return None;
        }
        let (_, low) = *self.0.last.lock().get(&node)?;
        low
    }

    /// True if `node` has lately reported enough space.
    pub fn has_space(&self, node: NodeId) -> bool {
        let now = self.0.clock.monotonic();
        let last = self.0.last.lock();
        last.get(&node).is_some_and(|(at, low)| low.is_none() && now.saturating_sub(*at) < self.0.max_age)
    }

    /// True if the last report of any peer shows low space, however old it is.
    pub fn is_any_low(&self) -> bool {
        self.0.is_any_low.load(Ordering::Relaxed)
    }

    /// Returns a follower that lacks space, if the usable voters are no majority. A voter is usable if it is
    /// `leader`, or if it has lately reported enough space and `keeps_up`.
    pub fn needed_follower(
        &self,
        membership: &Membership,
        leader: ReplicaId,
        keeps_up: impl Fn(ReplicaId) -> bool,
    ) -> Option<(NodeId, LowSpace)> {
        for voters in &membership.voters {
            let mut usable = usize::from(voters.contains(&leader));
            let mut first_low = None;
            for &voter in voters.iter().filter(|voter| **voter != leader) {
                let Some(&node) = membership.replicas.get(&voter) else { continue };
                if self.has_space(node) && keeps_up(voter) {
                    usable += 1;
                }
                if first_low.is_none() {
                    first_low = self.low_space(node).map(|low| (node, low));
                }
            }
            if first_low.is_some() && usable <= voters.len() / 2 {
                return first_low;
            }
        }
        None
    }
}

impl<M: Machine> Group<M> {
    /// Waits until the voters with space have the entries that are committed now, if they are needed for a
    /// majority. Returns a follower that lacks space if that takes too long.
    pub async fn wait_for_voters_with_space(&self, space: &PeerSpace) -> Option<(NodeId, LowSpace)> {
        let committed = self.status().committed;
        let needed = || {
            let GroupStatus { role, membership, matched, .. } = self.status();
            let keeps_up = |voter| matched.get(&voter).is_some_and(|matched| *matched >= committed);
            space.needed_follower(&membership, self.key().replica, keeps_up).filter(|_| role == Role::Leader)
        };
        let caught_up = async {
            loop {
                // The watch begins before the check, so that it misses no change.
                let changes = self.status_changes();
                if needed().is_none() {
                    return;
                }
                quipu_protocol::point!("append-waits-for-voters-with-space");
                changes.await;
            }
        };
        match space.0.clock.timeout(CATCH_UP_TIMEOUT, caught_up).await {
            Ok(()) => None,
            Err(_) => needed(),
        }
    }
}
