//! Lets concurrent reads share a barrier.
//!
//! A read may use any barrier that was *requested* after the read began. At most one is under way, and
//! all reads that arrive meanwhile share the next one. A task makes the requests, so that no read depends
//! on another one being polled.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Notify, watch};

/// Results of a call that concurrent callers share. Calls are numbered from 1.
pub(super) struct SharedCalls<T> {
    /// Number of the last call that has begun; 0 before the first.
    begun: AtomicU64,
    /// Highest number that a caller waits for.
    wanted: AtomicU64,
    on_wanted: Notify,
    /// Number and result of the last call that has finished.
    last: watch::Sender<Option<(u64, T)>>,
}

impl<T: Clone> SharedCalls<T> {
    pub(super) fn new() -> Self {
        Self {
            begun: AtomicU64::new(0),
            wanted: AtomicU64::new(0),
            on_wanted: Notify::new(),
            last: watch::Sender::new(None),
        }
    }

    /// Returns the result of a call that begins after this future is first polled.
    pub(super) async fn join(&self) -> T {
        let mut last = self.last.subscribe();
        let first = self.begun.load(Ordering::SeqCst) + 1;
        let wanted_before = self.wanted.fetch_max(first, Ordering::SeqCst);
        if wanted_before < first {
            self.on_wanted.notify_one();
        }
        loop {
            if let Some((_, result)) = last.borrow_and_update().as_ref().filter(|(number, _)| *number >= first) {
                return result.clone();
            }
            // The sender is a part of `self`.
            let _ = last.changed().await;
        }
    }

    /// Makes the calls that are wanted, for ever.
    pub(super) async fn serve<F: Future<Output = T>>(&self, call: impl Fn() -> F) {
        for number in 1..=u64::MAX {
            while self.wanted.load(Ordering::SeqCst) < number {
                self.on_wanted.notified().await;
            }
            self.begun.store(number, Ordering::SeqCst);
            let result = call().await;
            self.last.send_replace(Some((number, result)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::sync::Semaphore;

    use super::*;

    #[test]
    fn callers_share_the_next_call_and_never_the_one_under_way() {
        let (shared, answers, calls) = (SharedCalls::new(), Semaphore::new(0), AtomicU64::new(0));
        let mut task = pin!(shared.serve(|| async {
            answers.acquire().await.unwrap().forget();
            calls.fetch_add(1, Ordering::Relaxed)
        }));
        let mut answer = |count| {
            answers.add_permits(count);
            task.as_mut().now_or_never();
        };
        let mut callers = [(); 3].map(|()| Box::pin(shared.join()));
        let mut poll = |caller: usize| callers[caller].as_mut().now_or_never();
        assert_eq!(poll(0), None);
        answer(0);
        assert_eq!([poll(1), poll(2)], [None, None]);
        answer(1);
        assert_eq!([poll(0), poll(1), poll(2)], [Some(0), None, None]);
        answer(9);
        assert_eq!([poll(1), poll(2)], [Some(1), Some(1)]);
    }
}
