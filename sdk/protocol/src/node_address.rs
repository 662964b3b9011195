//! The address of a node.

use crate::{NodeId, v1};

/// A node, and its address for clients and other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node.
    pub node: NodeId,
    /// `host:port`.
    pub address: String,
}

impl From<NodeAddress> for v1::Peer {
    fn from(NodeAddress { node, address }: NodeAddress) -> Self {
        Self { node: node.get(), address }
    }
}
