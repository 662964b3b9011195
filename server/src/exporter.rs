//! Export of spans to a collector, by OTLP over gRPC.
//!
//! ```text
//!   record ─▶ queue (bounded: further spans are dropped and counted)
//!                │ up to a batch at once
//!                ▼
//!             Export ─▶ collector (without an answer, the batch is lost)
//! ```
//!
//! Appends never wait for the collector. Clock, tasks and network are those of the environment.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::{Link, SpanKind};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span as Exported, Status};
use parking_lot::Mutex;
use quipu_protocol::NodeId;
use quipu_protocol::environment::{Environment, Span, Spans};
use quipu_protocol::transport::{AddressError, ChannelOptions, channel};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::telemetry::APPEND;
use tonic::transport::Channel;

/// Maximum number of queued spans. An append has about ten.
const MAX_WAITING: usize = 4096;
/// Maximum number of spans in one request.
const MAX_BATCH: usize = 512;
/// Timeout of a request to the collector. Its spans are lost then.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum interval between warnings about lost spans.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Queues spans for a collector.
pub(crate) struct Exporter {
    queue: Mutex<Queue>,
    arrived: Notify,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Span>,
    /// Number of spans that did not fit, since the last batch was taken.
    dropped: u64,
}

impl Spans for Exporter {
    fn record(&self, span: Span) {
        let mut queue = self.queue.lock();
        if queue.waiting.len() >= MAX_WAITING {
            queue.dropped += 1;
            return;
        }
        queue.waiting.push_back(span);
        drop(queue);
        self.arrived.notify_one();
    }
}

impl Exporter {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { queue: Mutex::default(), arrived: Notify::new() })
    }

    /// Sends the recorded spans to the collector at `endpoint`, `host:port`, until `ended` is
    /// cancelled.
    pub(crate) fn export(
        self: &Arc<Self>,
        endpoint: &str,
        node: NodeId,
        environment: &Environment,
        ended: CancellationToken,
    ) -> Result<impl Future<Output = ()> + Send + use<>, AddressError> {
        let channel = channel(&Environment { tls: None, ..environment.clone() }, endpoint, ChannelOptions::default())?;
        let clock = &environment.clock;
        let epoch = u64::try_from(clock.wall().get()).unwrap_or_default();
        let epoch = Duration::from_millis(epoch).saturating_sub(clock.monotonic());
        let task = ExportTask {
            exporter: Arc::clone(self),
            client: TraceServiceClient::new(channel),
            endpoint: endpoint.to_owned(),
            resource: resource(node),
            epoch,
            environment: environment.clone(),
            warned: None,
        };
        Ok(task.run(ended))
    }

    /// Takes the next batch from the queue. Also returns the number of spans that were dropped since the last one.
    fn take(&self) -> (Vec<Span>, u64) {
        let mut queue = self.queue.lock();
        let count = queue.waiting.len().min(MAX_BATCH);
        let dropped = std::mem::take(&mut queue.dropped);
        (queue.waiting.drain(..count).collect(), dropped)
    }
}

/// Task that sends the spans.
struct ExportTask {
    exporter: Arc<Exporter>,
    client: TraceServiceClient<Channel>,
    endpoint: String,
    resource: Resource,
    /// Wall-clock time at which the monotonic clock was 0, since 1970.
    epoch: Duration,
    environment: Environment,
    /// Monotonic time of the last warning about lost spans.
    warned: Option<Duration>,
}

