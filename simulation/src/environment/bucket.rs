//! An object store that is slow, fails, loses answers and returns wrong bytes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quipu_objects::{Bucket, Keys, MemoryBucket, Pending, Store};
use quipu_protocol::environment::Environment;

/// The store of a run.
#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) bucket: MemoryBucket,
    pub(crate) is_faulty: AtomicBool,
}

/// The way from one host to it.
struct Link {
    objects: Arc<Objects>,
    environment: Environment,
}

impl Objects {
    pub(crate) fn store_of(self: &Arc<Self>, environment: Environment) -> Store {
        Store::new(
            Arc::new(Link { objects: Arc::clone(self), environment: environment.clone() }),
            Keys::default(),
            environment,
        )
    }
}

impl Link {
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
            let answer = operation(&self.objects.bucket).await;
            self.travel().await.and(answer)
        })
    }
}

impl Bucket for Link {
    fn put(&self, name: String, data: Bytes) -> Pending<'_, ()> {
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
        self.request(|bucket| bucket.delete(name))
    }

    fn list(&self, directory: String) -> Pending<'_, BTreeSet<String>> {
        self.request(|bucket| bucket.list(directory))
    }
}
