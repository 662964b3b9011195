//! The backups in one store.

mod copy;
mod create;
mod deletions;
mod identity;
mod import;
mod inventory;
mod levels;
mod listing;
mod point;
mod preconditions;
mod prune;
mod refill;
mod renaming;
mod restore;
mod retention;
mod rounds;
mod run;
mod selection;
mod transactions;

use std::sync::Arc;

use bytes::Bytes;
use quipu_objects::{Store, StoreError};
use quipu_sdk::Environment;

use crate::error::BackupError;
use crate::manifest::{Manifest, Part};
use crate::names::{self, DATA, MANIFESTS};
use crate::records::Records;
use crate::sealed;

pub use create::{CreateOptions, Created};
pub use inventory::{Contents, Entry, LogContents};
pub use point::Point;
pub use prune::Pruned;
pub use retention::Retention;
pub use selection::{Plan, RestoreOptions};

/// Number of logs or objects that are handled at a time.
const AT_ONCE: usize = 8;

/// The backups in one store. Any number of programs may use it at once.
#[derive(Clone)]
pub struct Backups {
    store: Store,
    environment: Environment,
    /// Size at which a new part is begun.
    part_bytes: usize,
    /// Callback that receives the progress of each operation.
    report: Arc<dyn Fn(Progress) + Send + Sync>,
}

/// A step of an operation.
#[derive(Clone, Copy, Debug)]
pub enum Progress {
    /// A phase begins. The fields are its name, and an estimate of the bytes that it will process.
    Phase(&'static str, u64),
    /// Number of bytes that were processed since the last report.
    Bytes(u64),
}

/// Outcome of reading a manifest, when the store itself has not failed.
enum Lookup {
    Found(Manifest),
    /// The manifest is damaged, has another key, or is of a later release.
    Unreadable(BackupError),
    Missing,
}

impl Backups {
    /// Returns a handle for the backups in `store`. Does no I/O.
    pub fn new(store: Store, environment: Environment) -> Self {
        Self { store, environment, part_bytes: 4 << 20, report: Arc::new(drop) }
    }

    /// Calls `report` at each step.
    #[must_use]
    pub fn with_progress(self, report: impl Fn(Progress) + Send + Sync + 'static) -> Self {
        Self { report: Arc::new(report), ..self }
    }

    /// Sets the size of new objects, unless one batch is larger. At most 16 MiB. Default: 4 MiB.
    #[must_use]
    pub fn with_part_bytes(self, bytes: usize) -> Self {
        Self { part_bytes: bytes.min(16 << 20), ..self }
    }

    /// Ids of the complete backups, the oldest first.
    pub async fn ids(&self) -> Result<Vec<String>, BackupError> {
        let mut ids = Vec::from_iter(self.store.list(MANIFESTS).await?);
        ids.retain(|name| names::is_complete(name));
        names::sort_oldest_first(&mut ids);
        Ok(ids)
    }

    /// Fails if the store has no backup, no run and no identity. That catches a network share that is not mounted,
    /// which looks like an empty store.
    pub async fn check_is_in_use(&self) -> Result<(), BackupError> {
        if self.store.list(MANIFESTS).await?.is_empty() {
            let reason = "the store has no backups: check --store, and that its share is mounted";
            return Err(BackupError::Invalid(reason.to_owned()));
        }
        Ok(())
    }

    /// Returns the id and the manifest of the backup `id`, or of the newest one.
    async fn find(&self, id: Option<&str>) -> Result<(String, Manifest), BackupError> {
        let mut ids = self.ids().await?;
        if let Some(id) = id {
            ids.retain(|other| other == id);
        }
        if let Some(found) = ids.pop()
            && let Some(manifest) = self.manifest(&found).await?
        {
            return Ok((found, manifest));
        }
        let reason = match id {
            Some(id) => format!("the store has no complete backup {id}: see `quipu backup list`"),
            None => "the store has no complete backup".to_owned(),
        };
        Err(BackupError::Invalid(reason))
    }

    /// Reads the manifest `name`. Returns `None` if the store does not have it.
    async fn manifest(&self, name: &str) -> Result<Option<Manifest>, BackupError> {
        let name = format!("{MANIFESTS}/{name}");
        let object = match self.store.get_unknown(&name).await {
            Ok(object) => object,
            Err(StoreError::Missing(_)) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let manifest = sealed::open(name, &object)?;
        levels::check_manifest(&manifest, self.environment.levels)?;
        Ok(Some(manifest))
    }

    /// Reads the manifest `name`. Fails only if the whole store does, so that one damaged backup hides no other one.
    async fn look_up(&self, name: &str) -> Result<Lookup, BackupError> {
        match self.manifest(name).await {
            Ok(Some(manifest)) => Ok(Lookup::Found(manifest)),
            Ok(None) => Ok(Lookup::Missing),
            Err(error) if error.is_unreadable() => Ok(Lookup::Unreadable(error)),
            Err(error) => Err(error),
        }
    }

    async fn has_manifest(&self, name: &str) -> Result<bool, BackupError> {
        Ok(self.store.list(MANIFESTS).await?.contains(name))
    }

    async fn delete_manifest(&self, name: &str) -> Result<(), BackupError> {
        Ok(self.store.delete(&format!("{MANIFESTS}/{name}")).await?)
    }

    /// Reads `part` from the store, and checks its hash.
    async fn read(&self, part: &Part) -> Result<Bytes, StoreError> {
        let name = format!("{DATA}/{}", part.name);
        let hash = part.hash[..].try_into().map_err(|_| StoreError::Damaged(name.clone()))?;
        self.store.get(&name, hash).await
    }

    async fn read_records(&self, part: &Part) -> Result<Records, StoreError> {
        let object = self.read(part).await?;
        sealed::decode(format!("{DATA}/{}", part.name), object)
    }
}
