//! Groups that the [reconciler](super::reconciler) has to check again. Components that cannot call the reconciler,
//! because it depends on them, add groups here.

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
    /// Makes the reconciler check now that this node's replica of `group` is as the catalog assigns it.
    pub(crate) fn push(&self, group: LogId) {
        self.push_for_next_pass(group);
        self.request_pass();
    }

    /// Like [`push`](Self::push), but with the next regular pass.
    pub(crate) fn push_for_next_pass(&self, group: LogId) {
        self.groups.lock().insert(group);
    }

    /// Makes the reconciler begin its next pass without waiting for its timer.
    pub(crate) fn request_pass(&self) {
        self.pass_requested.notify_one();
    }

    /// Completes once a pass has been requested.
    pub(crate) async fn pass_is_requested(&self) {
        self.pass_requested.notified().await;
    }

    /// Groups that were added since the last call.
    pub(crate) fn take(&self) -> BTreeSet<LogId> {
        std::mem::take(&mut *self.groups.lock())
    }
}
