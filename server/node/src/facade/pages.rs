//! Carries the requests of a web console between nodes. A node does not look into them.

use std::time::Duration;

use quipu_formats::peer::{HttpRequest, HttpResponse};
use quipu_protocol::NodeId;
use quipu_protocol::environment::BoxFuture;
use quipu_raft::peers::UnaryError;

use super::RaftNode;

/// A function that answers the requests which other nodes forward. It must not own a handle to the node, which would then
/// never be dropped.
pub type PageHandler = Box<dyn Fn(HttpRequest) -> BoxFuture<'static, HttpResponse> + Send + Sync>;

/// A forwarded request has got no answer. The other node may have acted on it.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ForwardError(#[from] UnaryError);

impl RaftNode {
    /// Lets `handler` answer the requests that other nodes forward. Only the first call has an effect.
    pub fn answer_forwarded_pages(&self, handler: PageHandler) {
        self.parts.page_handler.get_or_init(|| handler);
    }

    /// Sends `request` to the handler of `node`, at most once, and returns its answer.
    ///
    /// # Errors
    /// If that node is unknown, has no handler, or does not answer within `timeout`.
    pub async fn forward_page(
        &self,
        node: NodeId,
        request: HttpRequest,
        timeout: Duration,
    ) -> Result<HttpResponse, ForwardError> {
        Ok(self.parts.context.peers().forward_page(node, request, timeout).await?)
    }
}
