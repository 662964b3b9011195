//! The description of a base backup, and the pieces of its content.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_sdk::{CheckpointId, Timestamp};

use crate::wal::{History, LIMITS, Lsn, Position, SystemId};

/// A stored base backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupInfo {
    /// Id of its checkpoint.
    pub id: CheckpointId,
    /// The text in its `backup_label`.
    pub label: String,
    /// Its database cluster.
    pub system: SystemId,
    /// The server's `server_version_num`, such as 150018.
    pub server_version: u32,
    /// Position at which its recovery begins.
    pub start: Position,
    /// Position that recovery must reach before the restored database is consistent.
    pub end: Position,
    /// Time just before the server began the backup, on the clock of the program that took it.
    pub started_at: Timestamp,
    /// Time after the server had finished, on the same clock.
    pub finished_at: Option<Timestamp>,
    /// Size of its checkpoint.
    pub bytes: u64,
    /// Its tablespaces besides the data directory, in the server's order.
    pub tablespaces: Vec<Tablespace>,
    /// The server's values of [`recorded_settings`](Self::recorded_settings).
    pub settings: BTreeMap<String, String>,
}

impl BackupInfo {
    /// Names of the settings that a restore needs if the configuration files are not in the data directory.
    pub fn recorded_settings() -> impl Iterator<Item = &'static str> {
        let others = [
            "max_replication_slots",
            "port",
            "synchronous_standby_names",
            "track_commit_timestamp",
            "wal_level",
            "wal_log_hints",
        ];
        LIMITS.into_iter().chain(others)
    }

    /// Returns true if `history` contains the backup's end. Only then can it recover along `history`.
    pub fn is_on(&self, history: &History) -> bool {
        ends_on(self.end, history)
    }
}

/// Returns true if the last byte before `end` is a part of `history`.
pub(super) fn ends_on(end: Position, history: &History) -> bool {
    let last = history.position(Lsn::new(end.lsn.get().saturating_sub(1)));
    last.timeline == end.timeline || history.position(end.lsn) == end
}

/// A tablespace outside of the data directory.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tablespace {
    /// Its object id, which is its name in `pg_tblspc`.
    pub oid: u32,
    /// Its directory on the server.
    pub location: String,
}

/// One step of a backup's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupPiece {
    /// A tar archive begins, for this tablespace or, with `None`, for the data directory. The archives are in the order
    /// in which the server has sent them.
    Archive(Option<Tablespace>),
    /// Bytes of the current archive, which ends with two blocks of zeros.
    Data(Bytes),
    /// Bytes of `backup_manifest`, which follows all archives.
    Manifest(Bytes),
}
