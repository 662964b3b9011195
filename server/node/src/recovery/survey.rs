//! Finds out how much of each log a data directory has. Reads every entry and every chunk, and lists the objects.
//!
//! A directory cannot know the entries that it missed while its node was down or cut off. Only a
//! comparison with other directories shows them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use quipu_protocol::{LogId, LogName, Offset};
use quipu_raft::group::Membership;
use quipu_raft::machine::{Machine as _, Shared};
use quipu_state::catalog::{Catalog, CatalogLog, StoreId, Survived};
use quipu_state::log::LogMachine;
use quipu_storage::journal::{ReplicaKey, ReplicaState};

use super::Recovery;
use crate::archives::{ArchiveError, ArchiveIndex, check_identity, find_missing, objects_from, ranges_of};
use crate::chunks::ChunkError;
use crate::repair::has_corrupt_entries;

/// The part of a log that a data directory has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogCopy {
    /// Name of the log.
    pub name: LogName,
    /// Id of the log.
    pub id: LogId,
    /// The records that a recovery keeps; `None` if it loses the log.
    pub survived: Option<Survived>,
    /// State of the replica.
    pub completeness: Completeness,
    /// Other logs in which this log's cursors have positions.
    pub(super) cursors_of: BTreeSet<LogId>,
}

/// State of a data directory's replica of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Completeness {
    /// The replica was a voter and has all its chunks, and the object store has its objects. Also an unused log's
    /// founder.
    #[display("complete")]
    Complete,
    /// The replica had not finished copying the log from the others.
    #[display("resync not finished")]
    Resyncing,
    /// The replica has installed a snapshot, but lacks the later entry that trimmed or archived the records in it. A
    /// recovery trims the log to `before`.
    #[display("lacks records before {before}")]
    LacksRecords {
        /// First offset from which the replica has all records.
        before: Offset,
    },
    /// The replica lacks chunks of a checkpoint, or of its archive.
    #[display("checkpoint or archive incomplete")]
    LacksChunks,
    /// The object store has lost some of the log's records.
    #[display("store lacks {count} offsets, the first at {first}")]
    LacksObjects {
        /// The first lost offset.
        first: Offset,
        /// Number of the lost offsets.
        count: u64,
    },
    /// The log has records in an object store that this configuration does not name, or cannot use.
    #[display("object store not usable")]
    StoreUnusable,
    /// The replica has damaged entries.
    #[display("damaged")]
    Damaged,
    /// The log's replicas are on other nodes.
    #[display("no replica")]
    NoReplica,
}

impl Recovery {
    /// Examines all logs of `catalog`. Returns them by name.
    pub(super) async fn examine_logs(&self, catalog: &Catalog) -> io::Result<Vec<LogCopy>> {
        let mut logs = Vec::new();
        for id in catalog.names().values() {
            logs.push(self.examine(*id, &catalog.logs()[id], catalog.store()).await?);
        }
        Ok(logs)
    }

    /// Examines this node's replica of one log. The first finding is reported.
    ///
    /// 1. The replica has to exist, and all its entries have to be readable.
    /// 2. Its entries are replayed. The state has to have all records, and the replica has to be a voter.
    /// 3. The chunks that the state names have to be on the disk, and its objects in the store.
    async fn examine(&self, id: LogId, log: &CatalogLog, store: Option<StoreId>) -> io::Result<LogCopy> {
        let copy = |completeness, survived| LogCopy {
            name: log.name.clone(),
            id,
            survived,
            completeness,
            cursors_of: BTreeSet::new(),
        };
        let Some(replica) = log.replica_on(self.context.config().node) else {
            return Ok(copy(Completeness::NoReplica, None));
        };
        let key = ReplicaKey { group: id, replica };
        let is_damaged = self.context.journal().damage(key).is_some()
            || (self.is_intact(key) && has_corrupt_entries(self.context.journal(), key).await?);
        if is_damaged {
            return Ok(copy(Completeness::Damaged, None));
        }
        if !self.is_intact(key) {
            // A founder without entries has slept since the log was created.
            return Ok(if log.founders.iter().any(|place| place.replica == replica) {
                copy(Completeness::Complete, Some(Survived::default()))
            } else {
                copy(Completeness::Resyncing, None)
            });
        }
        let machine = self.context.blank_log(log);
        let end = |state: &LogMachine| Offset::new(state.reach());
        let kv = Arc::clone(self.context.kv());
        let replayed = Shared::replay_all(machine, self.context.journal(), kv, key, end).await;
        if replayed.is_err() && self.context.journal().damage(key).is_some() {
            return Ok(copy(Completeness::Damaged, None));
        }
        let (committed_end, state, membership) = replayed?;
        let completeness = if state.local_range() != state.range() {
            Completeness::LacksRecords { before: state.local_range().start() }
        } else if !Membership::of(&membership).is_voter(replica) {
            Completeness::Resyncing
        } else if !self.chunks.has_all_of(id, &state.chunk_owners()).await? {
            Completeness::LacksChunks
        } else {
            self.examine_tier(id, &state, store).await?
        };
        let cursors_of = state.cursors().named("", "").filter_map(|(_, cursor)| cursor.of).collect();
        Ok(LogCopy { cursors_of, ..copy(completeness, Some(Survived { committed_end, end: end(&state) })) })
    }

    /// Looks for the objects of a log whose replica is complete otherwise.
    ///
    /// # Errors
    /// If a later release has written the index. Such a log is not incomplete, so a recovery must not give it up.
    async fn examine_tier(&self, log: LogId, state: &LogMachine, store: Option<StoreId>) -> io::Result<Completeness> {
        let archive = state.archive();
        if archive.stored_bytes == 0 {
            return Ok(Completeness::Complete);
        }
        let chunk = |hash| async move {
            let chunk = self.chunks.on_disk(move |chunks| chunks.read(log, hash)).await?;
            chunk.ok_or(ChunkError::Missing(hash))
        };
        let index = match ArchiveIndex::load(archive, chunk).await {
            Ok(index) => index,
            Err(error @ ArchiveError::LaterRelease(_)) => return Err(io::Error::other(format!("log {log}: {error}"))),
            Err(_) => return Ok(Completeness::LacksChunks),
        };
        let (Some(store), Some(id)) = (&self.context.config().archive.store, store) else {
            return Ok(Completeness::StoreUnusable);
        };
        let search = async {
            check_identity(store, id).await?;
            find_missing(store, id, objects_from(&index.extents, state.range().start())).await
        };
        let ranges = match search.await {
            Ok(lost) => ranges_of(&lost),
            Err(error) => {
                tracing::warn!(%log, %error, "cannot look for the objects of a log");
                return Ok(Completeness::StoreUnusable);
            }
        };
        let Some(first) = ranges.first() else { return Ok(Completeness::Complete) };
        let count = ranges.iter().map(|range| range.count()).sum();
        Ok(Completeness::LacksObjects { first: first.start(), count })
    }

    /// The replica of `group` that `catalog` assigns to this node.
    pub(super) fn replica_here(&self, catalog: &Catalog, group: LogId) -> Option<ReplicaKey> {
        Some(ReplicaKey { group, replica: catalog.logs().get(&group)?.replica_on(self.context.config().node)? })
    }

    /// True if the journal has entries of `key`, or a snapshot, and no damage of it is known.
    pub(super) fn is_intact(&self, key: ReplicaKey) -> bool {
        let has_state = |stored_log: ReplicaState| stored_log.last.is_some() || stored_log.snapshot.is_some();
        self.context.journal().replica(key).is_some_and(has_state) && self.context.journal().damage(key).is_none()
    }
}
