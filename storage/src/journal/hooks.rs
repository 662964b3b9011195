//! Callbacks from the journal into the node.

use std::sync::Arc;

use parking_lot::Mutex;

/// Callback into the node that the journal calls repeatedly.
pub type Hook = Box<dyn Fn() + Send + Sync>;

/// Called with the reason when the journal stops.
pub type FailedHook = Box<dyn Fn(&str) + Send + Sync>;

/// The hooks of one journal.
#[derive(Default)]
pub(super) struct Hooks {
    pub(super) activity: Slot<Hook>,
    pub(super) failed: Slot<FailedHook>,
    pub(super) seal: Slot<Hook>,
    pub(super) damage: Slot<Hook>,
    pub(super) space: Slot<Hook>,
    pub(super) read_pause: Slot<Hook>,
}

/// A hook that may be set.
pub(super) struct Slot<T>(Mutex<Option<Arc<T>>>);

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Slot<T> {
    pub(super) fn set(&self, hook: T) {
        *self.0.lock() = Some(Arc::new(hook));
    }

    /// The hook, to be called without any lock.
    pub(super) fn get(&self) -> Option<Arc<T>> {
        self.0.lock().clone()
    }
}
