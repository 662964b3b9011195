//! The service over HTTP, with a node of Quipu in each process.
//!
//! ```text
//!   PUT    /values/KEY                          the body is the value
//!   GET    /values/KEY                          with ?after=TOKEN, waits for a newer value
//!   PUT    /locks/NAME?owner=ME&ttl_ms=10000    acquires or renews
//!   DELETE /locks/NAME?token=TOKEN
//! ```
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "the edge of the program")]

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::StatusCode;
use axum::{Json, Router, routing};
use clap::Parser;
use quipu_embedded::Node;
use quipu_embedded::sdk::BoxError;
use quipu_locks::{Answer, Request, Service};
use serde::Deserialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

/// Longest wait for a majority, and for a newer value.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// A lock and configuration service that is its own cluster.
#[derive(Parser)]
struct Arguments {
    /// Position of this process among the peers, from 1.
    id: u64,
    /// Data directory of this process.
    directory: PathBuf,
    /// Address for HTTP.
    http: String,
    /// Addresses at which the processes reach each other.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003")]
    peers: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    after: Option<u64>,
    owner: Option<String>,
    ttl_ms: Option<NonZeroU32>,
    token: Option<u64>,
}

type Shared = State<Arc<Service>>;
type Response = Result<Json<Answer>, (StatusCode, String)>;

#[tokio::main]
async fn main() -> Result<(), String> {
    run(Arguments::parse()).await.map_err(|error| error.to_string())
}

async fn run(Arguments { id, directory, http, peers }: Arguments) -> Result<(), BoxError> {
    let node = Node::builder(id, directory).peers((1..).zip(peers)).start().await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let outcome = tokio::select! {
        outcome = serve(&node, &http) => outcome,
        failure = node.failed() => Err(failure.into()),
        _ = terminate.recv() => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    node.shutdown().await;
    outcome
}

async fn serve(node: &Node, address: &str) -> Result<(), BoxError> {
    node.ready().await?;
    let service = loop {
        match Service::start(&node.client(), &node.environment()).await {
            Err(error) if error.is_retryable() => println!("process {} waits for a majority: {error}", node.id()),
            started => break Arc::new(started?),
        }
    };
    let routes = Router::new()
        .route("/values/{key}", routing::get(get).put(put))
        .route("/locks/{name}", routing::put(acquire).delete(release))
        .layer(DefaultBodyLimit::max(64 << 10));
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("process {} serves http://{address}", node.id());
    tokio::select! {
        ended = axum::serve(listener, routes.with_state(Arc::clone(&service))) => Ok(ended?),
        error = service.failed() => Err(error),
    }
}

async fn get(service: Shared, Path(key): Path<String>, Query(query): Query<Parameters>) -> Response {
    if let Some(after) = query.after {
        // After a timeout the answer has the old token. The linearizable read below fails if this process is cut off
        // from the majority, so an unchanged value is never a stale one.
        let _ = timeout(MAX_WAIT, service.watch(&key, after)).await;
    }
    respond(&service, Request::Get(key)).await
}

async fn put(service: Shared, Path(key): Path<String>, value: String) -> Response {
    respond(&service, Request::Put(key, value)).await
}

async fn acquire(service: Shared, Path(name): Path<String>, Query(query): Query<Parameters>) -> Response {
    let owner = query.owner.ok_or((StatusCode::BAD_REQUEST, "expected ?owner=NAME".to_owned()))?;
    respond(&service, Request::Acquire(name, owner, query.ttl_ms.map_or(10_000, u32::from))).await
}

async fn release(service: Shared, Path(name): Path<String>, Query(query): Query<Parameters>) -> Response {
    let token = query.token.ok_or((StatusCode::BAD_REQUEST, "expected ?token=NUMBER".to_owned()))?;
    respond(&service, Request::Release(name, token)).await
}

async fn respond(service: &Service, request: Request) -> Response {
    let outcome = timeout(MAX_WAIT, service.execute(request)).await.unwrap_or(Err("no majority answers".into()));
    outcome
        .map(Json)
        .map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, format!("{error}; a change may still take effect")))
}
