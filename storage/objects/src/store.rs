//! An object store: a bucket with time limits, hashes and encryption. No byte from the bucket is trusted.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::Digest;
use quipu_protocol::environment::Environment;

use crate::bucket::{Bucket, Pending};
use crate::error::StoreError;
use crate::keys::{KeyId, Keys};

/// Longest wait for one object.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Longest wait for a listing, which takes a request for each thousand names.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);

/// Number of reads after which an object counts as damaged. A store may return wrong bytes for an intact one.
pub const READS_OF_DAMAGED: usize = 5;

/// An object store with its keys. Clones are handles to the same one.
#[derive(Clone, derive_more::Debug)]
#[debug("Store")]
pub struct Store {
    bucket: Arc<dyn Bucket>,
    keys: Arc<Keys>,
    environment: Environment,
}

impl Store {
    /// Creates a store whose objects are in `bucket`.
    pub fn new(bucket: Arc<dyn Bucket>, keys: Keys, environment: Environment) -> Self {
        Self { bucket, keys: Arc::new(keys), environment }
    }

    /// The key with which the store encrypts; [`KeyId::PLAIN`] if it has none.
    pub fn key(&self) -> KeyId {
        self.keys.first()
    }

    /// All keys of the store, beginning with the one that encrypts. Empty if the store does not encrypt.
    pub fn keys(&self) -> Vec<KeyId> {
        self.keys.ids()
    }

    /// Returns true if the store can read objects that were written with the key `id`.
    pub fn has_key(&self, id: KeyId) -> bool {
        self.keys.has(id)
    }

    /// Returns a handle to this store that encrypts with the key `id`. If the store lacks that key, the handle
    /// encrypts as this one does.
    #[must_use]
    pub fn encrypting_with(&self, id: KeyId) -> Self {
        Self { keys: Arc::new(self.keys.with_first(id)), ..self.clone() }
    }

    /// Writes an object, and returns the hash of `data` once the store has confirmed it.
    pub async fn put(&self, name: &str, data: Bytes) -> Result<Digest, StoreError> {
        let (hash, object) =
            self.compute(name, move |keys, name| Ok((Digest::of(&data), keys.seal(&name, &data)?))).await?;
        self.request("write", name, TIMEOUT, self.bucket.put(name.to_owned(), object)).await?;
        Ok(hash)
    }

    /// Reads an object whose data have this `hash`.
    pub async fn get(&self, name: &str, hash: Digest) -> Result<Bytes, StoreError> {
        let object = self.download(name).await?;
        let check = move |keys: &Keys, name: String| {
            let data = keys.open(&name, object)?;
            if Digest::of(&data) != hash {
                return Err(StoreError::Damaged(name));
            }
            Ok(data)
        };
        self.compute(name, check).await
    }

    /// Reads an object whose hash is unknown. If the store has keys, decryption authenticates the data. Otherwise
    /// the caller has to check them.
    pub async fn get_unknown(&self, name: &str) -> Result<Bytes, StoreError> {
        let object = self.download(name).await?;
        if self.keys.is_unprotected(&object) {
            return Err(StoreError::NotEncrypted(name.to_owned()));
        }
        self.compute(name, move |keys, name| keys.open(&name, object)).await
    }

    /// Encrypts an object again, with the first key. Returns false if that key has encrypted it already, or if it
    /// does not exist.
    pub async fn rekey(&self, name: &str) -> Result<bool, StoreError> {
        let object = match self.download(name).await {
            Err(StoreError::Missing(_)) => return Ok(false),
            Ok(object) if self.keys.is_current(&object) => return Ok(false),
            object => object?,
        };
        // A plain object has no tag that would expose a wrong read. So it is read twice before it is replaced.
        if self.keys.is_unprotected(&object) && self.download(name).await? != object {
            return Err(StoreError::Damaged(name.to_owned()));
        }
        let data = self.compute(name, move |keys, name| keys.open(&name, object)).await?;
        self.put(name, data).await?;
        Ok(true)
    }

    /// Returns true if an object exists, and is not encrypted with the first key.
    pub async fn needs_rekey(&self, name: &str) -> Result<bool, StoreError> {
        match self.download(name).await {
            Ok(object) => Ok(!self.keys.is_current(&object)),
            Err(StoreError::Missing(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns true if an object exists.
    pub async fn has(&self, name: &str) -> Result<bool, StoreError> {
        self.request("find", name, TIMEOUT, self.bucket.has(name.to_owned())).await
    }

    /// Deletes an object. Succeeds if there is none.
    pub async fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.request("delete", name, TIMEOUT, self.bucket.delete(name.to_owned())).await
    }

    /// Lists `directory`: of each name that begins with `directory` and a slash, returns the part up to the next
    /// slash.
    pub async fn list(&self, directory: &str) -> Result<BTreeSet<String>, StoreError> {
        self.request("list", directory, LIST_TIMEOUT, self.bucket.list(directory.to_owned())).await
    }

    async fn download(&self, name: &str) -> Result<Bytes, StoreError> {
        let object = self.request("read", name, TIMEOUT, self.bucket.get(name.to_owned())).await?;
        object.ok_or_else(|| StoreError::Missing(name.to_owned()))
    }

    /// Waits for `request` for at most `limit`, and converts its error. `verb` and `name` describe the request in
    /// the message.
    async fn request<T>(
        &self,
        verb: &str,
        name: &str,
        limit: Duration,
        request: Pending<'_, T>,
    ) -> Result<T, StoreError> {
        let answer =
            self.environment.clock.timeout(limit, request).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        answer.map_err(|error| match error.kind() {
            // A retry cannot help with these errors.
            ErrorKind::FileTooLarge | ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                StoreError::Config(format!("the object store cannot {verb} {name}: {error}"))
            }
            _ => StoreError::Unavailable(format!("{verb} {name}: {error}")),
        })
    }

    /// Runs `job`, which hashes or encrypts the object `name`, outside of the async tasks.
    async fn compute<T: Send + 'static>(
        &self,
        name: &str,
        job: impl FnOnce(&Keys, String) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let keys = Arc::clone(&self.keys);
        let owned = name.to_owned();
        let done = self.environment.tasks.compute("object-hash", move || job(&keys, owned)).await;
        done.unwrap_or_else(|| Err(StoreError::Unavailable(format!("process {name}: the program is ending"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::Directory;

    #[tokio::test]
    async fn directory_tells_missing_and_damaged_objects_from_a_missing_store() {
        let (root, environment) = (tempfile::tempdir().expect("a directory"), quipu_sdk::system::environment());
        let store =
            Store::new(Arc::new(Directory::new(root.path().into(), environment.clone())), Keys::default(), environment);
        let hash = store.put("a/b/c", "data".into()).await.expect("is written");
        assert_eq!(store.get("a/b/c", hash).await, Ok("data".into()));
        assert_eq!(store.list("a").await, Ok(["b".to_owned()].into()));
        assert_eq!(store.get("a/b/c", Digest::of(b"other")).await, Err(StoreError::Damaged("a/b/c".into())));
        assert!(matches!(store.get("a/../a/b/c", hash).await, Err(StoreError::Unavailable(_))));
        assert_eq!((store.delete("a/b/c").await, store.delete("a/b/c").await), (Ok(()), Ok(())));
        assert_eq!(store.get("a/b/c", hash).await, Err(StoreError::Missing("a/b/c".into())));
        drop(root);
        assert!(store.list("a").await.is_err() && store.put("a/b/c", "data".into()).await.is_err());
    }
}
