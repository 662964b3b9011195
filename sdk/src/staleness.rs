//! Barriers, and the age of local reads.

use std::time::Duration;

use quipu_protocol::{LogId, Offset, OffsetRange, v1};

use crate::wire::FromMessage;

/// A barrier in a log. Every record that was acknowledged before the call of
/// [`Client::barrier`](crate::Client::barrier) lies before its end. A reader with
/// [`ReaderConfig::after`](crate::ReaderConfig::after) returns all of them, on any replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Barrier {
    /// Id of the log. The barrier does not apply to a later log of the same name. 0 stands for any
    /// log of the name.
    pub log: LogId,
    /// The log's end at the time of the barrier, or a later offset.
    pub end: Offset,
}

/// Upper bound for the age of a replica's data, as far as the replica can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Staleness {
    /// Highest end that the log's leader has reported to the replica, or the replica's own end if
    /// that is higher.
    pub leader_end: Offset,
    /// Upper bound: every record that was acknowledged longer than this before the answer is
    /// included. Does not count the time that the answer took to arrive. `None` if it is unknown,
    /// since no leader with a majority has contacted the replica since it started.
    pub age: Option<Duration>,
}

/// Offsets of one replica's own copy of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalOffsets {
    /// The offsets that the replica has applied. They are committed, but the newest may be missing.
    pub range: OffsetRange,
    /// Upper bound for the age of the data.
    pub staleness: Staleness,
}

impl FromMessage<v1::Staleness> for Staleness {
    fn of(staleness: v1::Staleness) -> Self {
        let v1::Staleness { leader_end, age_ms } = staleness;
        Self { leader_end: Offset::new(leader_end), age: age_ms.map(Duration::from_millis) }
    }
}
