//! Selection of the appends to trace, and the span of each from its arrival to its answer.

use std::time::Duration;

use quipu_protocol::environment::Span;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::{LogName, v1};
use quipu_state::Appended;

use super::Shared;
use crate::telemetry::APPEND;

/// Denominator of `telemetry.sample_per_million`.
const MILLION: u64 = 1_000_000;

/// An append that is traced.
pub(super) struct TracedAppend {
    context: TraceContext,
    /// Id of the client's span; 0 if the client has sent none.
    parent: u64,
    start: Duration,
}

impl TracedAppend {
    /// Starts the trace of an append; `None` if the append is not traced. A client's span decides that if there is one.
    /// Otherwise appends are sampled at the rate `telemetry.sample_per_million`.
    pub(super) fn start(shared: &Shared, client_span: Option<TraceContext>) -> Option<Self> {
        let environment = &shared.environment;
        environment.spans.as_ref()?;
        let random = &*environment.random;
        let start = environment.clock.monotonic();
        match client_span {
            Some(parent) if parent.is_sampled() => {
                Some(Self { context: parent.child(random), parent: parent.span(), start })
            }
            Some(_) => None,
            None if random.next() % MILLION < shared.settings.sample_per_million => {
                Some(Self { context: TraceContext::begin(random), parent: 0, start })
            }
            None => None,
        }
    }

    /// Parent of the spans of everything that is done for the append.
    pub(super) fn context(&self) -> TraceContext {
        self.context
    }

    /// Records the span when the append is answered.
    pub(super) fn finish(self, shared: &Shared, log: &LogName, bytes: usize, outcome: &Result<Appended, v1::Error>) {
        let Some(spans) = &shared.environment.spans else { return };
        let end = shared.environment.clock.monotonic();
        let mut span = Span::of(self.context, self.parent, APPEND, self.start, end).with("quipu.bytes", bytes as u64);
        span.words.push(("quipu.log", log.to_string()));
        match outcome {
            Ok(appended) => {
                let range = appended.range;
                span = span.with("quipu.start", range.start().get()).with("quipu.end", range.end().get());
            }
            Err(error) => span.error = Some(error.message.clone()),
        }
        spans.record(span);
    }
}
