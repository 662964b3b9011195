//! The identity of the object store, and the proof that other nodes can read it.
//!
//! ```text
//!   catalog: the store has the id ID          store: the object stores/ID, encrypted like all others
//! ```
//!
//! An empty mount point or a mistyped bucket lacks that object, and a node with another key cannot read it. Such a
//! node neither uploads nor deletes, and calls no record lost.
//!
//! An identity is never changed or deleted, since a recovered cluster shares it with its original. A new key or `quipu
//! tier adopt` adds a further identity to the store. Copies of the store that were made earlier lack the new identity,
//! so they are recognized as outdated.
//!
//! A node states its view of the store as a *claim*. Its [`Witnesses`] check the claim with their own access and keys.
//!
//! Invariants:
//! - No record is uploaded before a majority of its log's voters has read the identity, and has the uploader's key.
//! - No object replaces the local copies before a majority of these voters has found it in the store.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_formats::peer::StoreClaim;
use quipu_formats::stored::SetStore;
use quipu_formats::stored::catalog_command::Command;
use quipu_objects::{KeyId, Store, StoreError};
use quipu_protocol::{Digest, LogId, NodeId, point};
use quipu_state::catalog::{Catalog, StoreId};

use super::witnesses::Witnesses;
use crate::archives::Archives;
use crate::archives::error::ArchiveError;

/// Maximum number of objects in one claim.
const MAX_CLAIMED_OBJECTS: usize = 64;

/// Number of objects that a node looks for at a time.
const LOOKUPS_AT_ONCE: usize = 8;

/// Longest time that a node spends on checking a claim.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);
/// Longest wait for a witness's answer. It exceeds [`CHECK_TIMEOUT`], so that a witness can report its own timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Succeeds if `store` is the one with this `id`, and its keys can read it.
pub(crate) async fn check_identity(store: &Store, id: StoreId) -> Result<(), ArchiveError> {
    match store.get(&name_of(id), Digest::of(&content_of(id))).await {
        Ok(_) => Ok(()),
        Err(StoreError::Missing(name)) => {
            point!("other-store-noticed");
            Err(ArchiveError::OtherStore(name))
        }
        Err(StoreError::Damaged(name)) => Err(ArchiveError::DamagedIdentity(name)),
        Err(error) => Err(error.into()),
    }
}

fn name_of(id: StoreId) -> String {
    format!("stores/{id}")
}

/// The sentence is a format, and must never be reworded: each node expects exactly these bytes in the stores that earlier
/// releases have written, and calls any others damaged.
fn content_of(id: StoreId) -> Bytes {
    format!("A cluster of Quipu recognizes its store by this object: {id}\n").into()
}

impl Archives {
    /// Id of the cluster's store, according to the local replica of the catalog. `None` if that knows no store, or does
    /// not run.
    pub(crate) fn store_id(&self) -> Option<StoreId> {
        self.catalog.view(Catalog::store).flatten()
    }

    /// Like [`store_id`](Self::store_id), but asks the catalog's leader before it returns `None`.
    pub(crate) async fn newest_store_id(&self) -> Result<Option<StoreId>, ArchiveError> {
        if self.store_id().is_none() {
            self.catalog.refresh().await?;
        }
        Ok(self.store_id())
    }

    /// Id of the store in which the logs have their objects.
    pub(crate) async fn known_store(&self) -> Result<StoreId, ArchiveError> {
        let unknown =
            || ArchiveError::Refused("the cluster has no record of its store: see `quipu tier adopt`".to_owned());
        self.newest_store_id().await?.ok_or_else(unknown)
    }

    /// Succeeds if this node can use the cluster's store, or if the cluster has none yet.
    pub(crate) async fn check_store(&self) -> Result<(), ArchiveError> {
        match self.store_id() {
            Some(id) => check_identity(self.store()?, id).await,
            None => Ok(()),
        }
    }

