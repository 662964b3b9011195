//! The directories into which a restore writes: the data directory, and one for each tablespace.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{self, Path, PathBuf};

use tokio::fs;
use tokio::io::AsyncWriteExt as _;

use super::RestoreConfig;
use super::error::{RestoreError, at};
use super::unpack::Unpacker;
use crate::backup::{BackupPiece, BackupReader, Tablespace};
use crate::wal::Lsn;

/// The absolute directories of a restore.
pub(super) struct Layout {
    pub(super) data: PathBuf,
    /// Tablespaces by oid, except those that are directories in `pg_tblspc`.
    pub(super) linked: BTreeMap<u32, PathBuf>,
    /// Directories of the tablespaces that recovery creates.
    created_by_recovery: Vec<PathBuf>,
}

impl Layout {
    /// Checks that `config` has a directory for each of the backup's `tablespaces` outside the data directory, and maps
    /// no unknown one.
    ///
    /// `created_by_recovery` has the locations of the tablespaces that the WAL creates. PostgreSQL cannot put these
    /// elsewhere, so `config` must map each of them to itself, as a confirmation.
    pub(super) fn new(
        config: &RestoreConfig,
        tablespaces: &[Tablespace],
        created_by_recovery: &BTreeMap<String, Lsn>,
    ) -> Result<Self, RestoreError> {
        let is_confirmed =
            |location: &String| config.tablespaces.get(location).is_some_and(|new| new == Path::new(location));
        if let Some((location, lsn)) = created_by_recovery.iter().find(|(location, _)| !is_confirmed(location)) {
            return Err(RestoreError::LaterTablespace { location: location.clone(), lsn: *lsn });
        }
        let mut outside: Vec<&Tablespace> = tablespaces.iter().collect();
        outside.retain(|tablespace| Path::new(&tablespace.location).is_absolute());
        for old in config.tablespaces.keys() {
            let is_known =
                created_by_recovery.contains_key(old) || outside.iter().any(|tablespace| tablespace.location == *old);
            if !is_known {
                return Err(RestoreError::UnknownTablespace(old.clone()));
            }
        }

        let absolute = |path: &Path| path::absolute(path).map_err(at(path));
        let mut linked = BTreeMap::new();
        for Tablespace { oid, location } in outside {
            // There is no default: a path from a backup must not decide where files are written.
            let directory = config.tablespaces.get(location).ok_or_else(|| RestoreError::Unmapped(location.clone()))?;
            linked.insert(*oid, absolute(directory)?);
        }
        let created_by_recovery = created_by_recovery.keys().map(PathBuf::from).collect();
        Ok(Self { data: absolute(&config.data_directory)?, linked, created_by_recovery })
    }

    /// Returns the path of the tablespace `oid` in `pg_tblspc`.
    pub(super) fn link(&self, oid: u32) -> PathBuf {
        self.data.join("pg_tblspc").join(oid.to_string())
    }

    /// Creates the directories, unless one of them has files.
    pub(super) async fn create(&self, unpacker: &mut Unpacker) -> Result<(), RestoreError> {
        let directories = || self.linked.values().chain(&self.created_by_recovery).chain([&self.data]);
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

    /// Removes the files of an unfinished restore. That deletes nothing else, because [`create`](Self::create) has
    /// checked that the directories were empty.
    pub(super) async fn clear(&self) -> Result<(), RestoreError> {
        for directory in self.linked.values().chain([&self.data]) {
            let cleared = async {
                let mut entries = fs::read_dir(directory).await?;
                while let Some(entry) = entries.next_entry().await? {
                    if entry.file_type().await?.is_dir() {
                        fs::remove_dir_all(entry.path()).await?;
                    } else {
                        fs::remove_file(entry.path()).await?;
                    }
                }
                Ok(())
            };
            cleared.await.map_err(at(directory))?;
        }
        Ok(())
    }

    pub(super) async fn unpack(&self, mut reader: BackupReader, unpacker: &mut Unpacker) -> Result<(), RestoreError> {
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
