//! Names of the logs and groups that both a scenario and its workloads need.

/// The reader groups.
pub(crate) const GROUPS: [&str; 2] = ["billing", "audit"];
/// Prefix of the names of logs that groups read.
pub(crate) const SHARED: &str = "shared-";
/// The log that pipelines append to.
pub(crate) const OUTPUT: &str = "carried-over";
/// The log of the replicated state machine.
pub(crate) const REPLICATED: &str = "replicated";
/// The log of PostgreSQL's WAL.
pub(crate) const WAL: &str = "wal";
/// The log with work queues.
pub(crate) const JOBS: &str = "jobs";
/// The log of their dead letters.
pub(crate) const DEAD_LETTERS: &str = "jobs.dead";
/// Topic and number of each partition that Kafka's clients use.
pub(crate) const PARTITIONS: [(&str, i32); 3] = [("events", 0), ("events", 1), ("table", 0)];

/// The log that is compacted, or moved to the object store.
pub(crate) const ARCHIVED: &str = "archived";
