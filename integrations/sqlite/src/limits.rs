//! Sizes and bounds of this crate.

use std::time::Duration;

/// Size of a database page. It is part of the format of records and checkpoints.
pub(crate) const PAGE_BYTES: usize = 4_096;
/// Largest number of pages in one record.
pub(crate) const RECORD_PAGES: usize = 128;
/// Largest number of pages that one group of transactions may change: 1 GiB.
pub(crate) const MAX_GROUP_PAGES: usize = 262_144;
/// Largest number of records of one group.
pub(crate) const MAX_GROUP_RECORDS: usize = MAX_GROUP_PAGES / RECORD_PAGES;
/// Number of transactions that wait for the primary. Further callers wait for a place.
pub(crate) const QUEUED_TRANSACTIONS: usize = 4_096;
/// Time after which a group accepts no further transaction.
pub(crate) const GROUP_TIME: Duration = Duration::from_millis(20);
/// Time after which a running read keeps its copy from becoming the primary.
pub(crate) const LONG_READ: Duration = Duration::from_millis(250);
/// Extra time that a closure gets to return after its time limit has passed. Then its copy gives up the leadership.
pub(crate) const GRACE: Duration = Duration::from_secs(2);
/// Time for which a copy that has resigned leaves the election to the others.
pub(crate) const RESIGNATION_PAUSE: Duration = Duration::from_secs(2);
/// Number of times that `become_primary` deposes a primary before it gives up.
pub(crate) const HANDOVER_ATTEMPTS: usize = 4;
/// Largest number of idle connections for reads.
pub(crate) const IDLE_READERS: usize = 8;

const _: () = assert!(MAX_GROUP_PAGES.is_multiple_of(RECORD_PAGES));
