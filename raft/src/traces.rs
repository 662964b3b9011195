//! Spans of traced appends in a replica: its queue, its journal and its state machine.
//!
//! ```text
//!   leader     queue │ propose ─────────────────────────┐
//!              journal ──┤ fsynced   apply ─┤           answered
//!   followers       journal ──┤ fsynced      apply ─┤
//! ```
//!
//! An entry carries its trace context to the followers: 27 bytes, in traced entries only. A
//! replica that records no spans does not decode it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quipu_formats::stored;
use quipu_protocol::LogId;
use quipu_protocol::environment::{Clock, Environment, Random, Span, Spans};
use quipu_protocol::trace::TraceContext;
use quipu_storage::journal::{EntryId, ReplicaKey};

/// Records the spans of a log's replica.
#[derive(Clone)]
pub struct Traces {
    key: ReplicaKey,
    spans: Arc<dyn Spans>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
}

impl Traces {
    /// Returns `None` for the catalog, and if the environment records no spans.
    pub fn of(key: ReplicaKey, environment: &Environment) -> Option<Self> {
        let spans = environment.spans.clone().filter(|_| key.group != LogId::CATALOG)?;
        let clock = Arc::clone(&environment.clock);
        let random = Arc::clone(&environment.random);
        Some(Self { key, spans, clock, random })
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Trace context with which `command` was proposed; `None` if it is not traced.
    pub(crate) fn proposed_by(command: &Bytes) -> Option<TraceContext> {
        // The state machine reports commands that cannot be decoded.
        let stored::TracedCommand { trace } = stored::TracedCommand::decode(command.clone()).ok()?;
        TraceContext::from_bytes(&trace)
    }

    /// Records the span `name` for `entry`, from `start` until now.
    pub(crate) fn record_step(&self, entry: EntryId, proposed_by: TraceContext, name: &'static str, start: Duration) {
        let span = Span::part_of(proposed_by, name, start, self.now(), &*self.random);
        self.record(span.with("quipu.index", entry.index.get()).with("quipu.term", entry.term.get()));
    }

    /// Records that `appends` leave the queue as one entry. Each is given by its trace context and its arrival
    /// time. Returns `None` if there are none.
    pub fn proposed(&self, appends: impl IntoIterator<Item = (TraceContext, Duration)>) -> Option<Proposal> {
        let start = self.now();
        let mut traced = Vec::new();
        for (context, since) in appends {
            self.record(Span::part_of(context, "queue", since, start, &*self.random));
            traced.push(context);
        }
        let mut traced = traced.into_iter();
        let first = traced.next()?;
        let context = first.child(&*self.random);
        Some(Proposal { traces: self.clone(), context, parent: first.span(), others: traced.collect(), start })
    }

    fn record(&self, span: Span) {
        self.spans.record(span.with("quipu.group", self.key.group.get()).with("quipu.replica", self.key.replica.get()));
    }
}

/// A traced entry between its proposal and the response.
pub struct Proposal {
    traces: Traces,
    /// Span of the proposal, a child of the first append's span.
    context: TraceContext,
    parent: u64,
    /// Other traced appends in the entry. Their spans link to `context`.
    others: Vec<TraceContext>,
    start: Duration,
}

impl Proposal {
    /// Encoded trace context for the entry.
    pub fn carried(&self) -> Bytes {
        Bytes::copy_from_slice(&self.context.to_bytes())
    }

    /// Records the response to the entry.
    pub fn answered(self, error: Option<String>) {
        let Self { traces, context, parent, others, start } = self;
        let end = traces.now();
        for other in others {
            let mut span = Span::part_of(other, "propose", start, end, &*traces.random);
            span.links = vec![context];
            span.error.clone_from(&error);
            traces.record(span);
        }
        let mut span = Span::of(context, parent, "propose", start, end);
        span.error = error;
        traces.record(span);
    }
}
