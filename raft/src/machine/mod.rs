//! A group's state machine, and its persistence.
//!
//! ```text
//!   committed entries ──▶ Machine::apply ──▶ state in memory
//!                                              │ once the journal holds the
//!                                              ▼ entries on stable storage
//!                                   Kv: snapshot + rows + applied id, one batch
//! ```
//!
//! [`Machine`] is the deterministic part, [`MachineStore`] the part that openraft calls.
//!
//! A **snapshot** is the encoded state of a machine as of an entry, without its rows. **Rows** are the parts of the
//! state that grow with the log and are looked up by key. A replica has two snapshots:
//!
//! - One in the journal, at the **compaction point** ([`CompactionPoint`]). Replicas that lack purged entries
//!   receive it. The snapshot of a log is as of the last entry before the first retained record. The snapshot of
//!   any other group is as of the last applied entry, as usual in openraft.
//! - A newer one in Kv, the key-value store, with the rows: the **saved state**. Kv is a cache. If it loses its
//!   data, the journal is applied again, starting with the snapshot there.
//!
//! Invariants:
//! - RocksDB reflects only entries that this node has fsynced, even if a majority of others committed them earlier.
//! - No error of RocksDB stops a replica. Lost rows are written again. Until then, their absence is not treated as the
//!   replica's state.
//! - A replica purges only entries that a snapshot in its own journal covers. The snapshot of a log ends before the
//!   entry with the first retained record. State in RocksDB is used only if it is at least as new.

mod level;
mod saved;
mod store;
mod time;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::peer;
use quipu_protocol::Index;
use quipu_storage::journal::{EntryId, JournalError, ReplicaKey};
use quipu_storage::{Kv, KvError, Space};

use crate::types::TypeConfig;

#[doc(hidden)]
pub use level::marked_command;
pub use level::{GroupLevel, Leveled, NodeLevel, encode_command};
pub use saved::{keys, read_saved, remove, row_key};
pub use store::Shared;
pub use store::{MachineStore, SnapshotBuilder};
pub use time::GroupTime;

/// A handle to a running replica. Every call into it has to run inside
/// [`scope`](crate::runtime::scope).
pub type Raft = openraft::Raft<TypeConfig, MachineStore>;

/// The state of a group, as a function of its committed commands.
///
/// # Invariant
/// `apply` reads no clock, no randomness and no hash order: two replicas that
/// applied the same commands have equal snapshots.
pub trait Machine: Sized + Send + Sync + 'static {
    /// Answer to the proposer of a command.
    type Reply: Send + Sync + 'static;

    /// Position of this machine's snapshots.
    const COMPACTION_POINT: CompactionPoint;

    /// True if the rate limits of copies apply to the group's new replicas. Only logs are large enough to need them.
    const PACES_COPIES: bool = false;

    /// Creates the initial state of the same group. It includes the settings that the group was
    /// created with, which are not part of a snapshot.
    fn blank(&self) -> Self;

    /// Applies a committed command and returns the answer for its proposer.
    ///
    /// # Errors
    /// An error stops the replica: skipping a command that it cannot decode would make
    /// replicas differ. See [`GroupLevel`].
    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<Self::Reply, MachineError>;

    /// Encodes the whole state except its [rows](Self::rows).
    fn snapshot(&self) -> Bytes;

    /// Replaces the whole state by a snapshot.
    ///
    /// # Errors
    /// When this version cannot read `snapshot`.
    fn install(&mut self, snapshot: &Bytes) -> Result<(), MachineError>;

    /// Rows that were added since the last [`saved`](Self::saved), to be saved beside the
    /// snapshot. Rows are for data that grows with the group and is looked up by key.
    fn rows(&self) -> Vec<Row> {
        Vec::new()
    }

    /// Called once the snapshot and the rows as of `applied` are saved in Kv.
    fn saved(&mut self, applied: EntryId) {
        let _ = applied;
    }

    /// Progress of the state, to compare it with that of another replica. It never decreases. For
    /// a log, it is the log's end.
    fn reach(&self) -> u64 {
        0
    }

    /// Returns a value that changes whenever more entries may have become purgeable. It is only compared with
    /// earlier results, and only matters for [`CompactionPoint::Trimmed`].
    fn purge_trigger(&self) -> (u64, u64) {
        (0, 0)
    }

    /// True if `command` adds data that a nearly full disk may refuse. Other commands are small, or
    /// free space.
    fn has_records(command: &Bytes) -> bool {
        let _ = command;
        false
    }

    /// Describes the data that the group still needs. A follower without space for new entries receives this, and
    /// frees the rest. The caller sets the field `applied`.
    fn still_needed(&self) -> Option<peer::Retained> {
        None
    }

    /// Returns the applied entries of replica `key` that can be purged; `None` if the compaction point cannot
    /// advance. Only called for [`CompactionPoint::Trimmed`].
    ///
    /// Records before the offset `start` are not needed in the journal, even if this machine has not applied their
    /// trim: a leader has reported the trim, or they are archived. `start` is 0 if neither is the case.
    ///
    /// # Errors
    /// When the rows in `kv` cannot be read.
    fn purgeable(&self, kv: &dyn Kv, key: ReplicaKey, start: u64) -> Result<Option<Purgeable>, MachineError> {
        let _ = (kv, key, start);
        Ok(None)
    }

    /// Called once the replica's compaction point has moved to the entry of `snapshot`. The compaction point
    /// differs between replicas, so it must not affect the replicated state. Returns the key ranges of the rows
    /// that are obsolete.
    ///
    /// # Errors
    /// When this version cannot read `snapshot`.
    fn compaction_point_moved(&mut self, snapshot: &Bytes) -> Result<Vec<Range<[u8; 8]>>, MachineError> {
        let _ = snapshot;
        Ok(Vec::new())
    }
}

