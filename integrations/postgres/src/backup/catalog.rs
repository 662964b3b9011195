//! The stored backups of a log: listing, opening and deleting them, and trimming the WAL before them.

use quipu_sdk::{Checkpoint, CheckpointError, CheckpointId, Checkpoints, CursorName, OffsetRange, Timestamp};

use super::error::BackupError;
use super::format::{BackupReader, read_summary};
use super::holds;
use super::info::BackupInfo;
use crate::log::WalLog;

/// Returns the backups, oldest first. Reads about three chunks of each. Skips checkpoints that are not backups. Skips
/// unreadable backups too, and those of a later release, with a warning.
pub async fn list(log: &WalLog) -> Result<Vec<BackupInfo>, BackupError> {
    let Stored { readable, of_later_release } = stored_backups(log).await?;
    for error in of_later_release {
        tracing::warn!("ignoring a backup: {error}");
    }
    let mut backups: Vec<_> = readable.into_iter().map(|(_, backup)| backup).collect();
    // Sort by WAL position and not by offset. The two orders can differ after a fork, because a backup's first segment
    // may begin on the parent timeline.
    backups.sort_by_key(|backup| (backup.start, backup.id));
    Ok(backups)
}

/// Returns a reader of a backup's content. The reader fails if the backup is deleted meanwhile.
pub async fn open(log: &WalLog, backup: &BackupInfo) -> Result<BackupReader, BackupError> {
    let (checkpoint_client, checkpoint) = find(log, backup.id).await?;
    Ok(BackupReader::new(checkpoint_client.download(checkpoint), backup.tablespaces.clone()))
}

/// Deletes a backup, so that its WAL may be trimmed. An unreadable backup can be deleted too. Fails for a checkpoint
/// that is not a backup, and while a restore downloads the backup.
pub async fn delete(log: &WalLog, id: CheckpointId) -> Result<(), BackupError> {
    let (checkpoint_client, checkpoint) = find(log, id).await?;
    match read_summary(&checkpoint_client, checkpoint).await {
        Ok(None) => return Err(BackupError::Unknown(id)),
        Ok(Some(_)) | Err(BackupError::LaterRelease { .. }) => {}
        Err(error) if is_unreadable(&error) => {}
        Err(error) => return Err(error),
    }
    holds::check_unused(log, id).await?;
    checkpoint_client.delete(id).await?;
    Ok(())
}

/// Deletes the backups that no restore to `time` or later needs, and returns their ids. A backup that a restore is
/// downloading stays.
pub async fn delete_before(log: &WalLog, time: Timestamp) -> Result<Vec<CheckpointId>, BackupError> {
    let backups = list(log).await?;
    let (_, description) = log.describe().await?;
    let can_restore_to_time =
        |backup: &BackupInfo| backup.finished_at.is_some_and(|at| at <= time) && backup.is_on(&description.history);
    let Some(first_needed) = backups.iter().rposition(can_restore_to_time) else {
        tracing::warn!("no backup is that old yet; a new one also deletes those beyond the log's keep_checkpoints");
        return Ok(Vec::new());
    };
    let mut deleted = Vec::new();
    for backup in &backups[..first_needed] {
        match delete(log, backup.id).await {
            Ok(()) => deleted.push(backup.id),
            Err(error @ BackupError::InUse(_)) => tracing::warn!("{error}"),
            Err(error) => return Err(error),
        }
    }
    Ok(deleted)
}

/// Outcome of [`trim`].
#[derive(Clone, Debug)]
pub struct Trimmed {
    /// The backup that needs the oldest WAL.
    pub oldest: BackupInfo,
    /// The hold that keeps older WAL, if there is one.
    pub held_by: Option<CursorName>,
    /// The remaining offsets.
    pub range: OffsetRange,
}

/// Deletes the WAL that neither a backup nor a hold needs. Fails if a backup is of a later release, because it is unknown
/// which WAL that one needs.
pub async fn trim(log: &WalLog) -> Result<Trimmed, BackupError> {
    let Stored { readable, of_later_release } = stored_backups(log).await?;
    if let Some(error) = of_later_release.into_iter().next() {
        return Err(error);
    }
    let (checkpoint, oldest) = readable.into_iter().next().ok_or(BackupError::NoBackup)?;
    let mut end_of_trim = checkpoint.offset;
    let mut held_by = None;
    let holds = holds::active(log, "").await?;
    let oldest_hold = holds.into_iter().filter_map(|cursor| Some((cursor.position?, cursor.name))).min();
    if let Some((position, name)) = oldest_hold
        && position < end_of_trim
    {
        end_of_trim = position;
        held_by = Some(name);
    }
    let range = log.client().trim(log.reference(), end_of_trim).await?;
    Ok(Trimmed { oldest, held_by, range })
}

/// The backups of a log that are not damaged.
#[derive(Default)]
struct Stored {
    /// The readable backups with their checkpoints, in the order of their offsets.
    readable: Vec<(Checkpoint, BackupInfo)>,
    /// A [`BackupError::LaterRelease`] for each of the others.
    of_later_release: Vec<BackupError>,
}

async fn stored_backups(log: &WalLog) -> Result<Stored, BackupError> {
    let checkpoint_client = log.client().checkpoints(log.reference());
    let mut checkpoints = checkpoint_client.list().await?;
    'listing: loop {
        let mut backups = Stored::default();
        for &checkpoint in &checkpoints {
            match read_summary(&checkpoint_client, checkpoint).await {
                Ok(Some(backup)) => backups.readable.push((checkpoint, backup)),
                Ok(None) => {}
                Err(error @ BackupError::LaterRelease { .. }) => backups.of_later_release.push(error),
                // The backup was deleted during the listing. A new one may have replaced it, so list them again.
                Err(error @ BackupError::Checkpoint(CheckpointError::Gone { .. })) => {
                    checkpoints = checkpoint_client.list().await?;
                    if checkpoints.contains(&checkpoint) {
                        return Err(error);
                    }
                    continue 'listing;
                }
                // The other backups have to stay usable.
                Err(error) if is_unreadable(&error) => tracing::warn!("ignoring backup {}: {error}", checkpoint.id),
                Err(error) => return Err(error),
            }
        }
        return Ok(backups);
    }
}

const fn is_unreadable(error: &BackupError) -> bool {
    matches!(error, BackupError::Malformed { .. } | BackupError::Checkpoint(CheckpointError::ChunkMissing { .. }))
}

async fn find(log: &WalLog, id: CheckpointId) -> Result<(Checkpoints, Checkpoint), BackupError> {
    let checkpoint_client = log.client().checkpoints(log.reference());
    let listed = checkpoint_client.list().await?;
    let checkpoint = listed.into_iter().find(|checkpoint| checkpoint.id == id).ok_or(BackupError::Unknown(id))?;
    Ok((checkpoint_client, checkpoint))
}
