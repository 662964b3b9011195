//! Restoring a data directory from a base backup, with the settings that recover it from the log.
//!
//! ```text
//!   choose a backup ─► unpack ─► links, settings, signal ─► fsync all ─► name the control file ─► fsync
//! ```
//!
//! Invariant: `global/pg_control` appears last. PostgreSQL refuses to start without it, so a restore that
//! failed or was killed never becomes a server.

mod error;
mod settings;
mod target;
mod unpack;

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{self, Path, PathBuf};

use quipu_sdk::{CheckpointError, CheckpointId};
use tokio::fs::{self, File};
use tokio::io::AsyncWriteExt as _;

use crate::backup::{self, BackupError, BackupInfo, BackupPiece, BackupReader, Tablespace};
use crate::log::WalLog;
pub use error::RestoreError;
use error::at;
pub use settings::Recovery;
pub use target::{InvalidTime, Target, TargetTime};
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
}

/// Unpacks a backup and prepares its recovery. Returns that backup. Does not start the server.
///
/// If a backup is damaged on all replicas, it uses the next one that fits the target.
pub async fn restore(log: &WalLog, config: &RestoreConfig) -> Result<BackupInfo, RestoreError> {
    let mut backups = backup::list(log).await?;
    let (end, description) = log.describe().await.map_err(BackupError::from)?;
    if let Target::Lsn(target) = config.recovery.target
        && target >= end.position.lsn
        && config.recovery.standby.is_none()
    {
        return Err(RestoreError::BeyondEnd { target, end: end.position });
    }
    let choose =
        |backups: &[BackupInfo]| config.recovery.target.choose(backups.to_vec(), &description.history, config.backup);
    let mut backup = choose(&backups)?;
    loop {
        let layout = Layout::new(config, &backup.tablespaces)?;
        match restore_from(log, &backup, &layout, config).await {
            Err(error @ RestoreError::Backup(BackupError::Checkpoint(CheckpointError::ChunkMissing { .. }))) => {
                backups.retain(|other| other.id != backup.id);
                let Ok(other) = choose(&backups) else { return Err(error) };
                tracing::warn!("{error}: restoring backup {} instead", other.id);
                layout.clear().await?;
                backup = other;
            }
            restored => return restored.map(|()| backup),
        }
    }
}

async fn restore_from(
    log: &WalLog,
    backup: &BackupInfo,
    layout: &Layout,
    config: &RestoreConfig,
) -> Result<(), RestoreError> {
    let reader = backup::open(log, backup).await?;

    let mut unpacker = Unpacker::default();
    layout.create(&mut unpacker).await?;
    layout.unpack(reader, &mut unpacker).await?;
    for (oid, directory) in &layout.linked {
        let link = layout.link(*oid);
        fs::symlink(directory, &link).await.map_err(at(&link))?;
    }
    unpacker.create(&layout.data.join(config.recovery.signal_file())).await?;
    append(&layout.data.join("postgresql.auto.conf"), &config.recovery.settings()).await?;
    unpacker.finish().await?;

    let control = layout.data.join(CONTROL_FILE);
    fs::rename(layout.data.join(PENDING_CONTROL_FILE), &control).await.map_err(at(&control))?;
    sync(&layout.data.join("global")).await
}

/// The absolute directories of a restore.
struct Layout {
    data: PathBuf,
    /// Tablespaces by oid, except those that are directories in `pg_tblspc`.
    linked: BTreeMap<u32, PathBuf>,
}

impl Layout {
    fn new(config: &RestoreConfig, tablespaces: &[Tablespace]) -> Result<Self, RestoreError> {
        let absolute = |path: &Path| path::absolute(path).map_err(at(path));
        let outside = || tablespaces.iter().filter(|it| Path::new(&it.location).is_absolute());
        if let Some(old) = config.tablespaces.keys().find(|&old| outside().all(|it| it.location != *old)) {
            return Err(RestoreError::UnknownTablespace(old.clone()));
        }
        // There is no default: a path from a backup must not decide where files are written.
        let linked = outside().map(|Tablespace { oid, location }| {
            let directory = config.tablespaces.get(location).ok_or_else(|| RestoreError::Unmapped(location.clone()))?;
            Ok((*oid, absolute(directory)?))
        });
        Ok(Self { data: absolute(&config.data_directory)?, linked: linked.collect::<Result<_, RestoreError>>()? })
    }

    fn link(&self, oid: u32) -> PathBuf {
        self.data.join("pg_tblspc").join(oid.to_string())
    }

    /// Creates the directories, unless one of them has files.
    async fn create(&self, unpacker: &mut Unpacker) -> Result<(), RestoreError> {
        let directories = || self.linked.values().chain([&self.data]);
        for directory in directories() {
            let first = async { fs::read_dir(directory).await?.next_entry().await };
            match first.await {
                Ok(Some(_)) => return Err(RestoreError::NotEmpty(directory.clone())),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(at(directory)(error)),
                Ok(None) | Err(_) => {}
            }
        }
        for directory in directories() {
            unpacker.create_directory(directory).await?;
            fs::set_permissions(directory, Permissions::from_mode(0o700)).await.map_err(at(directory))?;
        }
        Ok(())
    }

    /// Removes the files of an unfinished restore. [`create`](Self::create) has found no others.
    async fn clear(&self) -> Result<(), RestoreError> {
        for directory in self.linked.values().chain([&self.data]) {
            let cleared = async {
                let mut entries = fs::read_dir(directory).await?;
                while let Some(entry) = entries.next_entry().await? {
                    match entry.file_type().await?.is_dir() {
                        true => fs::remove_dir_all(entry.path()).await?,
                        false => fs::remove_file(entry.path()).await?,
                    }
                }
                Ok(())
            };
            cleared.await.map_err(at(directory))?;
        }
        Ok(())
    }

    async fn unpack(&self, mut reader: BackupReader, unpacker: &mut Unpacker) -> Result<(), RestoreError> {
        let path = self.data.join("backup_manifest");
        let mut manifest = unpacker.create(&path).await?;
        while let Some(piece) = reader.next().await? {
            match piece {
                BackupPiece::Archive(None) => unpacker.begin(&self.data)?,
                BackupPiece::Archive(Some(Tablespace { oid, .. })) => {
                    let directory = self.linked.get(&oid).cloned().unwrap_or_else(|| self.link(oid));
                    unpacker.create_directory(&directory).await?;
                    unpacker.begin(&directory)?;
                }
                BackupPiece::Data(bytes) => unpacker.write(&bytes).await?,
                BackupPiece::Manifest(bytes) => manifest.write_all(&bytes).await.map_err(at(&path))?,
            }
        }
        manifest.flush().await.map_err(at(&path))
    }
}

async fn append(path: &Path, text: &str) -> Result<(), RestoreError> {
    let write = async {
        let mut file = File::options().append(true).create(true).mode(0o600).open(path).await?;
        file.write_all(text.as_bytes()).await?;
        file.flush().await?;
        file.sync_all().await
    };
    write.await.map_err(at(path))
}
