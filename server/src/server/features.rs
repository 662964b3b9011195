//! The parts of a node that are cargo features: HTTP, Kafka's protocol, and the export of spans.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quipu_protocol::environment::{Environment, Task};
use tokio_util::sync::CancellationToken;

use super::StartError;
use crate::config::ServerConfig;
use crate::health::Health;
use crate::listener::Bound;
use crate::pages::Pages;
use crate::services::SharedNode;

/// The optional ports, before they accept connections.
pub(super) struct BoundPorts {
    http: Option<Bound>,
    open_metrics: Option<Bound>,
    kafka: Option<Bound>,
    /// The address that Kafka's clients are told to connect to; empty without a Kafka port.
    pub(super) kafka_advertised: String,
}

/// The optional ports. Dropping this closes them.
pub(super) struct Ports {
    pub(super) http: Option<SocketAddr>,
    pub(super) kafka: Option<SocketAddr>,
    pub(super) pages: Arc<OnceLock<Pages>>,
    accepting: Mutex<Vec<Task>>,
}

/// Checks that this build has all parts that `config` asks for.
pub(super) fn check(config: &ServerConfig) -> Result<(), StartError> {
    let parts = [
        ("http", config.http(), "http", cfg!(feature = "http")),
        ("metrics", config.metrics(), "http", cfg!(feature = "http")),
        ("kafka.listen", config.kafka(), "kafka", cfg!(feature = "kafka")),
        ("telemetry.otlp_endpoint", config.otlp_endpoint(), "otlp", cfg!(feature = "otlp")),
    ];
    let missing = parts.into_iter().find(|(_, value, _, is_built)| value.is_some() && !is_built);
    if let Some((key, _, feature, _)) = missing {
        return Err(StartError::MissingFeature { key, feature });
    }
    Ok(())
}

/// Starts the export of the spans of traced appends, if there is a collector.
pub(super) fn export_spans(
    config: &ServerConfig,
    environment: &mut Environment,
    ended: &CancellationToken,
) -> Result<Option<Task>, StartError> {
    #[cfg(feature = "otlp")]
    if let Some(endpoint) = config.otlp_endpoint() {
        let exporter = crate::exporter::Exporter::new();
        let export = exporter.export(endpoint, config.node(), environment, ended.clone())?;
        environment.spans = Some(exporter);
        return Ok(Some(environment.tasks.spawn("spans", Box::pin(export))));
    }
    Ok(None)
}

impl BoundPorts {
    pub(super) async fn new(config: &ServerConfig, environment: &Environment) -> Result<Self, StartError> {
        let http = listen_optionally(environment, config.http()).await?;
        let open_metrics = listen_optionally(environment, config.metrics()).await?;
        let kafka = listen_optionally(environment, config.kafka()).await?;
        let advertised = kafka.as_ref().map(|bound| config.kafka_advertised(bound.address.port()));
        Ok(Self { http, open_metrics, kafka, kafka_advertised: advertised.unwrap_or_default() })
    }

    pub(super) fn serve(
        self,
        shared: &SharedNode,
        health: &Health,
        cpu_micros: &Arc<dyn Fn() -> u64 + Send + Sync>,
        severed: &CancellationToken,
    ) -> Ports {
        let http = self.http.as_ref().map(|bound| bound.address);
        let kafka = self.kafka.as_ref().map(|bound| bound.address);
        let environment = &shared.environment;
        let mut accepting = Vec::new();
        let pages = Arc::default();
        #[cfg(feature = "http")]
        {
            use crate::http::{HttpState, Paths, serve};
            for (bound, paths) in [(self.http, Paths::All), (self.open_metrics, Paths::OpenMetrics)] {
                let Some(Bound { listener, address }) = bound else { continue };
                tracing::info!(http = %address, "metrics and health are served");
                let state = HttpState {
                    shared: Arc::clone(shared),
                    health: health.clone(),
                    cpu_micros: Arc::clone(cpu_micros),
                    paths,
                    pages: Arc::clone(&pages),
                };
                let serving = serve(listener, environment.clone(), Arc::new(state), severed.clone());
                accepting.push(environment.tasks.spawn("http", Box::pin(serving)));
            }
        }
        #[cfg(feature = "kafka")]
        if let Some(Bound { listener, address }) = self.kafka {
            tracing::info!(kafka = %address, advertised = self.kafka_advertised, "Kafka's protocol is served");
            let serving = crate::kafka::serve(listener, crate::services::Services(Arc::clone(shared)), severed.clone());
            accepting.push(environment.tasks.spawn("kafka", Box::pin(serving)));
        }
        Ports { http, kafka, pages, accepting: Mutex::new(accepting) }
    }
}

impl Ports {
    /// Waits until all optional ports have stopped listening.
    pub(super) async fn closed(&self) {
        let accepting = std::mem::take(&mut *self.accepting.lock());
        for task in accepting {
            task.join().await;
        }
    }
}

async fn listen_optionally(environment: &Environment, address: Option<&str>) -> Result<Option<Bound>, StartError> {
    let Some(address) = address else { return Ok(None) };
    let unavailable = |source| StartError::Listen { address: address.to_owned(), source };
    let listener = environment.network.listen(address).await.map_err(unavailable)?;
    Ok(Some(Bound { address: listener.local_address().map_err(unavailable)?, listener }))
}
