//! Named points in the code, at which the simulator can let a process crash. They also show that a
//! rare path was taken.
//!
//! A point is a trace event. Without a subscriber, as in production, it costs the test of a flag.
//! Its name is written in the code that it belongs to.

/// Target of these events.
pub const POINT_TARGET: &str = "quipu::point";

/// Marks a point: `point!("vote-saved")`. Numbers may follow, for the simulator's checks: `term = 7`.
#[macro_export]
macro_rules! point {
    ($name:literal $(, $field:ident = $value:expr)*) => {
        $crate::environment::trace!(target: "quipu::point", point = $name $(, $field = $value)*)
    };
}

pub use tracing::trace;

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use std::sync::Arc;

    use tracing::field::{Field, Visit};
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use super::POINT_TARGET;

    /// Records the points that are reached.
    #[derive(Clone, Default)]
    struct Reached(Arc<Mutex<Vec<String>>>);

    impl Visit for Reached {
        fn record_debug(&mut self, _: &Field, _: &dyn std::fmt::Debug) {}

        fn record_str(&mut self, field: &Field, value: &str) {
            assert_eq!(field.name(), "point");
            self.0.lock().push(value.to_owned());
        }
    }

    impl Subscriber for Reached {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            metadata.target() == POINT_TARGET
        }

        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }

        fn record(&self, _: &Id, _: &Record<'_>) {}

        fn record_follows_from(&self, _: &Id, _: &Id) {}

        fn event(&self, event: &Event<'_>) {
            event.record(&mut self.clone());
        }

        fn enter(&self, _: &Id) {}

        fn exit(&self, _: &Id) {}
    }

    #[test]
    fn point_is_reported_with_its_name() {
        let reached = Reached::default();
        tracing::subscriber::with_default(reached.clone(), || {
            crate::point!("half-way");
            tracing::info!("something else");
        });
        assert_eq!(*reached.0.lock(), ["half-way"]);
    }
}
