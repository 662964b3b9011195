//! The nodes that have lately asked this node to join, and were refused until an operator acts.
//!
//! Such a node is no member, so nothing else in the cluster shows that it exists. It repeats its request all the time,
//! and is forgotten soon after its last one.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::v1::WaitingNode;

/// Time after its last request for which a node counts as waiting. It covers a request that runs into its timeout.
const KEEP_TIME: Duration = Duration::from_secs(10);

/// Maximum number of waiting nodes. Further ones are not recorded.
const MAX_WAITING: usize = 128;

/// The waiting nodes by their numbers, each with the monotonic time of its last request.
#[derive(Default)]
pub(crate) struct WaitingNodes(Mutex<BTreeMap<u64, (WaitingNode, Duration)>>);

impl WaitingNodes {
    /// Records that a request of `node` was refused at the monotonic time `now`.
    pub(crate) fn record(&self, node: WaitingNode, now: Duration) {
        let mut waiting = self.0.lock();
        waiting.retain(|_, (_, asked_at)| now < *asked_at + KEEP_TIME);
        if waiting.len() < MAX_WAITING || waiting.contains_key(&node.id) {
            waiting.insert(node.id, (node, now));
        }
    }

    /// Returns the nodes that wait at the monotonic time `now`.
    pub(crate) fn as_of(&self, now: Duration) -> Vec<WaitingNode> {
        let waiting = self.0.lock();
        let recent = waiting.values().filter(|(_, asked_at)| now < *asked_at + KEEP_TIME);
        recent.map(|(node, _)| node.clone()).collect()
    }
}