impl ExportTask {
    async fn run(mut self, ended: CancellationToken) {
        let mut lost = 0;
        loop {
            let (spans, dropped) = self.exporter.take();
            lost += dropped;
            if spans.is_empty() {
                tokio::select! {
                    biased;
                    () = ended.cancelled() => return,
                    () = self.exporter.arrived.notified() => continue,
                }
            }
            let count = spans.len() as u64;
            let request = self.request(spans);
            let clock = Arc::clone(&self.environment.clock);
            let sent = tokio::select! {
                biased;
                () = ended.cancelled() => return,
                sent = clock.timeout(EXPORT_TIMEOUT, self.client.export(request)) => sent,
            };
            let reason = match sent {
                Ok(Ok(_)) => None,
                Ok(Err(status)) => Some(status.message().to_owned()),
                Err(_) => Some(format!("no answer within {EXPORT_TIMEOUT:?}")),
            };
            if reason.is_some() {
                lost += count;
            }
            if lost > 0 && self.may_warn() {
                let reason = reason.unwrap_or_else(|| format!("more than {MAX_WAITING} waited"));
                tracing::warn!(collector = self.endpoint, lost, reason, "spans were lost");
                lost = 0;
            }
        }
    }

    /// Returns true at most once in each [`WARNING_INTERVAL`].
    fn may_warn(&mut self) -> bool {
        let now = self.environment.clock.monotonic();
        let is_due = self.warned.is_none_or(|before| now.saturating_sub(before) >= WARNING_INTERVAL);
        if is_due {
            self.warned = Some(now);
        }
        is_due
    }

    fn request(&self, spans: Vec<Span>) -> ExportTraceServiceRequest {
        let scope = InstrumentationScope {
            name: "quipu".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..InstrumentationScope::default()
        };
        let spans = spans.into_iter().map(|span| exported(span, self.epoch)).collect();
        let scoped = ScopeSpans { scope: Some(scope), spans, ..ScopeSpans::default() };
        let resource_spans = ResourceSpans {
            resource: Some(self.resource.clone()),
            scope_spans: vec![scoped],
            ..ResourceSpans::default()
        };
        ExportTraceServiceRequest { resource_spans: vec![resource_spans] }
    }
}

/// Attributes of this node, with OpenTelemetry's names.
fn resource(node: NodeId) -> Resource {
    let attributes = vec![
        string_attribute("service.name", "quipu".to_owned()),
        string_attribute("service.version", env!("CARGO_PKG_VERSION").to_owned()),
        string_attribute("service.instance.id", node.to_string()),
    ];
    Resource { attributes, ..Resource::default() }
}

fn exported(span: Span, epoch: Duration) -> Exported {
    let nanos = |time: Duration| u64::try_from((epoch + time).as_nanos()).unwrap_or(u64::MAX);
    let trace = |context: quipu_protocol::trace::TraceContext| context.trace().to_be_bytes().to_vec();
    let id = |span: u64| if span == 0 { Vec::new() } else { span.to_be_bytes().to_vec() };
    let link = |context: &quipu_protocol::trace::TraceContext| Link {
        trace_id: trace(*context),
        span_id: id(context.span()),
        ..Link::default()
    };
    // The append is a request of a client. All other spans are parts of it.
    let kind = if span.name == APPEND { SpanKind::Server } else { SpanKind::Internal };
    let numbers = span.numbers.into_iter().map(|(key, number)| {
        // Attributes have signed numbers.
        attribute(key, Value::IntValue(i64::try_from(number).unwrap_or(i64::MAX)))
    });
    let words = span.words.into_iter().map(|(key, text)| string_attribute(key, text));
    let failed = |message| Status { message, code: StatusCode::Error.into() };
    Exported {
        trace_id: trace(span.context),
        span_id: id(span.context.span()),
        parent_span_id: id(span.parent),
        name: span.name.to_owned(),
        kind: kind.into(),
        start_time_unix_nano: nanos(span.start),
        end_time_unix_nano: nanos(span.end),
        attributes: numbers.chain(words).collect(),
        links: span.links.iter().map(link).collect(),
        status: span.error.map(failed),
        ..Exported::default()
    }
}

fn string_attribute(key: &'static str, text: String) -> KeyValue {
    attribute(key, Value::StringValue(text))
}

fn attribute(key: &'static str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}
