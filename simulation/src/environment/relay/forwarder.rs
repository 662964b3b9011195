//! Calls that a node makes as a client of its cluster, for the audit log. They pass a relay unchanged.

use std::convert::Infallible;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::task::{Context, Poll};

use quipu_protocol::environment::BoxFuture;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::transport::Channel;

/// Forwards all calls of the service `S` to the node.
#[derive(Clone)]
pub(super) struct Forwarder<S> {
    node: Channel,
    service: PhantomData<S>,
}

impl<S> Forwarder<S> {
    pub(super) fn new(node: &Channel) -> Self {
        Self { node: node.clone(), service: PhantomData }
    }
}

impl<S: NamedService> NamedService for Forwarder<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Forwarder<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let mut node = self.node.clone();
        Box::pin(async move {
            let ready = poll_fn(|cx| node.poll_ready(cx)).await;
            let answer = match ready {
                Ok(()) => node.call(request).await,
                Err(error) => Err(error),
            };
            Ok(answer.unwrap_or_else(|_| Status::unavailable("the connection has ended").into_http()))
        })
    }
}
