//! The clusters from which a cluster was recovered, and the records that it
//! shares with them.
//!
//! ```text
//!   origin      0 … 41 │ 42 … 45         │ 46 …  lost
//!   recovered   0 … 41 │ 42 … 45         │ 46 …  other records
//!               shared └ committed end   └ end
//! ```
//!
//! Between the two ends are entries that the recovered disk did not know as committed. The origin
//! may have replaced them.

use std::collections::BTreeMap;

use quipu_formats::stored;
use quipu_protocol::{ClusterId, LogId, Offset, Timestamp};

/// Number of origins that a cluster keeps. Positions from older ones are refused.
pub(in crate::catalog) const MAX_ORIGINS: usize = 16;

/// A cluster from which this one was recovered, directly or by way of others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Its id.
    pub cluster: ClusterId,
    /// Time of the recovery.
    pub recovered_at: Timestamp,
    /// Numbers that were issued after the recovery are higher.
    pub numbered_after: u64,
    /// Logs with records from that cluster.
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
    /// Records of `log` that survived; none if it was lost, or created later.
    pub fn survived(&self, log: LogId) -> Survived {
        self.logs.get(&log).copied().unwrap_or_default()
    }

    /// Removes the records that were lost in a `later` recovery.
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
            logs: origin.logs.into_iter().map(log).collect(),
        }
    }
}
