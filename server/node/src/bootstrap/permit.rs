//! Explicit founding: an empty node creates a cluster only with an operator's *permit*. The node itself cannot
//! distinguish its first start from a start after the loss of its disk.

use std::time::Duration;

use futures_util::FutureExt as _;
use quipu_formats::peer::Introduction;
use quipu_protocol::{ClusterId, v1};

use crate::context::{FoundingPermit, NodeContext};

/// Maximum number of founders that a permit may name.
const MAX_FOUNDERS: u32 = 128;

/// Longest time for which a request waits for the effect of its permit.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Permits this node to create a cluster of `nodes` founders, and answers with the result of its next attempt.
///
/// The permit ends with the request. An operator's command repeats the request, so that no permit remains once that
/// command is interrupted.
pub(crate) async fn create_on_request(
    context: &NodeContext,
    nodes: u32,
) -> Result<v1::CreateClusterResponse, v1::Error> {
    if let Some(cluster) = context.peers().cluster() {
        return Ok(v1::CreateClusterResponse { cluster_id: cluster.get(), existed: true, waits_for: String::new() });
    }
    check_founders(context, nodes)?;
    let clock = context.clock();
    let _permit = context.progress().grant(FoundingPermit { nodes });
    let next_attempt = async {
        // The attempt in progress may have begun without the permit.
        for _ in 0..2 {
            if context.peers().cluster().is_none() {
                context.progress().next_report().await;
            }
        }
    };
    // After a timeout, the answer has the reason of an earlier attempt.
    let _ = clock.timeout(ANSWER_TIMEOUT, next_attempt).await;
    Ok(v1::CreateClusterResponse {
        cluster_id: context.peers().cluster().map_or(0, ClusterId::get),
        existed: false,
        waits_for: context.progress().why_no_cluster().unwrap_or_default(),
    })
}

/// Checks that the number of founders in a request fits the node's configuration.
fn check_founders(context: &NodeContext, nodes: u32) -> Result<(), v1::Error> {
    let own = context.config().node;
    let has_seed = context.config().bootstrap.join.is_some();
    let problem = if !has_seed && nodes != 0 {
        format!("node {own} creates its cluster with the peers that it lists: name no number of nodes")
    } else if has_seed && !(1..=MAX_FOUNDERS).contains(&nodes) {
        format!(
            "node {own} has an address to join, and no list of founders: name their number, from 1 to {MAX_FOUNDERS}"
        )
    } else if has_seed && own.get() > u64::from(nodes) {
        format!("node {own} is not one of the nodes 1 to {nodes}: send the request to one of these")
    } else {
        return Ok(());
    };
    Err(v1::Error::invalid_argument("nodes", problem))
}

/// Returns the reason why a node with a list of peers must not found a cluster now; `None` if it has a permit or needs
/// none.
pub(super) fn why_not_found(context: &NodeContext) -> Option<String> {
    let has_permit = context.progress().permit().is_some();
    if !context.config().bootstrap.needs_permit || has_permit {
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
