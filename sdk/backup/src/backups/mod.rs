//! The backups in one store.

mod copy;
mod create;
mod prune;
mod restore;
mod selection;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_objects::{Store, StoreError};
use quipu_sdk::Environment;

use crate::error::BackupError;
use crate::manifest::{Backup, Manifest, Part, size};

pub use create::{CreateOptions, Created};
pub use prune::Pruned;
pub use restore::Restored;
pub use selection::{Point, RestoreOptions};

const MANIFESTS: &str = "backups";
const DATA: &str = "data";

/// Number of logs or objects that are handled at a time.
const AT_ONCE: usize = 8;

/// The backups in one store. Any number of programs may use it at once.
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
        Ok(self.store.list(MANIFESTS).await?.into_iter().filter(|name| is_ours(name) && name == run_of(name)).collect())
    }

    /// The complete backups, the oldest first.
    pub async fn list(&self) -> Result<Vec<Backup>, BackupError> {
        let mut backups = Vec::new();
        for id in self.ids().await? {
            backups.extend(self.manifest(&id).await?.map(|manifest| manifest.summary(id)));
        }
        Ok(backups)
    }

    /// Reads every object of the backup `id`, or of the newest one, and checks its hash.
    pub async fn verify(&self, id: Option<&str>) -> Result<Backup, BackupError> {
        let (id, manifest) = self.find(id).await?;
        self.verify_parts(&manifest).await.map(|()| manifest.summary(id))
    }

    /// Encrypts all objects with the first key, including the old records of logs. Returns the number of changed ones.
    pub async fn rekey(&self) -> Result<u64, BackupError> {
        let mut directories = vec![DATA.to_owned(), MANIFESTS.to_owned()];
        for cluster in self.store.list("logs").await? {
            let logs = self.store.list(&format!("logs/{cluster}")).await?;
            directories.extend(logs.into_iter().map(|log| format!("logs/{cluster}/{log}")));
        }
        let mut changed = 0;
        for directory in directories {
            let names = self.store.list(&directory).await?;
            let names: Vec<String> =
                names.iter().filter(|name| !name.contains('~')).map(|name| format!("{directory}/{name}")).collect();
            let mut done =
                stream::iter(names).map(|name| async move { self.store.rekey(&name).await }).buffer_unordered(AT_ONCE);
            while let Some(is_changed) = done.try_next().await? {
                changed += u64::from(is_changed);
            }
        }
        Ok(changed)
    }

    async fn verify_parts(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let parts: BTreeMap<String, Part> = manifest.parts().map(|part| (part.name.clone(), part.clone())).collect();
        (self.report)(Progress::Phase("verifying", size(parts.values())));
        let verify =
            |part: Part| async move { self.read(&part).await.map(|_| (self.report)(Progress::Bytes(part.bytes))) };
        stream::iter(parts.into_values()).map(verify).buffer_unordered(AT_ONCE).try_collect().await
    }

    async fn find(&self, id: Option<&str>) -> Result<(String, Manifest), BackupError> {
        let unknown = || {
            BackupError::Invalid(match id {
                Some(id) => format!("the store has no complete backup {id}: see `quipu backup list`"),
                None => "the store has no complete backup".to_owned(),
            })
        };
        let found = self.ids().await?.into_iter().rfind(|it| id.is_none_or(|id| id == it)).ok_or_else(unknown)?;
        self.manifest(&found).await?.map(|manifest| (found, manifest)).ok_or_else(unknown)
    }

    async fn manifest(&self, name: &str) -> Result<Option<Manifest>, BackupError> {
        let name = format!("{MANIFESTS}/{name}");
        match self.store.get_unknown(&name).await {
            Err(StoreError::Missing(_)) => Ok(None),
            object => Manifest::from_object(name, &object?).map(Some),
        }
    }

    async fn delete_manifest(&self, name: &str) -> Result<(), BackupError> {
        Ok(self.store.delete(&format!("{MANIFESTS}/{name}")).await?)
    }

    async fn read(&self, part: &Part) -> Result<Bytes, BackupError> {
        let name = format!("{DATA}/{}", part.name);
        let hash = part.hash[..].try_into().map_err(|_| StoreError::Damaged(name.clone()))?;
        Ok(self.store.get(&name, hash).await?)
    }
}

/// Id of the run that has written the object `name`.
fn run_of(name: &str) -> &str {
    name.split(['.', '~']).next().unwrap_or(name)
}

/// Returns true if `name` begins with the id of a run. The store may be a directory with other files.
fn is_ours(name: &str) -> bool {
    run_of(name).split_once("Z-").is_some_and(|(time, random)| time.len() == 18 && random.len() == 8)
}

fn marker_of(name: &str) -> String {
    format!("{}.running", run_of(name))
}

fn progress_of(name: &str) -> String {
    format!("{}.progress", run_of(name))
}

/// Returns true if `pattern` selects a topic: by its name, or by that of a partition.
fn selects_topic(pattern: &quipu_sdk::LogPattern, topic: &quipu_sdk::TopicName, partitions: u32) -> bool {
    pattern.matches(&topic.as_log()) || (0..partitions).any(|number| pattern.matches(&topic.partition(number)))
}
