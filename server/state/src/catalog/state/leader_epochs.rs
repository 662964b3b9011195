//! Leader epochs, by which Kafka's consumers notice that records they have read are gone (KIP-320).
//!
//! Kafka raises a partition's epoch with each election, because a new leader may drop records. An election of Raft drops
//! no committed record, and consumers read no others. So an epoch names one *history* of a log here, and changes only
//! if an offset may have got another meaning:
//!
//! ```text
//!   epoch 310   0 … 41 │ 42 … 45   lost            from the log's creation
//!   epoch 975   0 … 41 │ 42 …      other records   from a recovery
//!                      └ a position of epoch 310 is valid up to here
//! ```
//!
//! A log that is created again under its name, or is restored from a backup, also has a higher epoch than before.
//!
//! Clients ignore metadata with a lower epoch than one that they have seen. So epochs follow the clock. That orders them
//! also across clusters that know nothing of each other, such as two recoveries from one copy.

use quipu_protocol::{LogId, Offset, Timestamp};

use super::Catalog;

/// Start of the year 2020, in seconds since 1970. Counted from there, epochs last for more than 60 years.
const CLOCK_START_SECONDS: i64 = 1_577_836_800;

/// Highest epoch that a clock yields. The rest of the range remains for a cluster whose clock was wrong.
const MAX_FROM_CLOCK: i32 = 2_100_000_000;

/// Largest lead over the clock that deletions cause. Otherwise a program that creates and deletes logs in a loop would
/// use up all epochs.
const MAX_LEAD_SECONDS: i32 = 3_600;

/// The number of one history of a log. Invariant: It is at least [`LeaderEpoch::FIRST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderEpoch(i32);

/// The relation of the history that an epoch names to a log's present one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ancestry {
    /// The epoch is not older than the log's own.
    Present,
    /// A recovery has ended the epoch.
    Recovered {
        /// End of the records that are certainly the same in both histories.
        shared_end: Offset,
    },
    /// The epoch belongs to an earlier log of this name. Only records that were restored from a backup are the same.
    EarlierLog {
        /// End of the records that all recoveries since have kept; `None` if there was no recovery.
        survived_end: Option<Offset>,
    },
}

impl LeaderEpoch {
    /// The lowest epoch. Apache Kafka counts elections from 0, so that its epochs can be told from ours.
    pub const FIRST: Self = Self(100_000_000);

    /// Returns `None` for a number that is no epoch of Quipu, such as −1 or an epoch of Apache Kafka.
    pub fn new(number: i32) -> Option<Self> {
        (number >= Self::FIRST.0).then_some(Self(number))
    }

    /// The number in Kafka's protocol.
    pub const fn get(self) -> i32 {
        self.0
    }

    pub(super) fn from_stored(number: i32) -> Self {
        Self::new(number).unwrap_or(Self::FIRST)
    }

    /// Returns the epoch that a history gets if it begins at `time`.
    fn at(time: Timestamp) -> Self {
        let seconds = (time.get() / 1_000 - CLOCK_START_SECONDS).max(0);
        let number = i32::try_from(i64::from(Self::FIRST.0) + seconds).unwrap_or(MAX_FROM_CLOCK);
        Self(number.min(MAX_FROM_CLOCK))
    }

    const fn plus(self, count: i32) -> Self {
        Self(self.0.saturating_add(count))
    }
}

impl Catalog {
    /// The present epoch of `log`; `None` if the log does not exist.
    pub fn leader_epoch(&self, log: LogId) -> Option<LeaderEpoch> {
        let first = self.logs.get(&log)?.first_leader_epoch;
        Some(self.origins.last().map_or(first, |origin| first.max(origin.leader_epoch)))
    }

    /// Compares the history of `epoch` with the present one of `log`. Returns `None` if the log does not exist.
    pub fn ancestry(&self, log: LogId, epoch: LeaderEpoch) -> Option<Ancestry> {
        let first = self.logs.get(&log)?.first_leader_epoch;
        let later_origins = self.origins.iter().filter(|origin| origin.leader_epoch > epoch.max(first));
        // The former cluster may have replaced the records after the committed end, so these do not count as shared.
        let survived_end = later_origins.map(|origin| origin.survived(log).committed_end).min();
        if epoch < first {
            return Some(Ancestry::EarlierLog { survived_end });
        }
        Some(survived_end.map_or(Ancestry::Present, |shared_end| Ancestry::Recovered { shared_end }))
    }

    /// Returns the epoch for a recovery at the time `now`. It is above the epochs of all logs.
    pub fn unissued_leader_epoch(&self, now: Timestamp) -> LeaderEpoch {
        self.new_leader_epoch().plus(1).max(LeaderEpoch::at(now))
    }

    /// Returns the epoch of a log that is created now. It never decreases, so no log has a higher one.
    pub(super) fn new_leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch::at(self.time).max(self.min_leader_epoch)
    }

    /// Prepares the removal of `log`: a successor of the same name gets a higher epoch, even within the same second.
    pub(super) fn retire_leader_epoch(&mut self, log: LogId) {
        let Some(retired) = self.leader_epoch(log) else { return };
        let limit = LeaderEpoch::at(self.time).plus(MAX_LEAD_SECONDS);
        self.min_leader_epoch = self.min_leader_epoch.max(retired.plus(1).min(limit));
    }
}
