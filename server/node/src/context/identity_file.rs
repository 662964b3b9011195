//! The identity of a data directory, as it is on stable storage.

use parking_lot::{Mutex, MutexGuard};
use quipu_formats::stored;
use quipu_protocol::{ClusterLevel, SupportedLevels};
use quipu_raft::machine::NodeLevel;
use quipu_storage::Disk;
use quipu_storage::identity::{self, IdentityError};

/// The content of the identity file, and the level in it, which the node's replicas share.
pub(super) struct IdentityFile {
    content: Mutex<stored::Identity>,
    level: NodeLevel,
}

impl IdentityFile {
    /// Wraps the `content` that the file has, for a build with the `supported` levels.
    pub(super) fn new(content: stored::Identity, supported: SupportedLevels) -> Self {
        let level = NodeLevel::new(supported, ClusterLevel::new(content.level));
        Self { content: Mutex::new(content), level }
    }

    pub(super) fn content(&self) -> MutexGuard<'_, stored::Identity> {
        self.content.lock()
    }

    pub(super) fn level(&self) -> &NodeLevel {
        &self.level
    }

    /// Writes the file with a `change`, and returns its new content. After an error, the former content stays in use.
    pub(super) fn update(
        &self,
        disk: &dyn Disk,
        change: impl FnOnce(&mut stored::Identity),
    ) -> Result<MutexGuard<'_, stored::Identity>, IdentityError> {
        let mut content = self.content.lock();
        let mut changed = content.clone();
        change(&mut changed);
        identity::write(disk, &changed)?;
        *content = changed;
        self.level.on_stored(ClusterLevel::new(content.level));
        Ok(content)
    }
}
