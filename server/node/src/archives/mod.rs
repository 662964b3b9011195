//! The archives of logs: their old records, outside of the journal.
//!
//! An archive is a list of *extents*, each with the batches of some offsets. An extent is stored as
//! [chunks](crate::chunks) on every replica, or as one object in the object store. An archive never changes: the leader
//! writes the next one in a *rewrite*, and one command commits it.
//!
//! | a rewrite for | does this |
//! |---|---|
//! | [`key_compaction`] | removes the records that newer ones with the same key supersede |
//! | [`tiering`] | moves old records to the object store |
//! | [`import`] | adds the records of a backup |
//! | [`losses`] | replaces objects that the store has lost |
//!
//! [`schedule`] starts the first two when they are due. They read through a [`rewrite::Rewrite`], and all four write
//! through a [`writer::ArchiveWriter`]. [`read`] loads extents for the readers of a log. A log's configuration may ask
//! for key compaction or for tiering, but not for both.
//!
//! Invariants:
//! - An archive is proposed only after a majority has fsynced its chunks, and has found its objects in the store.
//! - A replica purges archived entries only after it has fsynced all chunks itself.
//! - An extent that cannot be read is an error, never a gap.

mod cache;
mod cutting;
mod error;
mod import;
mod index;
mod key_compaction;
mod losses;
mod pace;
mod read;
mod rewrite;
#[cfg(test)]
mod samples;
mod schedule;
mod status;
mod store;
mod tiering;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_objects::Store;
use quipu_protocol::LogId;
use quipu_state::log::ArchiveAccess;

use crate::catalog_client::CatalogClient;
use crate::chunks::{ChunkReplication, Chunks};
use crate::config::ArchiveOptions;
use crate::context::NodeContext;
use crate::table::ReplicaTable;

pub use error::ArchiveError;
pub use import::ImportedRecords;
pub(crate) use index::ArchiveIndex;
pub use pace::GrowthCredit;
pub(crate) use store::{
    LostObject, Obstacle, StoreFindings, StoredObject, Witnesses, check_identity, find_missing, find_unreadable,
    objects_from, ranges_of,
};

/// Pause between two checks for due rewrites in the logs that this node leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Longest pause after a failed rewrite. The first one is [`CHECK_INTERVAL`], and each is twice as long as the last.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);

/// Writes and reads the archives of logs.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Archives {
    #[new(value = "read::Caches::new(context.config().archive.cache_bytes)")]
    caches: read::Caches,
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    chunk_replication: Arc<ChunkReplication>,
    /// The logs whose last rewrite has failed, or could not be planned.
    #[new(default)]
    failures: Mutex<BTreeMap<LogId, schedule::RewriteFailure>>,
    /// Time until which the rewrites of each log wait for a backup.
    #[new(default)]
    delayed: Mutex<BTreeMap<LogId, Duration>>,
    /// Limits the bytes that all rewrites and backups read while the node is busy.
    #[new(default)]
    pace: Mutex<quipu_raft::RateLimiter>,
    /// The lost objects and other problems that this node has found in the object store.
    #[new(default)]
    findings: StoreFindings,
}

impl Archives {
    pub(crate) fn chunks(&self) -> Arc<Chunks> {
        Arc::clone(self.chunk_replication.chunks())
    }

    /// Returns the handle through which a log's replica reads its archive.
    pub(crate) fn access(self: &Arc<Self>) -> ArchiveAccess {
        ArchiveAccess { source: Some(Arc::<Self>::downgrade(self)), step_bytes: self.options().step_bytes }
    }

    /// Returns true if the node has an object store.
    pub fn has_store(&self) -> bool {
        self.options().store.is_some()
    }

    fn options(&self) -> &ArchiveOptions {
        &self.context.config().archive
    }

    pub(crate) fn findings(&self) -> &StoreFindings {
        &self.findings
    }

    pub(crate) fn store(&self) -> Result<&Store, ArchiveError> {
        self.options().store.as_ref().ok_or(ArchiveError::NoStore(self.context.config().node))
    }

    /// Runs `job`, which needs much processor time, outside of the tasks that answer requests.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ArchiveError> {
        self.context.environment().tasks.compute("archive", job).await.ok_or(ArchiveError::Overtaken)
    }
}
