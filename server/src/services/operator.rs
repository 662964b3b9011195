//! Operations on this node only.

use quipu_protocol::v1;

use super::permit::Permit;

/// Replaces the filter of the node's diagnostic log. An empty filter changes nothing, and returns the current one.
pub(super) async fn change_log_filter(
    permit: &Permit,
    request: v1::ChangeLogFilterRequest,
) -> Result<v1::ChangeLogFilterResponse, v1::Error> {
    let fixed = || v1::Error::invalid_argument("filter", "the log filter cannot be changed");
    let log_filter = permit.shared().log_filter.as_ref().ok_or_else(fixed)?;
    if request.filter.is_empty() {
        let now = log_filter.current();
        return Ok(v1::ChangeLogFilterResponse { before: now.clone(), now });
    }
    let before = log_filter.change(&request.filter).map_err(|error| v1::Error::invalid_argument("filter", error))?;
    Ok(v1::ChangeLogFilterResponse { before, now: request.filter })
}

pub(super) async fn create_cluster(
    permit: &Permit,
    request: v1::CreateClusterRequest,
) -> Result<v1::CreateClusterResponse, v1::Error> {
    permit.node().create_cluster(request.nodes).await
}
