//! Limits the elections that wake-ups cause at a time.
//!
//! The number of permits follows the cluster's speed. Each slow election removes one, and each other one restores one.
//! Otherwise a node with little CPU time would run so many elections at once that their votes came too late.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Number of permits that remain however slow elections are. It is two, because a log without a majority may block one.
const MIN_PERMITS: usize = 2;

/// The permits for the elections of one kind of wake-up.
pub(super) struct ElectionPermits {
    free: Arc<Semaphore>,
    /// Number of permits while all elections are fast.
    max: usize,
    /// Number of permits that slow elections have removed. At least [`MIN_PERMITS`] of `max` are left.
    withheld: AtomicUsize,
}

/// Allows one election. Dropping it releases the permit, and leaves the number of permits as it is.
pub(super) struct ElectionPermit {
    permits: Arc<ElectionPermits>,
    permit: OwnedSemaphorePermit,
}

impl ElectionPermits {
    pub(super) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { free: Arc::new(Semaphore::new(max)), max, withheld: AtomicUsize::new(0) })
    }

    /// Waits for a permit.
    pub(super) async fn acquire(self: &Arc<Self>) -> ElectionPermit {
        let permit = Arc::clone(&self.free).acquire_owned().await.expect("the semaphore is never closed");
        ElectionPermit { permits: Arc::clone(self), permit }
    }

    /// Number of elections that may run at a time now.
    pub(super) fn allowed(&self) -> usize {
        self.max - self.withheld.load(Ordering::Relaxed)
    }

    /// Number of elections that may begin now.
    pub(super) fn available(&self) -> usize {
        self.free.available_permits()
    }
}

impl ElectionPermit {
    /// Ends an election that took too long. Withholds its permit, unless only [`MIN_PERMITS`] are left.
    pub(super) fn end_slow(self) {
        let max_withheld = self.permits.max.saturating_sub(MIN_PERMITS);
        let one_more = |withheld| (withheld < max_withheld).then_some(withheld + 1);
        if self.permits.withheld.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok() {
            self.permit.forget();
        }
    }

    /// Ends an election that was fast enough. Releases its permit, and one withheld permit if there is any.
    pub(super) fn end_in_time(self) {
        let one_less = |withheld: usize| withheld.checked_sub(1);
        if self.permits.withheld.try_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok() {
            self.permits.free.add_permits(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn permits_shrink_with_slow_elections_and_return_with_fast_ones() {
        let permits = ElectionPermits::new(16);
        let after = |count: usize, end: fn(ElectionPermit)| {
            let permit = || permits.acquire().now_or_never().expect("some remain");
            (0..count).for_each(|_| end(permit()));
            assert_eq!(permits.available(), permits.allowed());
            permits.available()
        };
        assert_eq!([after(4, ElectionPermit::end_slow), after(100, ElectionPermit::end_slow)], [12, MIN_PERMITS]);
        assert_eq!(after(10, drop), MIN_PERMITS);
        assert_eq!([after(3, ElectionPermit::end_in_time), after(100, ElectionPermit::end_in_time)], [5, 16]);
    }
}
