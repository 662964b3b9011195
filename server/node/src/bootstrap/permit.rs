//! Explicit founding: an empty node creates a cluster only with an operator's *permit*. The node itself cannot
//! distinguish its first start from a start after the loss of its disk.
//!
//! The permit is a file in the data directory. It is lost with that directory, and deleted once the node has a cluster.

use std::io::ErrorKind;

use futures_util::FutureExt as _;
use quipu_formats::peer::Introduction;
use quipu_protocol::ClusterId;
use quipu_storage::disk::Access;
use quipu_storage::identity::FOUNDING_PERMIT_FILE;

use crate::context::NodeContext;

/// Returns the reason why this node must not found a cluster now; `None` if it has a permit or needs none.
pub(super) fn why_not_found(context: &NodeContext) -> Option<String> {
    if !context.config().bootstrap.needs_permit || has_permit(context) {
        return None;
    }
    Some(match context.peers().first_caller().now_or_never() {
        Some(Introduction { node, cluster_id, address, .. }) => format!(
            "the data directory is empty, and node {node} of cluster {} expects this node: start it with --join {address}",
            ClusterId::new(cluster_id)
        ),
        None => {
            "the data directory is empty, and raft.explicit_founding is set. If the cluster exists, start this node \
                 with --join. Only for a new cluster, run `quipu init` for one founder"
                .to_owned()
        }
    })
}

fn has_permit(context: &NodeContext) -> bool {
    let disk = context.disk();
    disk.open(FOUNDING_PERMIT_FILE, Access::Buffered).map(|file| disk.close(file)).is_ok()
}

/// Deletes the permit of a node that has a cluster.
pub(super) fn withdraw(context: &NodeContext) {
    if context.config().bootstrap.needs_permit
        && let Err(error) = context.disk().remove(FOUNDING_PERMIT_FILE)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, file = FOUNDING_PERMIT_FILE, "cannot delete the permit to create a cluster");
    }
}
