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
use crate::security::{self, Connections, KafkaListener};
use crate::services::SharedNode;

/// The optional ports, before they accept connections.
pub(super) struct BoundPorts {
    http: Option<Bound>,
    open_metrics: Option<Bound>,
    kafka: Vec<(Bound, Arc<KafkaListener>)>,
}

/// The optional ports. Dropping this closes them.
pub(super) struct Ports {
    pub(super) http: Option<SocketAddr>,
    pub(super) kafka: Option<SocketAddr>,
    pub(super) pages: Arc<OnceLock<Arc<dyn Pages>>>,
    accepting: Mutex<Vec<Task>>,
}

/// Checks that this build has all parts that `config` asks for.
pub(super) fn check(config: &ServerConfig) -> Result<(), StartError> {
    let kafka = config.kafka_listeners().first().map(|listener| listener.listen.as_str());
    let parts = [
        ("http", config.http(), "http", cfg!(feature = "http")),
        ("metrics", config.metrics(), "http", cfg!(feature = "http")),
        ("kafka.listen", kafka, "kafka", cfg!(feature = "kafka")),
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
    pub(super) async fn new(
        config: &ServerConfig,
        environment: &Environment,
        secured: Option<&Connections>,
    ) -> Result<Self, StartError> {
        let http = listen_optionally(environment, config.http()).await?;
        let open_metrics = listen_optionally(environment, config.metrics()).await?;
        let mut kafka = Vec::new();
        for listener in config.kafka_listeners() {
            let bound = listen(environment, &listener.listen).await?;
            let advertised = config.kafka_advertised(listener, bound.address.port());
            kafka.push((bound, Arc::new(security::secure_listener(listener, advertised, secured)?)));
        }
        Ok(Self { http, open_metrics, kafka })
    }

    pub(super) fn kafka_listeners(&self) -> Vec<Arc<KafkaListener>> {
        self.kafka.iter().map(|(_, listener)| Arc::clone(listener)).collect()
    }

    pub(super) fn serve(
        self,
        shared: &SharedNode,
        health: &Health,
        cpu_micros: &Arc<dyn Fn() -> u64 + Send + Sync>,
        severed: &CancellationToken,
    ) -> Ports {
        let http = self.http.as_ref().map(|bound| bound.address);
        let kafka = self.kafka.first().map(|(bound, _)| bound.address);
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
        {
            let accepted = Arc::default();
            for (Bound { listener: socket, address }, listener) in self.kafka {
                let quipu_protocol::v1::KafkaListener { name, advertised, protocol, .. } = listener.report();
                tracing::info!(kafka = %address, listener = name, protocol, advertised, "Kafka's protocol is served");
                let services = crate::services::Services(Arc::clone(shared));
                let serving = crate::kafka::serve(socket, listener, Arc::clone(&accepted), services, severed.clone());
                accepting.push(environment.tasks.spawn("kafka", Box::pin(serving)));
            }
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
    Ok(Some(listen(environment, address).await?))
}

async fn listen(environment: &Environment, address: &str) -> Result<Bound, StartError> {
    let unavailable = |source| StartError::Listen { address: address.to_owned(), source };
    let listener = environment.network.listen(address).await.map_err(unavailable)?;
    Ok(Bound { address: listener.local_address().map_err(unavailable)?, listener })
}
