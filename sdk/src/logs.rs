//! Descriptions of logs.

use quipu_protocol::{LogId, LogName, NodeId, Offset, OffsetRange, ReplicaId, RetentionDelay, Term, Timestamp};

use crate::LogConfig;

/// Result of changing a log's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AlteredLog {
    /// The log with its new configuration.
    pub log: LogSummary,
    /// False if it had this configuration already.
    pub changed: bool,
}

/// A log's name, id and configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSummary {
    /// Its name.
    pub name: LogName,
    /// Its id, never reused.
    pub id: LogId,
    /// Its configuration.
    pub config: LogConfig,
    /// True if nobody has chosen its number of replicas, and that will still grow with the cluster.
    pub replicas_will_grow: bool,
}

impl LogSummary {
    /// Creates the summary of a log whose number of replicas is fixed. Tests of programs need this.
    pub const fn new(name: LogName, id: LogId, config: LogConfig) -> Self {
        Self { name, id, config, replicas_will_grow: false }
    }

    /// Returns the configuration that creates an equal log. It leaves `replicas` unset if their number is still to grow
    /// with the cluster.
    pub fn definition(&self) -> LogConfig {
        let replicas = if self.replicas_will_grow { None } else { self.config.replicas };
        LogConfig { replicas, ..self.config }
    }
}

/// The first record at or after a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAt {
    /// Its offset. The log's end if there is no such record yet.
    pub offset: Offset,
    /// Its timestamp. `None` if there is no such record yet.
    pub timestamp: Option<Timestamp>,
}

/// Result of creating a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CreatedLog {
    /// The log.
    pub log: LogSummary,
    /// False if it existed already with an equal configuration. An earlier attempt of the same call may have created it,
    /// if that attempt got no answer in time.
    pub created: bool,
}

/// Description of a log and its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogDescription {
    /// The log.
    pub log: LogSummary,
    /// Offsets that can be read.
    pub range: OffsetRange,
    /// Node of its leader; `None` if it has none now.
    pub leader: Option<NodeId>,
    /// Newest known Raft term.
    pub term: Term,
    /// Stored size of the readable batches, in bytes. Counts each batch once, not once per replica.
    /// Counts a batch in full if only some of its records are trimmed.
    pub bytes: u64,
    /// Number of Raft entries from the first readable record on.
    pub entries: u64,
    /// True if retention by age is paused, since the clock of the leader's node differs too much
    /// from its peers'. See
    /// [`NodeStatus::age_retention_held`](crate::NodeStatus::age_retention_held).
    pub age_retention_held: bool,
    /// Reason why records beyond the retention time are kept, and the end of the delay. `None` if
    /// there is no delay.
    pub retention_delay: Option<RetentionDelay>,
    /// Number of cursors.
    pub cursors: u64,
    /// Size of its cursors in the state of each replica, in bytes.
    pub cursor_bytes: u64,
    /// Total size of commits and other commands to cursors in all Raft entries so far, in bytes.
    pub cursor_entry_bytes: u64,
    /// The log's archive, if it has one: the old records that were compacted, moved to the object store, or restored
    /// from a backup.
    pub archive: Option<crate::ArchiveSummary>,
    /// Active holds, sorted by cursor.
    pub holds: Vec<crate::HoldUsage>,
    /// Its replicas, sorted by node.
    pub replicas: Vec<ReplicaDescription>,
}

/// Description of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaDescription {
    /// Its node.
    pub node: NodeId,
    /// That node's address.
    pub address: String,
    /// Its id, never reused.
    pub replica: ReplicaId,
    /// Its Raft role; `None` if it did not report one.
    pub role: Option<ReplicaRole>,
    /// Its state.
    pub state: ReplicaState,
    /// Last Raft index that its own disk has fsynced.
    pub durable_index: u64,
    /// Last Raft index that it has applied.
    pub applied_index: u64,
    /// Number of Raft entries that it lacks, compared with the leader.
    pub lag: u64,
    /// The end of its own committed copy.
    pub end: Offset,
    /// Time since which it has been damaged; `None` if it is intact.
    pub damaged_since: Option<Timestamp>,
    /// Number of damaged entries that it has replaced by copies from other replicas since its node
    /// started.
    pub refetched_entries: u64,
}

/// Raft role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Accepts appends.
    Leader,
    /// Votes, and replicates the leader's entries.
    Follower,
    /// Replicates the leader's entries, and has no vote (yet).
    Learner,
}

/// State of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaState {
    /// Works normally.
    Running,
    /// Stopped because its log is idle. The next append or linearizable read wakes it.
    Asleep,
    /// Its node did not answer.
    Unreachable,
    /// Stopped by damage or a storage error on its node.
    Failed,
    /// In the catalog, but not yet started on its node.
    Starting,
    /// Has damaged entries. It fetches them from other replicas, or is about to be replaced.
    Damaged,
    /// Does not vote, and never will: a majority of the log's replicas is lost.
    Lost,
    /// A state that this version of the client does not know.
    #[default]
    Unknown,
}

impl ReplicaState {
    /// Returns true if the replica runs or sleeps.
    pub const fn is_healthy(self) -> bool {
        matches!(self, Self::Running | Self::Asleep)
    }
}

impl LogDescription {
    /// Creates the description of an empty log without replicas. Tests of programs need this.
    pub fn new(log: LogSummary) -> Self {
        Self {
            log,
            range: OffsetRange::default(),
            leader: None,
            term: Term::default(),
            bytes: 0,
            entries: 0,
            age_retention_held: false,
            retention_delay: None,
            cursors: 0,
            cursor_bytes: 0,
            cursor_entry_bytes: 0,
            archive: None,
            holds: Vec::new(),
            replicas: Vec::new(),
        }
    }

    /// Returns true if the log has no leader only because it is idle: a majority of its replicas is
    /// healthy and votes, and one of them or more sleep.
    pub fn is_asleep(&self) -> bool {
        let voters = || {
            self.replicas
                .iter()
                .filter(|replica| replica.state.is_healthy() && replica.role == Some(ReplicaRole::Follower))
        };
        self.leader.is_none()
            && voters().count() * 2 > self.replicas.len()
            && voters().any(|replica| replica.state == ReplicaState::Asleep)
    }
}
