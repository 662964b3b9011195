//! Mishaps of the object store: a node loses its mount, and an object disappears for a while.

use bytes::Bytes;
use quipu_sdk::{NodeId, OffsetRange};

use super::Workload;
use crate::environment::bucket::Objects;

/// An object that was taken out of the store. It returns when this is dropped.
struct Hidden<'a> {
    objects: &'a Objects,
    name: String,
    data: Bytes,
}

impl Drop for Hidden<'_> {
    fn drop(&mut self) {
        self.objects.bucket.0.lock().insert(self.name.clone(), self.data.clone());
    }
}

impl Workload<'_> {
    /// Unmounts the store on one node after the other, or on all of them. These then agree with each other, as after a
    /// mistyped bucket, and only the store's identity shows the mistake. The caller mounts it again at the end.
    pub(super) async fn unmount(&self) {
        let objects = &self.context.shared.objects;
        loop {
            self.context.pause(1_500).await;
            // Before the first upload, nothing tells a log with one replica that its store is the wrong one.
            if self.tiered_objects().is_empty() {
                continue;
            }
            let nodes = match self.context.below(4) {
                0 => [1, 2, 3].map(NodeId::new).to_vec(),
                node => vec![NodeId::new(node)],
            };
            objects.unmount_on(&nodes);
            let longest_ms = if self.context.below(2) == 0 { 30 } else { 1_500 };
            self.context.pause(longest_ms).await;
            objects.unmount_on(&[]);
        }
    }

    pub(super) async fn hide_objects(&self) {
        let objects = &self.context.shared.objects;
        loop {
            self.context.pause(8_000).await;
            let mut names = self.tiered_objects();
            if names.is_empty() {
                continue;
            }
            let chosen = usize::try_from(self.context.below(names.len() as u64)).expect("is below a length");
            let name = names.swap_remove(chosen);
            tracing::debug!(name, "hides an object");
            let data = objects.bucket.0.lock().remove(&name).expect("was just listed");
            let (_, start) = name.rsplit_once('-').expect("a name ends with an offset");
            self.hidden.lock().insert(start.parse().expect("an offset"));
            let _hidden = Hidden { objects, name, data };
            self.context.pause(2_000).await;
        }
    }

    /// Returns true if a hidden object has begun at `lost`, or is the one in which the log starts there.
    pub(super) fn was_hidden(&self, lost: OffsetRange) -> bool {
        let start = lost.start().get();
        let hidden = self.hidden.lock();
        hidden.contains(&start) || (start <= *self.trimmed.lock() && hidden.range(..start).next().is_some())
    }

    fn tiered_objects(&self) -> Vec<String> {
        let objects = self.context.shared.objects.bucket.0.lock();
        objects.keys().filter(|name| name.starts_with("logs/")).cloned().collect()
    }
}