    /// Checks that `witnesses` could read what this node writes. The first call in a cluster gives its store an identity.
    pub(crate) async fn prepare_writes(&self, witnesses: &Witnesses) -> Result<StoreId, ArchiveError> {
        let id = match self.newest_store_id().await? {
            Some(id) => id,
            None => self.establish_identity(witnesses, None).await?,
        };
        self.confirm(witnesses, StoreClaim { store: id.get(), ..StoreClaim::default() }).await?;
        if self.is_identity_unprotected(id).await {
            // The new identity is encrypted. A node without a key cannot read it, and so can no longer upload plain
            // objects.
            return self.establish_identity(witnesses, Some(id)).await;
        }
        Ok(id)
    }

    /// Checks that `witnesses` find these `objects` in the store `id`.
    pub(crate) async fn confirm_present(
        &self,
        witnesses: &Witnesses,
        id: StoreId,
        objects: &[String],
    ) -> Result<(), ArchiveError> {
        for part in objects.chunks(MAX_CLAIMED_OBJECTS) {
            self.confirm(witnesses, StoreClaim { store: id.get(), present: part.to_vec(), ..StoreClaim::default() })
                .await?;
        }
        Ok(())
    }

    /// Checks that `witnesses` also lack these `objects`. Only the last [`MAX_CLAIMED_OBJECTS`] are checked: a store
    /// that is an outdated copy lacks the newest objects.
    pub(crate) async fn confirm_absent(
        &self,
        witnesses: &Witnesses,
        id: StoreId,
        objects: &[String],
    ) -> Result<(), ArchiveError> {
        let absent = objects.iter().rev().take(MAX_CLAIMED_OBJECTS).cloned().collect();
        self.confirm(witnesses, StoreClaim { store: id.get(), absent, ..StoreClaim::default() }).await
    }

    /// Checks that `leader` leads `log`, whose newest archive still names these `objects`.
    pub(crate) async fn confirm_named(
        &self,
        leader: NodeId,
        log: LogId,
        objects: &[String],
    ) -> Result<(), ArchiveError> {
        let witnesses = Witnesses::Majorities(vec![BTreeSet::from([leader])]);
        for part in objects.chunks(MAX_CLAIMED_OBJECTS) {
            self.confirm(&witnesses, StoreClaim { log: log.get(), named: part.to_vec(), ..StoreClaim::default() })
                .await?;
        }
        Ok(())
    }

    /// Writes an identity with a new id and this node's first key. Once `witnesses` have read it, it replaces the
    /// `former` one. Fails if another node is faster.
    pub(crate) async fn establish_identity(
        &self,
        witnesses: &Witnesses,
        former: Option<StoreId>,
    ) -> Result<StoreId, ArchiveError> {
        let store = self.store()?;
        let candidate = StoreId::from_random(self.context.environment().random.next());
        store.put(&name_of(candidate), content_of(candidate)).await?;
        let confirmed = self.confirm(witnesses, StoreClaim { store: candidate.get(), ..StoreClaim::default() }).await;
        if let Err(error) = confirmed {
            store.delete(&name_of(candidate)).await?;
            return Err(error);
        }
        // The catalog may record the candidate even if this call fails, so the candidate's object is not deleted on an
        // error.
        let change = SetStore { id: candidate.get(), former: former.map_or(0, StoreId::get) };
        self.catalog.change_and_wait(Command::SetStore(change)).await?;
        if self.store_id() != Some(candidate) {
            return Err(ArchiveError::Overtaken);
        }
        Ok(candidate)
    }

    /// Returns true if this node has a key, and the identity `id` is not encrypted.
    async fn is_identity_unprotected(&self, id: StoreId) -> bool {
        let Ok(store) = self.store() else { return false };
        store.key() != KeyId::PLAIN && matches!(store.get_unknown(&name_of(id)).await, Err(StoreError::NotEncrypted(_)))
    }

