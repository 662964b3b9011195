//! An object store that is slow, fails, loses answers, returns wrong bytes, and is sometimes not mounted.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_objects::{Bucket, Keys, MemoryBucket, Pending, Store};
use quipu_protocol::NodeId;
use quipu_protocol::environment::Environment;

/// The store of a run.
#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) bucket: MemoryBucket,
    pub(crate) is_faulty: AtomicBool,
    /// The nodes on which the share is not mounted, and the directory that they see instead.
    unmounted_on: Mutex<Vec<NodeId>>,
    mount_point: MemoryBucket,
}

/// The way from one host to it.
struct Link {
    objects: Arc<Objects>,
    environment: Environment,
    /// `None` for a client.
    node: Option<NodeId>,
}

impl Objects {
    /// The store as a client with `keys` sees it.
    pub(crate) fn store_of_client(self: &Arc<Self>, keys: Keys, environment: Environment) -> Store {
        let link = Link { objects: Arc::clone(self), environment: environment.clone(), node: None };
        Store::new(Arc::new(link), keys, environment)
    }

    pub(crate) fn store_of_node(self: &Arc<Self>, node: NodeId, environment: Environment) -> Store {
        let link = Link { objects: Arc::clone(self), environment: environment.clone(), node: Some(node) };
        Store::new(Arc::new(link), Keys::default(), environment)
    }

    /// Shows `nodes` an empty directory instead of the store. Mounts it on all others, and hides what that directory had.
    pub(crate) fn unmount_on(&self, nodes: &[NodeId]) {
        tracing::debug!(?nodes, "the nodes without the store change");
        *self.unmounted_on.lock() = nodes.to_vec();
        self.mount_point.0.lock().clear();
    }
}

impl Link {
    fn bucket(&self) -> &MemoryBucket {
        let is_unmounted = self.node.is_some_and(|node| self.objects.unmounted_on.lock().contains(&node));
        if is_unmounted { &self.objects.mount_point } else { &self.objects.bucket }
    }

    fn strikes(&self, one_in: u64) -> bool {
        self.objects.is_faulty.load(Ordering::Relaxed) && self.environment.random.below(one_in) == 0
    }

    /// The way of a request, or of its answer.
    async fn travel(&self) -> io::Result<()> {
        let longest_ms = if self.strikes(100) { 3_000 } else { 8 };
        self.environment.clock.sleep(Duration::from_millis(self.environment.random.below(longest_ms))).await;
        if self.strikes(100) { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }

    fn request<'a, T: Send + 'a>(
        &'a self,
        operation: impl FnOnce(&'a MemoryBucket) -> Pending<'a, T> + Send + 'a,
    ) -> Pending<'a, T> {
        Box::pin(async move {
            self.travel().await?;
            let answer = operation(self.bucket()).await;
            self.travel().await.and(answer)
        })
    }
}

impl Bucket for Link {
    fn put(&self, name: String, data: Bytes) -> Pending<'_, ()> {
        tracing::debug!(node = ?self.node, name, "writes an object");
        self.request(|bucket| bucket.put(name, data))
    }

    fn get(&self, name: String) -> Pending<'_, Option<Bytes>> {
        let flip = |object: Bytes| {
            let wrong = self.strikes(60).then(|| self.environment.random.below(object.len() as u64));
            (0..).zip(object).map(|(at, byte)| byte ^ u8::from(Some(at) == wrong)).collect()
        };
        Box::pin(async move { Ok(self.request(|bucket| bucket.get(name)).await?.map(flip)) })
    }

    fn delete(&self, name: String) -> Pending<'_, ()> {
        tracing::debug!(node = ?self.node, name, "deletes an object");
        self.request(|bucket| bucket.delete(name))
    }

    fn list(&self, directory: String) -> Pending<'_, BTreeSet<String>> {
        tracing::debug!(node = ?self.node, directory, "lists objects");
        self.request(|bucket| bucket.list(directory))
    }
}
