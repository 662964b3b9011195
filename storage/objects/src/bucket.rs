//! The operations that Quipu needs of an object store.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::environment::BoxFuture;

/// Size above which an object is not read.
pub const MAX_OBJECT_BYTES: u64 = 1 << 30;

/// Result of an operation. After an error, a change may or may not have been made.
pub type Pending<'a, T> = BoxFuture<'a, io::Result<T>>;

/// Objects by name. Slashes separate the parts of a name. Each operation sees all that have completed before it.
pub trait Bucket: Send + Sync + 'static {
    /// Creates or replaces an object, atomically and durably.
    fn put(&self, name: String, data: Bytes) -> Pending<'_, ()>;

    /// Reads an object; `None` if there is none.
    fn get(&self, name: String) -> Pending<'_, Option<Bytes>>;

    /// Returns true if an object exists.
    fn has(&self, name: String) -> Pending<'_, bool> {
        Box::pin(async { Ok(self.get(name).await?.is_some()) })
    }

    /// Deletes an object. Succeeds if there is none.
    fn delete(&self, name: String) -> Pending<'_, ()>;

    /// Lists `directory`: of each name that begins with `directory` and a slash, returns the part up to the next
    /// slash.
    fn list(&self, directory: String) -> Pending<'_, BTreeSet<String>>;
}

/// A bucket for tests, and its objects.
#[derive(Default)]
pub struct MemoryBucket(pub Mutex<BTreeMap<String, Bytes>>);

impl Bucket for MemoryBucket {
    fn put(&self, name: String, data: Bytes) -> Pending<'_, ()> {
        self.0.lock().insert(name, data);
        Box::pin(ready(Ok(())))
    }

    fn get(&self, name: String) -> Pending<'_, Option<Bytes>> {
        Box::pin(ready(Ok(self.0.lock().get(&name).cloned())))
    }

    fn delete(&self, name: String) -> Pending<'_, ()> {
        self.0.lock().remove(&name);
        Box::pin(ready(Ok(())))
    }

    fn list(&self, directory: String) -> Pending<'_, BTreeSet<String>> {
        let child_name = |name: &String| {
            let below = name.strip_prefix(&directory)?.strip_prefix('/')?;
            below.split('/').next().map(str::to_owned)
        };
        Box::pin(ready(Ok(self.0.lock().keys().filter_map(child_name).collect())))
    }
}
