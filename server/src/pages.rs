//! The hook with which a program mounts a web console on a node's HTTP port.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use quipu_protocol::environment::BoxFuture;

/// A function that answers the console's requests. It has to check the login itself. A node with TLS passes it only
/// encrypted requests.
pub type Pages = Arc<dyn Fn(Request<Bytes>) -> BoxFuture<'static, Response<Bytes>> + Send + Sync>;