    /// Adds this node's key to `claim`, and succeeds once this node and `witnesses` have found it true.
    async fn confirm(&self, witnesses: &Witnesses, claim: StoreClaim) -> Result<(), ArchiveError> {
        let is_first_key = matches!(witnesses, Witnesses::All(_));
        let claim = StoreClaim { key: self.store()?.key().0, is_first_key, ..claim };
        self.check_claim(&claim).await?;

        let mut confirmed = BTreeSet::from([self.context.config().node]);
        let mut answers = FuturesUnordered::new();
        for &node in witnesses.nodes().difference(&confirmed) {
            let answer = Box::pin(self.context.peers().confirm_store(node, claim.clone(), ANSWER_TIMEOUT));
            answers.push(async move { (node, answer.await) });
        }
        let mut objections = BTreeSet::new();
        while !witnesses.are_among(&confirmed) {
            match answers.next().await {
                Some((node, Ok(()))) => {
                    confirmed.insert(node);
                }
                Some((node, Err(error))) => {
                    objections.insert(format!("node {node}: {error}"));
                }
                None => {
                    point!("store-unconfirmed");
                    return Err(ArchiveError::Unconfirmed(Vec::from_iter(objections).join("; ")));
                }
            }
        }
        Ok(())
    }

    /// Checks what `claim` says about the store, with this node's own access and keys.
    pub(crate) async fn check_claim(&self, claim: &StoreClaim) -> Result<(), ArchiveError> {
        let store = self.store()?;
        let count = claim.present.len() + claim.absent.len() + claim.named.len();
        if count > MAX_CLAIMED_OBJECTS {
            return Err(ArchiveError::Refused(format!("{count} objects: the limit is {MAX_CLAIMED_OBJECTS}")));
        }
        check_key(&store.keys(), claim)?;
        let checked = self.context.clock().timeout(CHECK_TIMEOUT, Box::pin(check_objects(store, claim))).await;
        match checked {
            Ok(outcome) => outcome,
            Err(_) => Err(StoreError::Unavailable(format!("answer within {CHECK_TIMEOUT:?}")).into()),
        }
    }
}

/// Checks the statements about keys, for a node that has `keys`.
fn check_key(keys: &[KeyId], claim: &StoreClaim) -> Result<(), ArchiveError> {
    let key = KeyId(claim.key);
    let objection = match keys.first() {
        None if key == KeyId::PLAIN => return Ok(()),
        None => "it has no archive.key_file, and the caller has one",
        Some(_) if key == KeyId::PLAIN => "it has an archive.key_file, and the caller has none",
        Some(_) if !keys.contains(&key) => "its archive.key_file lacks the key with which the caller encrypts",
        Some(first) if claim.is_first_key && *first != key => "its archive.key_file begins with another key",
        Some(_) => return Ok(()),
    };
    Err(ArchiveError::Differs(objection.to_owned()))
}

/// Checks the statements about the identity and the objects.
async fn check_objects(store: &Store, claim: &StoreClaim) -> Result<(), ArchiveError> {
    if let Some(id) = StoreId::new(claim.store) {
        check_identity(store, id).await?;
    }
    let present = claim.present.iter().map(|name| (name.clone(), true));
    let absent = claim.absent.iter().map(|name| (name.clone(), false));
    let objects: Vec<(String, bool)> = present.chain(absent).collect();
    let check = |(name, should_exist): (String, bool)| async move {
        let exists = store.has(&name).await?;
        if exists == should_exist {
            return Ok(());
        }
        let verb = if exists { "has" } else { "lacks" };
        Err(ArchiveError::Differs(format!("its store {verb} {name}: check that all nodes share one store")))
    };
    stream::iter(objects).map(check).buffer_unordered(LOOKUPS_AT_ONCE).try_collect().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_confirms_only_a_key_that_it_has_and_plain_text_only_without_keys() {
        let confirms = |keys: &[u64], key, is_first_key| {
            let keys: Vec<KeyId> = keys.iter().copied().map(KeyId).collect();
            check_key(&keys, &StoreClaim { key, is_first_key, ..StoreClaim::default() }).is_ok()
        };
        assert!(confirms(&[], 0, true) && confirms(&[1, 2], 2, false) && confirms(&[1, 2], 1, true));
        assert!(!confirms(&[], 1, false) && !confirms(&[1], 0, false));
        assert!(!confirms(&[1], 2, false) && !confirms(&[1, 2], 2, true));
    }

    #[test]
    fn identity_has_a_stable_form() {
        let id = StoreId::new(0xAB).expect("is not 0");
        assert_eq!(name_of(id), "stores/00000000000000ab");
        assert_eq!(content_of(id), "A cluster of Quipu recognizes its store by this object: 00000000000000ab\n");
    }
}
