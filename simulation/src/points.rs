//! Receives the points that the code under test reaches, with their processes.
//!
//! ```text
//!   point!("…") ─▶ trace event ─▶ PointLayer ─▶ the run's listener (origin, point)
//!                                     ▲
//!   the runtime of the host ──────────┘
//! ```

use std::cell::RefCell;

use quipu_protocol::environment::POINT_TARGET;
use quipu_protocol::{Index, LogId, ReplicaId, Term};
use quipu_storage::journal::{EntryId, ReplicaKey};
use tokio::runtime::{self, Handle};
use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, SubscriberExt as _};

/// A point, with the numbers that it names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Point {
    pub(crate) name: String,
    pub(crate) group: LogId,
    pub(crate) replica: ReplicaId,
    pub(crate) entry: Option<EntryId>,
    /// Term of a vote, or of a leader.
    pub(crate) term: Option<Term>,
    pub(crate) candidate: ReplicaId,
    /// A duration, or a time of the monotonic clock, in milliseconds.
    pub(crate) ms: u64,
}

impl Point {
    pub(crate) const fn key(&self) -> ReplicaKey {
        ReplicaKey { group: self.group, replica: self.replica }
    }
}

/// The process that has reached a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Node(u64),
    SecondProcess,
    /// A client, or a node of another cluster.
    Outside,
}

type Listener = Box<dyn Fn(Origin, &Point)>;

thread_local! {
    /// Each process has a runtime of its own.
    static ORIGINS: RefCell<Vec<(runtime::Id, Origin)>> = const { RefCell::new(Vec::new()) };
    static LISTENER: RefCell<Option<Listener>> = const { RefCell::new(None) };
}

/// Names the origin of the current process's points.
pub(crate) fn come_from(origin: Origin) {
    ORIGINS.with_borrow_mut(|origins| origins.push((Handle::current().id(), origin)));
}

/// Calls `listener` for every point that a host reaches from now on. Simulations
/// have one thread, and a process one simulation at a time.
pub(crate) fn listen(listener: impl Fn(Origin, &Point) + 'static) {
    LISTENER.set(Some(Box::new(listener)));
}

/// Removes the listener.
pub(crate) fn stop_listening() {
    LISTENER.set(None);
}

/// Installs the subscriber that receives points; with `log`, also one that prints log messages of
/// the code under test. Called once in a process.
pub fn install(log: Option<Targets>) {
    // A subscriber that was installed before stays: in tests, several runs share a process.
    let _ = tracing::dispatcher::set_global_default(subscriber(log));
}

pub(crate) fn subscriber(log: Option<Targets>) -> tracing::Dispatch {
    let points = tracing_subscriber::registry().with(PointLayer { alone: log.is_none() });
    let Some(filter) = log else { return points.into() };
    points.with(tracing_subscriber::fmt::layer().without_time().with_writer(std::io::stderr).with_filter(filter)).into()
}

/// Filters events itself, instead of being a filtered layer: an event that comes after one that a
/// filter refused may not reach a filtered layer, and without all points a run is a different one.
struct PointLayer {
    /// True if there is no other subscriber, so that no span has to be created: those of the
    /// libraries cost a quarter of a run.
    alone: bool,
}

impl PointLayer {
    fn wants(&self, metadata: &Metadata<'_>) -> bool {
        !self.alone || metadata.target() == POINT_TARGET
    }
}

impl<S: Subscriber> Layer<S> for PointLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.wants(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.wants(metadata)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let (POINT_TARGET, Ok(runtime)) = (event.metadata().target(), Handle::try_current()) else { return };
        let origin = ORIGINS
            .with_borrow(|origins| origins.iter().rfind(|(id, _)| *id == runtime.id()).map(|registered| registered.1));
        let mut point = Point::default();
        event.record(&mut point);
        LISTENER.with_borrow(|listener| {
            if let Some(listener) = listener {
                listener(origin.unwrap_or(Origin::Outside), &point);
            }
        });
    }
}

impl Visit for Point {
    fn record_str(&mut self, _: &Field, value: &str) {
        value.clone_into(&mut self.name);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        match field.name() {
            "group" => self.group = LogId::new(value),
            "replica" => self.replica = ReplicaId::new(value),
            "entry_term" => self.entry.get_or_insert_default().term = Term::new(value),
            "index" => self.entry.get_or_insert_default().index = Index::new(value),
            "term" => self.term = Some(Term::new(value)),
            "candidate" => self.candidate = ReplicaId::new(value),
            "ms" => self.ms = value,
            _ => self.record_debug(field, &value),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        unreachable!("a point has no field {field} = {value:?}");
    }
}
