//! Descriptions of holds.

use std::time::Duration;

use quipu_protocol::{Offset, Timestamp, UserName};

/// An active hold: a cursor keeps the records of its log from an offset on.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hold {
    /// Name of the cursor.
    pub cursor: String,
    /// User that has last committed or claimed the cursor; `None` without access control.
    pub owner: Option<UserName>,
    /// First offset that it keeps.
    pub offset: Offset,
    /// Time at which it ends unless the cursor is committed, on the clock of the log's leader.
    pub until: Timestamp,
}

/// A hold, and the size of the records that it keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HoldUsage {
    /// The hold.
    pub hold: Hold,
    /// Size of the batches from its offset to the log's end, in bytes.
    pub bytes: u64,
}

/// Present or last hold of a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorHold {
    /// Active, or the reason for its end.
    pub state: HoldState,
    /// Time without a commit or claim after which it ends.
    pub duration: Duration,
    /// Number by which a release names it.
    pub(crate) number: u64,
}

/// State of a hold. In all states but `Active`, its records may be trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HoldState {
    /// The log keeps its records from the cursor's position on.
    Active,
    /// It was released.
    Released,
    /// The cursor was not committed within the hold's duration.
    Expired,
    /// It kept more than the log's `max_hold_bytes`.
    TooManyBytes,
    /// A forced trim has deleted its records.
    Trimmed,
    /// It has ended for a reason that this client does not know, or its cursor is gone.
    Unknown,
}
