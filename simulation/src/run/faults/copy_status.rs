//! State of the nodes' copies, of which at most one may be in doubt.
//!
//! ```text
//!   good ──damaging fault──▶ in doubt ──disk replaced──▶ resyncing ──caught up──▶ good
//! ```
//!
//! Committed records are on a majority, so that one lost copy never loses any, but two may. A
//! second copy is therefore touched only when every replica has everything that was committed when
//! the first disk was replaced. Later commits are on a majority of good copies.

use std::collections::BTreeMap;

use quipu_protocol::LogId;

/// Node whose copy is in doubt, if there is one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum CopyStatus {
    /// Every node's copy is good.
    #[default]
    Good,
    /// The copy of this node may be damaged.
    InDoubt(u64),
    /// This node has a new disk and catches up.
    Resyncing {
        /// The node.
        node: u64,
        /// Its first start with the new disk.
        boot: u64,
        /// Last committed index of each group at that time.
        targets: BTreeMap<LogId, u64>,
    },
}

impl CopyStatus {
    /// Node whose copy does not count.
    pub(crate) fn node(&self) -> Option<u64> {
        match self {
            Self::Good => None,
            Self::InDoubt(node) | Self::Resyncing { node, .. } => Some(*node),
        }
    }
}
