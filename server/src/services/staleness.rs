//! The conditions with which a reader limits how outdated a replica's answers may be.
//!
//! There are two conditions, each with its own error. `at_least` is an offset up to which the replica must have applied
//! the log, and the read waits for that. `max_age_ms` limits the time by which a local replica may be behind its
//! leader.

use std::time::Duration;

use quipu_node::LogReader;
use quipu_protocol::{LogName, Offset, v1};

use super::{Shared, error_mapping, shutting_down};

/// Consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// State that this node's replica has applied: committed, but maybe not the newest.
    Local,
    /// Everything that was acknowledged before the request, or more. Needs the leader.
    Linearizable,
}

impl Consistency {
    /// Converts a request's field `consistency`. Default: linearizable.
    pub(super) fn of(number: i32) -> Result<Self, v1::Error> {
        match v1::Consistency::try_from(number) {
            Ok(v1::Consistency::Unspecified | v1::Consistency::Linearizable) => Ok(Self::Linearizable),
            Ok(v1::Consistency::Local) => Ok(Self::Local),
            Err(_) => Err(v1::Error::invalid_argument("consistency", format!("unknown value {number}"))),
        }
    }
}

/// Conditions that a reader sets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadConditions {
    at_least: Offset,
    wait: Duration,
    max_age_ms: Option<u64>,
}

impl ReadConditions {
    /// Requires everything before `at_least`, for which a read waits up to `wait_ms`, and no answer
    /// older than `max_age_ms`.
    pub(crate) fn new(
        consistency: Consistency,
        at_least: Offset,
        wait_ms: u32,
        max_age_ms: Option<u64>,
    ) -> Result<Self, v1::Error> {
        let wait = super::wait(wait_ms)?;
        if max_age_ms.is_some() && consistency != Consistency::Local {
            return Err(v1::Error::invalid_argument("max_age_ms", "only local reads have an age"));
        }
        Ok(Self { at_least, wait, max_age_ms })
    }

    /// Waits until `replica` has applied everything before the required offset. Fails if it has not
    /// in time.
    pub(super) async fn wait_until_applied(
        &self,
        shared: &Shared,
        name: &LogName,
        replica: &mut LogReader,
    ) -> Result<(), v1::Error> {
        let Some(last) = self.at_least.get().checked_sub(1).map(Offset::new) else { return Ok(()) };
        if replica.view().range().end() > last {
            return Ok(());
        }
        let applied = async {
            tokio::select! {
                biased;
                waited = replica.wait_past(last) => {
                    waited.map_err(|reason| error_mapping::of_stopped(&shared.node, name, &reason))
                }
                () = shared.shutdown.cancelled() => Err(shutting_down()),
            }
        };
        if let Ok(outcome) = shared.environment.clock.timeout(self.wait, applied).await {
            return outcome;
        }

        // The wait ends only for readable records. Records after an open transaction are applied but not readable, so
        // the condition may hold although the wait has timed out.
        let end = replica.view().range().end();
        if end > last { Ok(()) } else { Err(v1::Error::not_yet_applied(shared.node_id, self.at_least, end)) }
    }

    /// Returns the staleness of `replica` before a read. Fails if answers may be older than allowed.
    pub(super) async fn check_age(
        &self,
        shared: &Shared,
        replica: &mut LogReader,
    ) -> Result<quipu_raft::Staleness, v1::Error> {
        let Some(max_age_ms) = self.max_age_ms else { return Ok(replica.staleness()) };
        replica.keep_awake().await;
        replica.catch_up(Duration::from_millis(max_age_ms)).await;
        let before = replica.staleness();
        let v1::Staleness { leader_end, age_ms } = of(shared, before);
        if age_ms.is_some_and(|age| age <= max_age_ms) {
            return Ok(before);
        }
        let node = shared.node_id.get();
        let end = replica.view().range().end().get();
        Err(v1::Error::too_stale(v1::TooStale { node, max_age_ms, age_ms, end, leader_end: leader_end.max(end) }))
    }
}

/// Returns the staleness of an answer that is sent now. `before` is the replica's staleness from before the read.
pub(super) fn of(shared: &Shared, before: quipu_raft::Staleness) -> v1::Staleness {
    let now = shared.environment.clock.monotonic();
    let age = before.as_of.map(|as_of| now.saturating_sub(as_of));
    // The age is rounded up, so that no answer seems younger than it is.
    let age_ms = age.map(|age| u64::try_from(age.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX));
    v1::Staleness { leader_end: before.reach, age_ms }
}