/// Compaction point of a group: the position of the snapshot in the journal, up to which the Raft
/// log may be purged.
///
/// A replica that installs a snapshot drops every entry up to it. A snapshot above entries with
/// retained records would therefore lose them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionPoint {
    /// Before the first entry with a retained record. Used by logs: the point moves up when the
    /// log is trimmed, once a snapshot is in the journal.
    Trimmed,
    /// At the last applied entry. Used by groups that store nothing but their state.
    Applied,
}

/// Applied entries that can be purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purgeable {
    /// First entry that has to stay; `None` if all applied entries can be purged.
    pub first_needed: Option<Index>,
    /// Size of the purgeable entries in bytes.
    pub bytes: u64,
}

/// A row that is saved beside a snapshot. Its key is private to the replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Key space of the row.
    pub space: Space,
    /// Key within this replica's rows.
    pub key: [u8; 8],
    /// Encoded content.
    pub value: Bytes,
}

/// Reason why the state of a replica could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// Kv reflects entries that the journal has neither as entries nor in a snapshot. One of the
    /// two came from elsewhere, or the journal has lost durable entries.
    #[error("the metadata reflects entry {applied}, which the journal does not have (its last entry is {last:?})")]
    MetadataAhead {
        /// Last entry that Kv reflects.
        applied: EntryId,
        /// Last entry of the journal.
        last: Option<EntryId>,
    },
    /// The saved state in Kv cannot be read.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// Kv failed.
    #[error(transparent)]
    Kv(#[from] KvError),
    /// The journal failed.
    #[error("the journal cannot be read")]
    Journal(#[from] JournalError),
    /// The snapshot in the journal cannot be read.
    #[error("the replica's snapshot cannot be read")]
    Snapshot(#[source] Arc<io::Error>),
}

/// A committed command, a snapshot or a row that cannot be understood.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{what} cannot be read: {reason}")]
pub struct MachineError {
    /// Kind of data that was read.
    pub what: &'static str,
    /// Reason why it was rejected.
    pub reason: String,
}

impl MachineError {
    /// Reports that `what` cannot be read, for `reason`.
    pub fn new(what: &'static str, reason: impl ToString) -> Self {
        Self { what, reason: reason.to_string() }
    }
}
