//! Failures that no flush has reported yet.
//!
//! ```text
//!   tickets   0  1  2  3 │ 4  5  6 │ 7  8
//!   failed       x     x │    x  x │    x
//!   kept         x       │    x    │    x
//!                        └ flush   └ flush
//! ```
//!
//! A flush reports only its first failure. One failure per section between waiting flushes is
//! therefore enough, however many batches fail.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use crate::AppendError;

/// Failures that no flush has reported yet; see the [module](self).
#[derive(Default)]
pub(super) struct UnreportedFailures {
    /// First failure of each section, by ticket.
    failures: BTreeMap<u64, AppendError>,
    bounds: Vec<Weak<u64>>,
}

/// First ticket that a flush does not cover. Dropping it leaves the failures to the next flush.
pub(in crate::producer) struct FlushBound(Arc<u64>);

impl UnreportedFailures {
    /// Ends a section before `ticket`. The boundary lasts until the returned value is dropped. Requires that no batch
    /// from `ticket` on has failed yet.
    pub(super) fn bound_at(&mut self, ticket: u64) -> FlushBound {
        let bound = Arc::new(ticket);
        self.bounds.retain(|bound| bound.strong_count() > 0);
        self.bounds.push(Arc::downgrade(&bound));
        FlushBound(bound)
    }

    /// Records the failure of the batch with `ticket`.
    pub(super) fn add(&mut self, ticket: u64, error: &AppendError) {
        self.failures.insert(ticket, error.clone());
        // The bounds are copied, since other threads may drop them meanwhile.
        let bounds: Vec<u64> = self.bounds.iter().filter_map(Weak::upgrade).map(|bound| *bound).collect();
        let mut previous_section = None;
        for (failed, error) in std::mem::take(&mut self.failures) {
            let section = bounds.iter().filter(|bound| **bound <= failed).count();
            if previous_section != Some(section) {
                self.failures.insert(failed, error);
            }
            previous_section = Some(section);
        }
    }

    /// Removes all failures before `bound`, and returns the first one.
    pub(super) fn take(&mut self, bound: &FlushBound) -> Option<AppendError> {
        let later = self.failures.split_off(&*bound.0);
        let earlier = std::mem::replace(&mut self.failures, later);
        earlier.into_values().next()
    }
}

#[cfg(test)]
mod tests {
    use super::{AppendError, FlushBound, UnreportedFailures};

    fn fail(unreported: &mut UnreportedFailures, tickets: impl IntoIterator<Item = u64>) {
        for ticket in tickets {
            unreported.add(ticket, &AppendError::Refused { message: ticket.to_string() });
        }
    }

    /// Returns the ticket of the reported failure.
    fn report(unreported: &mut UnreportedFailures, bound: &FlushBound) -> Option<u64> {
        match unreported.take(bound)? {
            AppendError::Refused { message } => Some(message.parse().expect("a ticket")),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn each_flush_reports_the_first_failure_of_its_section() {
        let mut unreported = UnreportedFailures::default();
        let bounds = [4, 7, 8].map(|ticket| unreported.bound_at(ticket));
        fail(&mut unreported, [3, 6, 8, 1, 4]);
        assert_eq!(bounds.map(|bound| report(&mut unreported, &bound)), [Some(1), Some(4), None]);
        let last = unreported.bound_at(9);
        assert_eq!(report(&mut unreported, &last), Some(8));
        assert_eq!(report(&mut unreported, &last), None);
    }

    #[test]
    fn dropped_flushes_lose_no_failure_and_keep_no_memory() {
        let mut unreported = UnreportedFailures::default();
        for ticket in 0..1_000 {
            let _dropped = unreported.bound_at(ticket + 1);
            fail(&mut unreported, [ticket]);
        }
        assert_eq!((unreported.failures.len(), unreported.bounds.len()), (1, 1));
        let bound = unreported.bound_at(1_000);
        assert_eq!(report(&mut unreported, &bound), Some(0));
    }
}
