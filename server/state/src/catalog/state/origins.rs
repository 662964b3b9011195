//! The clusters from which a cluster was recovered, and the records that it
//! shares with them.
//!
//! ```text
//!   origin      0 … 41 │ 42 … 45         │ 46 …  lost
//!   recovered   0 … 41 │ 42 … 45         │ 46 …  other records
//!               shared └ committed end   └ end
//! ```
//!
//! An *origin* is the cluster whose disk was used for a recovery. The records before the committed end are the same in
//! both clusters. The disk also had the records up to the end, but did not know them as committed, so the origin may
//! have replaced them later.

use std::collections::BTreeMap;

use quipu_formats::stored;
use quipu_protocol::{ClusterId, LogId, Offset, Timestamp};

use super::LeaderEpoch;

/// Number of origins that a cluster keeps. Positions from older ones are refused.
pub(in crate::catalog) const MAX_ORIGINS: usize = 16;

/// A cluster from which this one was recovered, directly or by way of others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Id of the former cluster.
    pub cluster: ClusterId,
    /// Time of the recovery.
    pub recovered_at: Timestamp,
    /// All ids, epochs and generations that were issued after the recovery are above this number.
    pub numbered_after: u64,
    /// Leader epoch that the recovery has given to all logs.
    pub leader_epoch: LeaderEpoch,
    /// For each log, the part of the former cluster's records that was recovered.
    pub logs: BTreeMap<LogId, Survived>,
}

/// Records of a log that survived a recovery. Invariant: `committed_end <= end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Survived {
    /// End of the records that were known as committed.
    pub committed_end: Offset,
    /// End of all records.
    pub end: Offset,
}

impl Origin {
    /// Returns the part of `log` that survived. Both ends are 0 if the log was lost, or was created after the recovery.
    pub fn survived(&self, log: LogId) -> Survived {
        self.logs.get(&log).copied().unwrap_or_default()
    }

    /// Lowers the ends of each log to what has also survived a `later` recovery.
    pub(in crate::catalog) fn limit_to(&mut self, later: &Self) {
        for (log, survived) in &mut self.logs {
            let end = later.survived(*log).end;
            *survived = Survived { committed_end: survived.committed_end.min(end), end: survived.end.min(end) };
        }
    }

    pub(super) fn to_stored(&self) -> stored::Origin {
        let log = |(log, survived): (&LogId, &Survived)| stored::SurvivedLog {
            log: log.get(),
            committed_end: survived.committed_end.get(),
            end: survived.end.get(),
        };
        stored::Origin {
            cluster_id: self.cluster.get(),
            recovered_at: self.recovered_at.get(),
            numbered_after: self.numbered_after,
            leader_epoch: self.leader_epoch.get(),
            logs: self.logs.iter().map(log).collect(),
        }
    }

    pub(super) fn from_stored(origin: stored::Origin) -> Self {
        let log = |survived: stored::SurvivedLog| {
            let committed_end = Offset::new(survived.committed_end.min(survived.end));
            (LogId::new(survived.log), Survived { committed_end, end: Offset::new(survived.end) })
        };
        Self {
            cluster: ClusterId::new(origin.cluster_id),
            recovered_at: Timestamp::new(origin.recovered_at),
            numbered_after: origin.numbered_after,
            leader_epoch: LeaderEpoch::from_stored(origin.leader_epoch),
            logs: origin.logs.into_iter().map(log).collect(),
        }
    }
}
