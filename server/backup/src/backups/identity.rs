//! The key of a store, and its change.
//!
//! One object, the *identity*, names the key with which all backups are written. It stops a command with another key
//! file, or without one, from adding objects that other commands cannot read. Commands that only read do not need it.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message;
use quipu_objects::{KeyId, READS_OF_DAMAGED, StoreError};

use super::{AT_ONCE, Backups, Lookup};
use crate::error::BackupError;
use crate::names::{self, DATA, MANIFESTS};
use crate::sealed;

const IDENTITY: &str = "backups/identity";

#[derive(Clone, PartialEq, Message)]
struct Identity {
    /// Id of the key with which new objects are written.
    #[prost(fixed64, tag = "1")]
    key: u64,
    /// Id of the key that some objects still have. It is set only while the key is being changed.
    #[prost(fixed64, optional, tag = "2")]
    former_key: Option<u64>,
}

/// Outcome of a change of the key, for one object.
enum Rekeyed {
    Changed,
    /// The object has the new key already, or is damaged.
    Unchanged,
    /// The key file lacks the key of the object with this name.
    KeyIsMissing(String),
}

impl Backups {
    /// Returns a handle that writes with the key of the store. A new store gets the first key of the key file.
    pub(super) async fn for_writing(&self) -> Result<Self, BackupError> {
        let identity = match self.identity().await? {
            Some(identity) => identity,
            None => self.establish_identity().await?,
        };
        self.check_has_former_key(&identity)?;
        Ok(Self { store: self.store.encrypting_with(KeyId(identity.key)), ..self.clone() })
    }

