//! Restoring a data directory from a base backup, with the settings that recover it from the log.
//!
//! ```text
//!   choose and hold a backup ─► check its WAL ─► unpack, link ─► fsync all ─► configure ─► name the control file
//! ```
//!
//! Invariant: `global/pg_control` appears last. PostgreSQL refuses to start without it, so a restore that
//! failed or was killed never becomes a server.

mod configuration;
mod error;
mod layout;
mod replay;
mod settings;
mod target;
mod time;
mod unpack;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quipu_sdk::{CheckpointError, CheckpointId, Environment};
use tokio::fs;

use crate::backup::{self, BackupError, BackupInfo, Download};
use crate::log::{Description, WalLog, WalLogError};
use crate::report::with_sources;
use crate::wal::TimelineId;
pub use error::RestoreError;
use error::at;
use layout::Layout;
use replay::Replay;
pub use settings::Recovery;
pub use target::Target;
pub use time::{InvalidTime, TargetTime};
use unpack::{CONTROL_FILE, PENDING_CONTROL_FILE, Unpacker, sync};

/// Settings of [`restore`].
#[derive(Clone)]
pub struct RestoreConfig {
    /// The new data directory. It must be empty or missing.
    pub data_directory: PathBuf,
    /// The new directory of each tablespace, by its old one. Each must be empty or missing.
    pub tablespaces: BTreeMap<String, PathBuf>,
    /// The backup. Default: one that fits the target.
    pub backup: Option<CheckpointId>,
    /// The recovery that follows.
    pub recovery: Recovery,
    /// Time for which the log keeps the WAL of a recovery that has not ended. Zero: it is not held.
    pub hold: Duration,
}

/// Unpacks a backup and prepares its recovery. Returns that backup. Does not start the server.
///
/// If a backup is damaged on all replicas, or deleted, it uses the next one that fits the target.
pub async fn restore(
    log: &WalLog,
    environment: &Environment,
    config: &RestoreConfig,
) -> Result<BackupInfo, RestoreError> {
    let Recovery { target, timeline, .. } = &config.recovery;
    let mut backups = backup::list(log).await?;
    let (wal, description) = view(log, *timeline).await?;
    if let (Target::Time(time), None) = (target, timeline) {
        replay::check_not_abandoned(log, &description, *time).await?;
    }
    let choose = |backups: &[BackupInfo]| target.choose(backups.to_vec(), &description.history, config.backup);
    let mut backup = choose(&backups)?;
    loop {
        // A failure to hold the backup is only a warning: a cluster with full disks refuses holds, and a restore has to
        // work then too.
        let download = or_warn("hold the backup", Download::begin(log, environment, backup.id).await);
        let restored = restore_from(&wal, &description, &backup, config).await;
        if let Some(download) = download {
            if restored.is_ok() && !config.hold.is_zero() {
                or_warn("hold the WAL", download.keep_wal(log, &config.recovery.hold, config.hold).await);
            }
            or_warn("release the backup", download.end().await);
        }
        match restored {
            Err(error) if is_backup_lost(&error) => {
                backups.retain(|other| other.id != backup.id);
                let Ok(other) = choose(&backups) else { return Err(error) };
                tracing::warn!("{error}: restoring backup {} instead", other.id);
                backup = other;
            }
            Err(error) => return Err(error),
            Ok(()) => return Ok(backup),
        }
    }
}

/// Returns the log and its description as they were when `timeline` was the newest one.
async fn view(log: &WalLog, timeline: Option<TimelineId>) -> Result<(WalLog, Description), WalLogError> {
    let Some(timeline) = timeline else {
        let (_, description) = log.describe().await?;
        return Ok((log.clone(), description));
    };
    let log = log.until(timeline).await?;
    let (_, description) = log.describe().await?;
    let history = description.history.of(timeline).ok_or(WalLogError::NoSuchTimeline(timeline))?;
    Ok((log, Description { history, ..description }))
}

fn or_warn<T>(action: &str, outcome: Result<T, BackupError>) -> Option<T> {
    if let Err(error) = &outcome {
        tracing::warn!("cannot {action}: {}", with_sources(error));
    }
    outcome.ok()
}

/// Returns true if `error` means that the backup was deleted, or is damaged on all replicas.
const fn is_backup_lost(error: &RestoreError) -> bool {
    use CheckpointError::{ChunkMissing, Gone};
    matches!(error, RestoreError::Backup(BackupError::Checkpoint(ChunkMissing { .. } | Gone { .. })))
}

/// Checks the WAL after `backup`, unpacks the backup and configures its recovery. Renames the control file last.
async fn restore_from(
    log: &WalLog,
    description: &Description,
    backup: &BackupInfo,
    config: &RestoreConfig,
) -> Result<(), RestoreError> {
    let recovery = &config.recovery;
    let replay = Replay::read(log, description, backup.start.lsn, &recovery.target).await?;
    replay.check_stop(&recovery.target, backup, recovery.standby.is_some())?;
    let layout = Layout::new(config, &backup.tablespaces, &replay.tablespaces)?;
    let reader = backup::open(log, backup).await?;

    let mut unpacker = Unpacker::default();
    layout.create(&mut unpacker).await?;
    if let Err(error) = layout.unpack(reader, &mut unpacker).await {
        if is_backup_lost(&error) {
            layout.clear().await?;
        }
        return Err(error);
    }
    for (oid, directory) in &layout.linked {
        let link = layout.link(*oid);
        fs::symlink(directory, &link).await.map_err(at(&link))?;
    }
    unpacker.finish().await?;
    configuration::prepare(&layout.data, backup, replay.limits, recovery).await?;

    let control = layout.data.join(CONTROL_FILE);
    fs::rename(layout.data.join(PENDING_CONTROL_FILE), &control).await.map_err(at(&control))?;
    sync(&layout.data.join("global")).await
}
