//! The last member of another cluster that has called this node as one of its peers.
//!
//! Its call is refused, and changes nothing. But it is the only sign that a second cluster was created at the addresses of
//! an existing one, so the node's status shows it.

use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::peer::Introduction;
use quipu_protocol::v1::ForeignCaller;

/// Time after its last call for which a caller is reported. A node tries to reach its peers more often than that.
const KEEP_TIME: Duration = Duration::from_secs(10);

/// The caller, and the monotonic time of its call.
#[derive(Default)]
pub(super) struct LastForeignCaller(Mutex<Option<(ForeignCaller, Duration)>>);

impl LastForeignCaller {
    pub(super) fn record(&self, from: &Introduction, now: Duration) {
        let caller = ForeignCaller { node: from.node, cluster_id: from.cluster_id, address: from.address.clone() };
        *self.0.lock() = Some((caller, now));
    }

    pub(super) fn as_of(&self, now: Duration) -> Option<ForeignCaller> {
        let (caller, called_at) = self.0.lock().clone()?;
        (now < called_at + KEEP_TIME).then_some(caller)
    }
}
