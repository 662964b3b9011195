//! The place of a web console on a node's HTTP port.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use quipu_protocol::environment::BoxFuture;

/// Answers a request, and checks its login. A node with TLS passes on only encrypted requests.
pub type Pages = Arc<dyn Fn(Request<Bytes>) -> BoxFuture<'static, Response<Bytes>> + Send + Sync>;
