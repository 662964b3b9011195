//! Encrypts the objects of a log with a new key, and then the identity of the store.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_objects::{KeyId, StoreError};
use quipu_protocol::v1;
use quipu_state::catalog::StoreId;

use super::{Page, READ_PER_CALL, Tiers};
use crate::archives::{ArchiveError, StoredObject, Witnesses};
use crate::replicas::LogReader;

/// Number of objects that are encrypted again at a time.
const REKEYED_AT_ONCE: usize = 4;

impl Tiers {
    /// Encrypts one page of the objects of `log` with the first key, and then reads them like [`check`](Self::check).
    ///
    /// # Errors
    /// Unless all nodes have the same first key. The call may be repeated.
    pub async fn rekey(&self, log: &mut LogReader, from: u64) -> Result<v1::CheckTierResponse, ArchiveError> {
        let Page { objects, next } = self.page(log, from, READ_PER_CALL).await?;
        if objects.is_empty() {
            return Ok(v1::CheckTierResponse::default());
        }
        self.prepare_rekey().await?;

        let mut outcomes =
            stream::iter(objects).map(|object| self.rekey_object(object)).buffer_unordered(REKEYED_AT_ONCE);
        let mut rekeyed = 0;
        while let Some(is_changed) = outcomes.try_next().await? {
            rekeyed += u64::from(is_changed);
        }
        let checked = self.check(log, from, true).await?;
        Ok(v1::CheckTierResponse { next, rekeyed, ..checked })
    }

    /// Gives the store a new identity under the first key, unless the store has no identity yet. That is the last step
    /// of a change of the key: it shows that no node has encrypted an outdated copy of the store instead.
    ///
    /// # Errors
    /// Unless all nodes have the same first key, and share the store.
    pub async fn rekey_identity(&self) -> Result<(), ArchiveError> {
        if self.archives().newest_store_id().await?.is_none() {
            return Ok(());
        }
        let former = self.prepare_rekey().await?;
        self.archives().establish_identity(&Witnesses::All(self.nodes()), Some(former)).await?;
        Ok(())
    }

    /// Checks that all nodes can read the store, and have the same first key.
    async fn prepare_rekey(&self) -> Result<StoreId, ArchiveError> {
        if self.archives().store()?.key() == KeyId::PLAIN {
            return Err(ArchiveError::Refused("there is no key: set archive.key_file on all nodes".to_owned()));
        }
        self.archives().prepare_writes(&Witnesses::All(self.nodes())).await
    }

    /// Encrypts `object` with the first key. Returns true if that has changed it. Leaves a lost object to the check.
    async fn rekey_object(&self, object: StoredObject) -> Result<bool, ArchiveError> {
        if !self.archives().is_own(&object.name) {
            self.check_has_first_key(&object).await?;
            return Ok(false);
        }
        let store = self.archives().store()?;
        match store.rekey(&object.name).await {
            Ok(is_changed) => Ok(is_changed),
            // The read may have failed by chance. An object that is intact after all must not silently keep the former
            // key.
            Err(StoreError::Damaged(name)) => match store.get(&name, object.hash).await {
                Err(StoreError::Damaged(_)) => Ok(false),
                _ => Err(StoreError::Unavailable(format!("return {name} reliably")).into()),
            },
            Err(error) => Err(error.into()),
        }
    }

    /// Fails if an object of the cluster from which this one was recovered has another key. That cluster may still run.
    async fn check_has_first_key(&self, object: &StoredObject) -> Result<(), ArchiveError> {
        if !self.archives().store()?.needs_rekey(&object.name).await? {
            return Ok(());
        }
        Err(ArchiveError::Refused(format!(
            "{} belongs to the cluster from which this one was recovered, and keeps its key. Keep that key until these \
             records are trimmed, or restore the log from a backup",
            object.name
        )))
    }
}
