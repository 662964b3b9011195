//! Keeps a backup and its WAL while a restore needs them. A *hold* is a cursor of the log that stops trims at its
//! offset until it expires or is released.
//!
//! | cursor | lasts | effect |
//! |---|---|---|
//! | `download-ID-…` | while `restore` runs | backup `ID` is not deleted |
//! | `recovery-…` | until recovery ends, or its time is over | the WAL from the backup on is not trimmed |

use std::time::Duration;

use quipu_sdk::{
    CheckpointId, Cursor, CursorDescription, CursorName, Environment, HoldState, KEPT_CHECKPOINTS, Offset, RenewingHold,
};

use super::error::BackupError;
use crate::log::{WalLog, WalLogError};

/// Time after which the hold of a killed download ends.
const DOWNLOAD_HOLD: Duration = Duration::from_secs(60);
/// Longest time for which a finished backup waits for a download of the old backup that it would delete. Its own upload
/// expires after twice this time.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The hold of a running download.
pub struct Download {
    cursor: Cursor,
    offset: Offset,
    hold: RenewingHold,
}

impl Download {
    /// Begins to hold a backup and its WAL.
    pub async fn begin(log: &WalLog, environment: &Environment, id: CheckpointId) -> Result<Self, BackupError> {
        let all = log.client().checkpoints(log.reference()).list().await?;
        let offset = all.iter().find(|checkpoint| checkpoint.id == id).ok_or(BackupError::Unknown(id))?.offset;
        let cursor = log.client().cursor(log.reference(), &unique_name(&download_prefix(id), environment));
        let hold = cursor.hold_and_renew(offset, DOWNLOAD_HOLD).await?;
        Ok(Self { cursor, offset, hold })
    }

    /// Holds the WAL for `duration` from now on, under `name`.
    pub async fn keep_wal(&self, log: &WalLog, name: &CursorName, duration: Duration) -> Result<(), BackupError> {
        Ok(log.client().cursor(log.reference(), name).hold(self.offset, duration).await?)
    }

    /// Ends the hold of the download.
    pub async fn end(self) -> Result<(), BackupError> {
        self.hold.release().await?;
        self.cursor.delete().await?;
        Ok(())
    }
}

/// Returns a new name for the hold of a recovery.
pub fn recovery_hold(environment: &Environment) -> CursorName {
    unique_name("recovery-", environment)
}

/// Ends a hold, and deletes its cursor. Succeeds if there is none.
pub async fn release(log: &WalLog, name: &CursorName) -> Result<(), BackupError> {
    let cursor = log.client().cursor(log.reference(), name);
    cursor.release().await?;
    cursor.delete().await?;
    Ok(())
}

/// Returns the active holds whose names begin with `prefix`.
pub(super) async fn active(log: &WalLog, prefix: &str) -> Result<Vec<CursorDescription>, BackupError> {
    let mut cursors = log.client().cursors(log.reference(), prefix).await?;
    cursors.retain(|cursor| cursor.hold.is_some_and(|hold| hold.state == HoldState::Active));
    Ok(cursors)
}

/// Fails while a restore downloads the backup.
pub(super) async fn check_unused(log: &WalLog, id: CheckpointId) -> Result<(), BackupError> {
    if active(log, &download_prefix(id)).await?.is_empty() { Ok(()) } else { Err(BackupError::InUse(id)) }
}

/// Waits until no restore is downloading one of the oldest backups, which the log deletes when it gets one more. Fails
/// after [`DOWNLOAD_TIMEOUT`].
pub(super) async fn await_downloads(log: &WalLog, environment: &Environment) -> Result<(), BackupError> {
    let config = log.client().describe_log(log.name()).await.map_err(WalLogError::from)?.log.config;
    let kept_count = config.keep_checkpoints.unwrap_or(KEPT_CHECKPOINTS) as usize;
    let all = log.client().checkpoints(log.reference()).list().await?;
    let clock = &environment.clock;
    let deadline = clock.monotonic() + DOWNLOAD_TIMEOUT;
    let displaced_count = (all.len() + 1).saturating_sub(kept_count);
    for displaced in all.iter().take(displaced_count) {
        let mut is_reported = false;
        while let Err(error) = check_unused(log, displaced.id).await {
            if !matches!(error, BackupError::InUse(_)) || clock.monotonic() > deadline {
                return Err(error);
            }
            if !is_reported {
                is_reported = true;
                tracing::info!("waiting for a restore of backup {}, which this one displaces", displaced.id);
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

fn download_prefix(id: CheckpointId) -> String {
    format!("download-{id}-")
}

fn unique_name(prefix: &str, environment: &Environment) -> CursorName {
    format!("{prefix}{:012x}", environment.random.next() >> 16).parse().expect("a valid name")
}
