//! Groups that the [reconciler](super::reconciler) has to check again. Components below it add them.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use quipu_protocol::LogId;
use tokio::sync::Notify;

/// The groups that other components want the reconciler to check.
#[derive(Default)]
pub(crate) struct ReconcileQueue {
    groups: Mutex<BTreeSet<LogId>>,
    pass_requested: Notify,
}

impl ReconcileQueue {
    /// Makes the reconciler check now that this node has its part in `group`, as assigned by the catalog.
    pub(crate) fn push(&self, group: LogId) {
        self.push_for_next_pass(group);
        self.request_pass();
    }

    /// Like [`push`](Self::push), but with the next regular pass.
    pub(crate) fn push_for_next_pass(&self, group: LogId) {
        self.groups.lock().insert(group);
    }

    pub(crate) fn request_pass(&self) {
        self.pass_requested.notify_one();
    }

    pub(crate) async fn pass_is_requested(&self) {
        self.pass_requested.notified().await;
    }

    /// Groups that were added since the last call.
    pub(crate) fn take(&self) -> BTreeSet<LogId> {
        std::mem::take(&mut *self.groups.lock())
    }
}
