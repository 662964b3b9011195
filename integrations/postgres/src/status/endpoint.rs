//! The HTTP endpoint `/metrics` of a receiver. It has no TLS and no login.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quipu_sdk::environment::Listener;
use quipu_sdk::{Client, Environment};
use tokio::sync::{Mutex, watch};

use super::certificate::time_left;
use super::figures::{ServerStatus, Status};
use super::metrics::registry;
use crate::log::WalLog;
use crate::receive::{Progress, ReceiveConfig};

const MAX_CONNECTIONS: usize = 16;
const MAX_HEADER_BYTES: usize = 16 << 10;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for reading the log. A scrape has to succeed while Quipu has no majority.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a failed accept, such as for a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves the metrics of the receiver with `config` and `progress`. Each scrape queries the log and the server.
pub async fn serve_metrics(
    mut listener: Box<dyn Listener>,
    client: &Client,
    environment: &Environment,
    config: &ReceiveConfig,
    progress: watch::Receiver<Progress>,
) -> Infallible {
    let endpoint = &Endpoint { client, environment, config, progress, server_lock: Mutex::new(()) };
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.next() => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((connection, _)) => {
                    let served = http1::Builder::new()
                        .keep_alive(false)
                        .max_buf_size(MAX_HEADER_BYTES)
                        // A header timeout and a date header would both use the operating system's clock instead of the
                        // environment's.
                        .header_read_timeout(None)
                        .auto_date_header(false)
                        .serve_connection(TokioIo::new(connection), service_fn(move |request| endpoint.respond(request)));
                    connections.push(environment.clock.timeout(CONNECTION_TIMEOUT, served));
                }
                Err(error) => {
                    tracing::warn!("cannot accept a connection for metrics: {error}");
                    environment.clock.sleep(ACCEPT_BACKOFF).await;
                }
            },
        }
    }
}

struct Endpoint<'a> {
    client: &'a Client,
    environment: &'a Environment,
    config: &'a ReceiveConfig,
    progress: watch::Receiver<Progress>,
    /// Held while the server is queried, so that scrapes cannot use up its WAL senders.
    server_lock: Mutex<()>,
}

impl Endpoint<'_> {
    async fn respond(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, std::fmt::Error> {
        if request.method() != Method::GET || request.uri().path() != "/metrics" {
            let mut response = Response::new(Full::from("not found: expected GET /metrics\n"));
            *response.status_mut() = StatusCode::NOT_FOUND;
            return Ok(response);
        }
        let server = self.server().await;
        let status = self.status(server.clone()).await;
        let registry = registry(&self.progress.borrow(), server.as_ref(), status.as_ref(), time_left(self.environment));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry)?;
        let mut response = Response::new(Full::from(text));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(OPEN_METRICS));
        Ok(response)
    }

    async fn server(&self) -> Option<ServerStatus> {
        let _guard = self.server_lock.lock().await;
        let server = ServerStatus::read(&self.config.source, &self.config.slot, self.environment).await;
        if let Err(error) = &server {
            tracing::debug!("no metrics of the server: {error}");
        }
        server.ok()
    }

    async fn status(&self, server: Option<ServerStatus>) -> Option<Status> {
        let read =
            async { Status::read(&WalLog::open(self.client, &self.config.log).await?, server, self.environment).await };
        let status = self.environment.clock.timeout(LOG_TIMEOUT, read).await.ok()?;
        if let Err(error) = &status {
            tracing::debug!("no metrics of the log: {error}");
        }
        status.ok()
    }
}
