//! The backups in one store.

mod copy;
mod create;
mod deletions;
mod identity;
mod inventory;
mod listing;
mod point;
mod preconditions;
mod prune;
mod refill;
mod renaming;
mod restore;
mod rounds;
mod selection;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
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
pub use prune::{Pruned, Retention};
pub use selection::{Plan, RestoreOptions};

/// Number of logs or objects that are handled at a time.
const AT_ONCE: usize = 8;

/// The backups in one store. Any number of programs may use it at once.
#[derive(Clone)]
pub struct Backups {
    store: Store,
    environment: Environment,
    part_bytes: usize,
    report: Arc<dyn Fn(Progress) + Send + Sync>,
}

/// A step of an operation.
#[derive(Clone, Copy, Debug)]
pub enum Progress {
    /// A phase with this name begins, of about so many bytes.
    Phase(&'static str, u64),
    /// So many more bytes are done.
    Bytes(u64),
}

impl Backups {
    /// Uses `store`.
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
        names::sort_by_age(&mut ids);
        Ok(ids)
    }

    /// Fails unless the store has ever had a backup. A share that is not mounted looks like an empty store.
    pub async fn check_is_in_use(&self) -> Result<(), BackupError> {
        if self.store.list(MANIFESTS).await?.is_empty() {
            let reason = "the store has no backups: check --store, and that its share is mounted";
            return Err(BackupError::Invalid(reason.to_owned()));
        }
        Ok(())
    }

    /// The backup `id`, or the newest one.
    async fn find(&self, id: Option<&str>) -> Result<(String, Manifest), BackupError> {
        let unknown = || {
            BackupError::Invalid(match id {
                Some(id) => format!("the store has no complete backup {id}: see `quipu backup list`"),
                None => "the store has no complete backup".to_owned(),
            })
        };
        let is_meant = |other: &String| id.is_none_or(|id| id == other);
        let found = self.ids().await?.into_iter().rfind(is_meant).ok_or_else(unknown)?;
        let manifest = self.manifest(&found).await?.ok_or_else(unknown)?;
        Ok((found, manifest))
    }

    async fn manifest(&self, name: &str) -> Result<Option<Manifest>, BackupError> {
        let name = format!("{MANIFESTS}/{name}");
        match self.store.get_unknown(&name).await {
            Err(StoreError::Missing(_)) => Ok(None),
            object => sealed::open(name, &object?).map(Some),
        }
    }

    async fn has_manifest(&self, name: &str) -> Result<bool, BackupError> {
        Ok(self.store.list(MANIFESTS).await?.contains(name))
    }

    async fn delete_manifest(&self, name: &str) -> Result<(), BackupError> {
        Ok(self.store.delete(&format!("{MANIFESTS}/{name}")).await?)
    }

    async fn read(&self, part: &Part) -> Result<Bytes, StoreError> {
        let name = format!("{DATA}/{}", part.name);
        let hash = part.hash[..].try_into().map_err(|_| StoreError::Damaged(name.clone()))?;
        self.store.get(&name, hash).await
    }

    async fn read_records(&self, part: &Part) -> Result<Records, StoreError> {
        Records::decode(self.read(part).await?).map_err(|_| StoreError::Damaged(format!("{DATA}/{}", part.name)))
    }
}
