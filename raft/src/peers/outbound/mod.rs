//! Calls from this node to its peers.

mod commit_notices;
pub(super) mod link;
mod matched;
pub(super) mod network;
pub(super) mod unary;
pub(super) mod vetoes;
