//! Lets lookups of logs share their refreshes of the catalog.
//!
//! After a start, the clients of all logs can arrive before the local copy has any log. A call to the catalog's leader
//! for each of them would slow the start down.
//!
//! Invariant: a lookup shares only a refresh that has begun after it. An earlier one could miss a log that was created
//! just before the lookup.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

/// Success, or the reason of a failure.
type Outcome = Result<(), String>;

/// Refreshes of which one runs at a time.
#[derive(Default)]
pub(super) struct SharedRefreshes {
    /// Number of refreshes that have begun.
    begun: AtomicU64,
    /// The last one that has ended. Locked while one runs.
    last: Mutex<Option<Refresh>>,
}

struct Refresh {
    /// Value of [`SharedRefreshes::begun`] directly after its beginning.
    number: u64,
    outcome: Outcome,
}

impl SharedRefreshes {
    /// Returns the outcome of `refresh`, or that of another refresh which has begun after this call. Waits for at most
    /// two refreshes, unless one is cancelled.
    pub(super) async fn run_or_share(&self, refresh: impl Future<Output = Outcome>) -> Outcome {
        let begun_before = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if let Some(other) = &*last
            && other.number > begun_before
        {
            return other.outcome.clone();
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let outcome = refresh.await;
        *last = Some(Refresh { number, outcome: outcome.clone() });
        outcome
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn callers_that_arrive_during_a_refresh_share_the_next_one() {
        let refreshes = SharedRefreshes::default();
        let refresh_of = async |caller: u32| {
            tokio::task::yield_now().await;
            Err(format!("of {caller}"))
        };
        let calls = (1..=4).map(|caller| refreshes.run_or_share(refresh_of(caller)));
        let reasons: Vec<String> = join_all(calls).await.into_iter().map(Result::unwrap_err).collect();
        assert_eq!(reasons, ["of 1", "of 2", "of 2", "of 2"]);
        assert_eq!(refreshes.run_or_share(refresh_of(5)).await, Err("of 5".to_owned()));
    }
}
