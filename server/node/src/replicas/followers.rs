//! Lets a follower serve the readers in its own zone, so that their records do not cross zones.
//!
//! A follower applies only committed entries, so its records are never wrong. But it may lack the newest ones, and a reader
//! must not wait at a replica that gets none. So a follower serves readers only while it is *current*:
//!
//! - It is neither joining nor returning: see [`readiness`](crate::readiness).
//! - If it runs, it had all acknowledged records at most two election timeouts ago. That outlasts an election.
//! - If it sleeps, no peer is known to have newer entries. A waiting reader asks the peers, as [`ranges`](super::ranges)
//!   describes.
//!
//! Invariant: A follower never returns a confirmed range that excludes the reader's offset. Another follower may have
//! applied records before the leader has, so only the leader's barrier proves that an offset does not exist.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{LogId, Offset, point};
use quipu_state::log::{LogRange, LogReplica};

use super::Replicas;
use crate::table::RunState;

/// The replicas from which a reader may read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// The leader, or a sleeping replica that has all entries.
    #[default]
    Leader,
    /// Also a follower that is current.
    CurrentReplica,
}

impl Replicas {
    /// Returns true if the local replica of `log` is current. Asks no other node.
    pub(crate) fn is_current(&self, log: LogId) -> bool {
        let here = self.table.lock().get(log);
        match here.map(|here| here.state) {
            Some(RunState::Running(replica)) => !self.time_until_outdated(&replica).is_zero(),
            Some(RunState::Asleep(_)) => {
                let is_behind = self.table.lock().sleeper(log).is_some_and(|sleeper| sleeper.is_behind);
                !is_behind && !self.is_absent(log)
            }
            _ => false,
        }
    }

    /// Waits until `replica` is not current any more.
    pub(super) async fn wait_until_outdated(&self, replica: &LogReplica) {
        loop {
            let time_left = self.time_until_outdated(replica);
            if time_left.is_zero() {
                return;
            }
            self.context.clock().sleep(time_left).await;
        }
    }

    /// Confirms the range of a follower that runs. Returns `None` if it is not current, or if a read cannot begin at
    /// `offset`.
    pub(crate) async fn follower_range(self: &Arc<Self>, log: LogId, offset: Offset) -> Option<LogRange> {
        let here = self.table.lock().get(log)?;
        let RunState::Running(replica) = here.state else { return None };
        let catch_up = self.context.clock().timeout(self.max_age(), replica.group().catch_up());
        tokio::select! {
            biased;
            // The log may have fallen asleep, and then the peers confirm the range.
            _ = replica.group().stopped() => return Box::pin(self.confirmed_range(log)).await,
            () = self.wait_until_outdated(&replica) => return None,
            caught_up = catch_up => caught_up.ok()?,
        }
        point!("range-confirmed-by-a-follower");
        Some(replica.log_range()).filter(|range| range.admits(offset))
    }

    /// Time for which `replica` stays current if no further heartbeat arrives; zero if it is not current.
    fn time_until_outdated(&self, replica: &LogReplica) -> Duration {
        if self.is_absent(replica.group().key().group) {
            return Duration::ZERO;
        }
        // A replica that has just woken up does not know its age before the first heartbeats.
        let started = replica.activity().started();
        let as_of = replica.group().staleness().as_of.map_or(started, |as_of| as_of.max(started));
        (as_of + self.max_age()).saturating_sub(self.context.clock().monotonic())
    }

    /// Largest age of a current replica's state.
    fn max_age(&self) -> Duration {
        2 * self.context.config().group.election_max
    }

    fn is_absent(&self, log: LogId) -> bool {
        let logs = self.table.lock();
        logs.joining.contains(&log) || logs.returning.contains(&log)
    }
}
