//! The level of a backup: that of its cluster. It says which programs can make it, and which clusters can take it.

use quipu_protocol::{ClusterLevel, SupportedLevels};
use quipu_sdk::Client;

use crate::BackupError;
use crate::manifest::Manifest;

/// Returns the level of the cluster. Fails if a program with the `supported` levels could miss a part of its state.
pub(super) async fn of_cluster(client: &Client, supported: SupportedLevels) -> Result<ClusterLevel, BackupError> {
    let level = client.cluster_level().await?;
    check_is_known("the cluster", level, "", supported)?;
    Ok(level)
}

/// Checks that a program with the `supported` levels can use `manifest`.
pub(super) fn check_manifest(manifest: &Manifest, supported: SupportedLevels) -> Result<(), BackupError> {
    check_is_known("the backup", ClusterLevel::new(manifest.level), &manifest.release, supported)
}

/// Checks that `manifest` can be restored into a cluster of the level `cluster`.
pub(super) fn check_restore(manifest: &Manifest, cluster: ClusterLevel) -> Result<(), BackupError> {
    let backup = ClusterLevel::new(manifest.level);
    if backup > cluster {
        return Err(BackupError::ClusterTooOld { backup, cluster });
    }
    Ok(())
}

/// Fails if `level` is above the `supported` ones. The backups of all earlier levels stay readable.
fn check_is_known(
    what: &'static str,
    level: ClusterLevel,
    release: &str,
    supported: SupportedLevels,
) -> Result<(), BackupError> {
    let known = SupportedLevels { min: ClusterLevel::FIRST, ..supported };
    known.check(level, release).map_err(|unsupported| BackupError::UnsupportedLevel { what, unsupported })
}
