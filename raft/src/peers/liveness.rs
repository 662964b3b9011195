//! Detects that the process of a peer has ended.
//!
//! The operating system closes the connections of such a process, and refuses new ones. Silence
//! proves nothing, and is left to the election timeout.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use quipu_protocol::{NodeId, transport};
use tokio::io::AsyncReadExt as _;

use super::Peers;
use super::inbound::load;

/// Largest number of connections for one check. The sockets of a process are closed one by one,
/// so that its listener may still accept a connection, which is then reset or never answered.
const MAX_PROBES: u32 = 4;

impl Peers {
    /// Records that a stream of `node` to this node has ended.
    pub(super) fn on_stream_end(&self, node: NodeId) {
        if !load::has_streams(&self.served, node) {
            self.disconnected.send_modify(|nodes| nodes.extend([node]));
        }
    }

    /// Waits until the last stream of some peers has ended since the previous call, and returns
    /// these peers.
    pub async fn take_disconnected(&self) -> BTreeSet<NodeId> {
        // The sender is in `self`, so that this cannot fail.
        let _ = self.disconnected.subscribe().wait_for(|nodes| !nodes.is_empty()).await;
        self.disconnected.send_replace(BTreeSet::new())
    }

    /// Returns true if `node` has a stream to this node. A peer that has ended has none, but one that hangs keeps its
    /// streams.
    pub fn is_connected(&self, node: NodeId) -> bool {
        load::has_streams(&self.served, node)
    }

    /// Returns true if `node` is connected, and has sent a message `within` this time.
    pub fn is_active(&self, node: NodeId, within: Duration) -> bool {
        let now = self.environment.clock.monotonic();
        let last_message = self.disk_history.lock().last_message(node);
        last_message.is_some_and(|at| now <= at + within) && self.is_connected(node)
    }

    /// Returns true if all streams of `node` have ended, and its address refuses connections.
    /// No more entries arrive from it then. Takes at most the deadline of a control request.
    pub async fn is_down(&self, node: NodeId) -> bool {
        let Some(address) = self.address(node) else { return false };
        let check = async {
            if !self.refuses_connections(&address).await {
                return false;
            }
            self.disconnected.subscribe().wait_for(|_| !load::has_streams(&self.served, node)).await.is_ok()
        };
        self.environment.clock.timeout(self.limits.control, check).await.unwrap_or(false)
    }

    async fn refuses_connections(&self, address: &str) -> bool {
        // Each probe has twice the time of the one before, and the last one half of the deadline.
        for halvings in (1..=MAX_PROBES).rev() {
            let limit = self.limits.control / (1 << halvings);
            // An HTTP/2 server sends its settings without a request.
            let greeting = async { transport::connect(&self.environment, address, None).await?.read_u8().await };
            match self.environment.clock.timeout(limit, greeting).await {
                Ok(Ok(_)) => return false,
                Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return true,
                Ok(Err(_)) | Err(_) => {}
            }
        }
        false
    }
}