    /// Fails if a change of the key is unfinished, and the key file lacks the key that some objects still have.
    fn check_has_former_key(&self, identity: &Identity) -> Result<(), BackupError> {
        if identity.former_key.is_some_and(|key| !self.store.has_key(KeyId(key))) {
            return Err(BackupError::Invalid(
                "`quipu backup rekey` has not finished, and the key file lacks the former key: add it as a further line"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Returns true if the store still has the key with which this handle writes.
    pub(super) async fn has_same_key(&self) -> Result<bool, BackupError> {
        match self.identity().await {
            Ok(identity) => Ok(identity.is_none_or(|identity| KeyId(identity.key) == self.store.key())),
            Err(error) if error.is_about_keys() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Fails while the key is being changed. That change could bring back a manifest whose parts a prune deletes.
    pub(super) async fn check_key_is_settled(&self) -> Result<(), BackupError> {
        if self.identity().await?.is_some_and(|identity| identity.former_key.is_some()) {
            return Err(BackupError::KeyIsChanging);
        }
        Ok(())
    }

    /// Encrypts all backups with the first key. Returns the number of changed objects.
    ///
    /// A backup that runs meanwhile fails. Every prune fails too, until the change of the key has finished.
    ///
    /// # Errors
    /// Fails if a backup is encrypted with a key that the key file lacks. All other backups are re-encrypted
    /// nevertheless.
    pub async fn rekey(&self) -> Result<u64, BackupError> {
        self.check_is_in_use().await?;
        let key = self.store.key().0;
        self.begin_change_to(key).await?;

        let mut changed = 0;
        let mut without_key = BTreeSet::new();
        // The parts come first, so that a manifest with the new key names no part that is still to be changed.
        for directory in [DATA, MANIFESTS] {
            changed += self.rekey_directory(directory, &mut without_key).await?;
        }
        if !self.has_same_key().await? {
            return Err(BackupError::Overtaken("another command has changed the key meanwhile".to_owned()));
        }
        self.write_identity(&Identity { key, former_key: None }).await?;
        self.check_no_backup_has(&without_key).await?;
        Ok(changed)
    }

    /// Writes an identity with the new `key` and the former one. An interrupted change to the same key is continued.
    async fn begin_change_to(&self, key: u64) -> Result<(), BackupError> {
        let before = match self.identity().await {
            Ok(Some(identity)) => identity,
            Ok(None) => self.establish_identity().await?,
            Err(BackupError::Store(StoreError::NotEncrypted(_))) => Identity { key: KeyId::PLAIN.0, former_key: None },
            Err(error) => return Err(error),
        };
        self.check_has_former_key(&before)?;
        if before.former_key.is_some() && before.key != key {
            return Err(BackupError::Invalid(
                "a change to another key has not finished: run `quipu backup rekey` with its key file first".to_owned(),
            ));
        }
        let former_key = before.former_key.unwrap_or(before.key);
        self.write_identity(&Identity { key, former_key: Some(former_key) }).await
    }

    /// Fails if a complete backup needs one of the objects in `without_key`, whose key is missing.
    ///
    /// Objects that no backup needs are ignored. They were left by runs that failed during an earlier change of the
    /// key.
    async fn check_no_backup_has(&self, without_key: &BTreeSet<String>) -> Result<(), BackupError> {
        if without_key.is_empty() {
            return Ok(());
        }
        let mut unchanged = Vec::new();
        for id in self.ids().await? {
            let lacks_key = match self.look_up(&id).await? {
                Lookup::Found(manifest) => {
                    manifest.parts().any(|part| without_key.contains(&format!("{DATA}/{}", part.name)))
                }
                Lookup::Unreadable(error) => error.is_about_keys(),
                Lookup::Missing => false,
            };
            if lacks_key {
                unchanged.push(id);
            }
        }
        if unchanged.is_empty() {
            return Ok(());
        }
        Err(BackupError::Invalid(format!(
            "these backups keep a key that the key file lacks: {}. Add it as a further line and repeat the command, or \
             delete them with `quipu backup prune --id`",
            unchanged.join(", ")
        )))
    }

    /// Returns true if a cluster also uses this store as the tier for old records of its logs. [`rekey`](Self::rekey)
    /// does not re-encrypt those objects: only the cluster's nodes do.
    pub async fn is_shared_with_tiers(&self) -> Result<bool, BackupError> {
        Ok(!self.store.list("stores").await?.is_empty())
    }

    /// Encrypts the objects in `directory` with the new key, and returns how many it has changed. Adds the objects
    /// whose key is missing to `without_key`.
    async fn rekey_directory(&self, directory: &str, without_key: &mut BTreeSet<String>) -> Result<u64, BackupError> {
        let mut objects = self.store.list(directory).await?;
        // A name with `~` is the temporary name of an object that is still being written.
        objects.retain(|name| !name.contains('~') && names::is_ours(name));
        let rekey = |name: String| async move { self.rekey_unless_damaged(&format!("{directory}/{name}")).await };
        let mut outcomes = stream::iter(objects).map(rekey).buffer_unordered(AT_ONCE);
        let mut changed = 0;
        while let Some(outcome) = outcomes.try_next().await? {
            match outcome {
                Rekeyed::Changed => changed += 1,
                Rekeyed::Unchanged => {}
                Rekeyed::KeyIsMissing(name) => {
                    without_key.insert(name);
                }
            }
        }
        Ok(changed)
    }

    /// Encrypts one object with the new key. A damaged one is skipped, so that it does not keep the other backups under the
    /// former key. It is read again first, since the store may have returned wrong bytes for an intact object.
    async fn rekey_unless_damaged(&self, name: &str) -> Result<Rekeyed, StoreError> {
        let mut outcome = Rekeyed::Unchanged;
        for _ in 0..READS_OF_DAMAGED {
            match self.store.rekey(name).await {
                Ok(true) => return Ok(Rekeyed::Changed),
                Ok(false) => return Ok(Rekeyed::Unchanged),
                Err(StoreError::Damaged(_)) => {}
                Err(StoreError::WrongKey(_)) => outcome = Rekeyed::KeyIsMissing(name.to_owned()),
                Err(error) => return Err(error),
            }
        }
        Ok(outcome)
    }

    /// Reads the identity. A damaged one counts as missing.
    async fn identity(&self) -> Result<Option<Identity>, BackupError> {
        for _ in 0..READS_OF_DAMAGED {
            let identity = match self.store.get_unknown(IDENTITY).await {
                Ok(object) => sealed::open(IDENTITY.to_owned(), &object),
                Err(error) => Err(error.into()),
            };
            match identity {
                Ok(identity) => return Ok(Some(identity)),
                Err(BackupError::Store(StoreError::Damaged(_))) => {}
                Err(BackupError::Store(StoreError::Missing(_))) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Writes the identity of a store that has none.
    async fn establish_identity(&self) -> Result<Identity, BackupError> {
        // The store may have backups, and have lost only its identity. Reading the newest backup then shows whether the
        // key file is the right one. A backup of a later release leaves that open.
        if let Some(newest) = self.ids().await?.last()
            && let Err(error) = self.manifest(newest).await
            && (error.is_about_format() || !error.concerns_one_object())
        {
            return Err(error);
        }
        let identity = Identity { key: self.store.key().0, former_key: None };
        self.write_identity(&identity).await?;
        Ok(identity)
    }

    async fn write_identity(&self, identity: &Identity) -> Result<(), BackupError> {
        self.store.put(IDENTITY, sealed::seal(identity)).await?;
        Ok(())
    }
}
