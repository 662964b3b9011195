//! The lock of a replica's state.
//!
//! A fair async mutex passes the lock to the next waiting future, even if nobody polls that future any more. An
//! abandoned read would then block the replica for ever. Therefore only the replica's own task waits in the mutex's
//! queue. Readers instead try again after each release, and the task pauses briefly before it locks, to give them a
//! turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quipu_protocol::environment::Clock;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};

/// Longest pause for readers that have found the state locked.
const READERS_TURN: Duration = Duration::from_millis(2);

/// A mutex for which only the writer waits in a queue.
pub(super) struct StateLock<T> {
    state: Arc<Mutex<T>>,
    released: Arc<Notify>,
    /// Number of times that a reader has found the state locked.
    failed: AtomicU64,
    /// Number of times that such a reader has tried again. While this is below `failed`, readers are waiting.
    repeated: AtomicU64,
    on_repeated: Notify,
}

/// The locked state. It may be passed to another thread, but a reader must not await with it.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub(super) struct Locked<T> {
    #[deref(forward)]
    #[deref_mut(forward)]
    state: OwnedMutexGuard<T>,
    /// Dropped after the guard.
    _released: Released,
}

struct Released(Arc<Notify>);

impl<T> StateLock<T> {
    pub(super) fn new(state: T) -> Self {
        let [failed, repeated] = [0; 2].map(AtomicU64::new);
        Self { state: Arc::new(state.into()), released: Arc::default(), failed, repeated, on_repeated: Notify::new() }
    }

    /// Locks the state for a caller that may stop polling.
    pub(super) async fn read(&self) -> Locked<T> {
        let mut has_failed = false;
        loop {
            let released = self.released.notified();
            let attempt = Arc::clone(&self.state).try_lock_owned();
            if has_failed {
                self.repeated.fetch_add(1, Ordering::Relaxed);
                self.on_repeated.notify_one();
            }
            if let Ok(state) = attempt {
                return Locked { state, _released: Released(Arc::clone(&self.released)) };
            }
            has_failed = true;
            self.failed.fetch_add(1, Ordering::Relaxed);
            released.await;
        }
    }

    /// Locks the state for the replica's own task, after the readers that wait.
    pub(super) async fn write(&self, clock: &(dyn Clock + 'static)) -> Locked<T> {
        let failed = self.failed.load(Ordering::Relaxed);
        if self.repeated.fetch_min(failed, Ordering::Relaxed) < failed {
            let repeated = async {
                while self.repeated.load(Ordering::Relaxed) < failed {
                    self.on_repeated.notified().await;
                }
            };
            let _ = clock.timeout(READERS_TURN, repeated).await;
            self.repeated.fetch_max(failed, Ordering::Relaxed);
        }
        // Readers are also woken if this future is dropped after the lock has passed to it.
        let released = Released(Arc::clone(&self.released));
        Locked { state: Arc::clone(&self.state).lock_owned().await, _released: released }
    }
}

impl Drop for Released {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use futures_util::future::join;

    use super::*;
    use crate::system;

    #[tokio::test]
    async fn waiting_reader_comes_first_but_one_that_is_not_polled_blocks_nobody() {
        let (lock, clock) = (StateLock::new(0), system::environment().clock);
        let first = lock.write(&*clock).await;
        let (mut put_aside, mut polled) = (pin!(lock.read()), pin!(async { *lock.read().await }));
        assert!(put_aside.as_mut().now_or_never().is_none() && polled.as_mut().now_or_never().is_none());
        drop(first);
        let ((), read) = join(async { *lock.write(&*clock).await += 1 }, polled).await;
        assert_eq!([read, *put_aside.await], [0, 1]);
    }
}
