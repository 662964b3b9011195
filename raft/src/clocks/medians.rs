//! The medians of the peers' clocks, in a form that makes a comparison with the own clock take constant time.
//!
//! A leader compares its clock for each entry, and under a lock that all logs of its node share. So the peers' clocks
//! are sorted once after they have changed, and only their middle is kept.

use super::{ClockEstimate, Skew};

/// The middle of the estimates of the peers' clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Medians {
    /// Number of the estimates, at least 1.
    pub(super) peers: usize,
    likely: Middle,
    /// The middle of the earliest times that the clocks may show, given their errors.
    earliest: Middle,
    /// The middle of the latest times that the clocks may show, given their errors.
    latest: Middle,
}

/// The two middle ones of an even number of times, or twice the middle one of an odd number.
#[derive(Clone, Copy, Debug)]
struct Middle {
    lower: i64,
    upper: i64,
}

impl Medians {
    /// Returns `None` without estimates.
    pub(super) fn of(estimates: &[ClockEstimate]) -> Option<Self> {
        if estimates.is_empty() {
            return None;
        }
        Some(Self {
            peers: estimates.len(),
            likely: Middle::of(estimates, |estimate| estimate.at_zero_ms),
            earliest: Middle::of(estimates, |estimate| estimate.at_zero_ms.saturating_sub(estimate.error_ms)),
            latest: Middle::of(estimates, |estimate| estimate.at_zero_ms.saturating_add(estimate.error_ms)),
        })
    }

    /// Compares the peers' clocks with one that showed `at_zero_ms` at the monotonic time zero.
    pub(super) fn skew(&self, at_zero_ms: i64) -> Skew {
        // The median of the true differences lies between the medians of their lower and upper bounds.
        let lower_bound = self.latest.ahead(at_zero_ms);
        let upper_bound = self.earliest.ahead(at_zero_ms);
        Skew::Ahead {
            ms: self.likely.ahead(at_zero_ms),
            at_most_ms: lower_bound.unsigned_abs().max(upper_bound.unsigned_abs()),
        }
    }
}

impl Middle {
    fn of(estimates: &[ClockEstimate], time: fn(&ClockEstimate) -> i64) -> Self {
        let mut times: Vec<i64> = estimates.iter().map(time).collect();
        times.sort_unstable();
        Self { lower: times[(times.len() - 1) / 2], upper: times[times.len() / 2] }
    }

    /// Returns the milliseconds by which the time `own` is ahead of the median.
    ///
    /// If the number of peers is even, `own` is counted too, so that the median is one clock. A single wrong clock
    /// among three then affects only its own node.
    fn ahead(self, own: i64) -> i64 {
        let median = own.clamp(self.lower, self.upper);
        own.saturating_sub(median)
    }
}
