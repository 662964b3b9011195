//! A watch channel for few receivers.
//!
//! openraft changes dozens of watched values for one entry, most of them unobserved. tokio's channel takes eight locks
//! for each change, to suit thousands of receivers. This one takes none while nobody waits.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RecursiveRwLock, RecursiveRwLockReadGuard};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

pub struct SmallWatch;

pub struct Sender<T>(Arc<Channel<T>>);

pub struct Receiver<T> {
    channel: Arc<Channel<T>>,
    seen: u64,
}

struct Channel<T> {
    value: RecursiveRwLock<T>,
    /// Changes only while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// True if a receiver may be waiting. A receiver sets this before it reads `version`, and a sender reads this
    /// after it has changed `version`. So at least one of the two sees the other's write.
    is_awaited: AtomicBool,
    changed: Notify,
    /// Optional filter that decides which new values count as changes.
    is_news: OnceLock<Mutex<Filter<T>>>,
}

type Filter<T> = Box<dyn FnMut(&T) -> bool + Send>;

impl Watch for SmallWatch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RecursiveRwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let channel = Arc::new(Channel {
            value: RecursiveRwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(1),
            is_awaited: AtomicBool::new(false),
            changed: Notify::new(),
            is_news: OnceLock::new(),
        });
        (Sender(Arc::clone(&channel)), Receiver { channel, seen: 0 })
    }
}

impl<T: Send + Sync> WatchSender<SmallWatch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(SeqCst) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        if self.0.is_news.get().is_some_and(|is_news| !is_news.lock()(&value)) {
            return true;
        }
        self.0.version.fetch_add(1, SeqCst);
        drop(value);
        if self.0.is_awaited.swap(false, SeqCst) {
            self.0.changed.notify_waiters();
        }
        true
    }

    fn borrow_watched(&self) -> RecursiveRwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(SeqCst))
    }
}

impl<T> Receiver<T> {
    /// Grows with each change of the value.
    pub(crate) fn version(&self) -> u64 {
        self.channel.version.load(SeqCst)
    }

    /// From now on, all receivers count a new value as a change only if `is_news` accepts it.
    pub(crate) fn wake_only_if(&self, is_news: impl FnMut(&T) -> bool + Send + 'static) {
        self.channel.is_news.get_or_init(|| Mutex::new(Box::new(is_news)));
    }

    fn new(channel: &Arc<Channel<T>>, seen: u64) -> Self {
        channel.receivers.fetch_add(1, SeqCst);
        Self { channel: Arc::clone(channel), seen }
    }
}

impl<T: Send + Sync> WatchReceiver<SmallWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let Self { channel, seen } = self;
        cooperative(async {
            loop {
                let changed = channel.changed.notified();
                channel.is_awaited.store(true, SeqCst);
                let is_closed = channel.senders.load(SeqCst) == 0;
                let version = channel.version.load(SeqCst);
                if std::mem::replace(seen, version) != version {
                    return Ok(());
                }
                if is_closed {
                    return Err(RecvError(()));
                }
                changed.await;
            }
        })
        .await
    }

    fn borrow_watched(&self) -> RecursiveRwLockReadGuard<'_, T> {
        self.channel.value.read()
    }

    fn borrow_and_update(&mut self) -> RecursiveRwLockReadGuard<'_, T> {
        let value = self.channel.value.read();
        self.seen = self.channel.version.load(SeqCst);
        value
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.channel, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.channel.receivers.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn channel_passes_the_tests_of_openraft() {
        type Suite = openraft_rt::testing::Suite<crate::runtime::Runtime>;
        let all = async {
            Suite::test_watch_init_value().await;
            Suite::test_watch_overwrite_init_value().await;
            Suite::test_watch_send_error_no_receiver().await;
            Suite::test_watch_send_if_modified().await;
            Suite::test_watch_wait_until().await;
            Suite::test_watch_changed_marks_as_seen().await;
            Suite::test_watch_borrow_and_update_marks_seen().await;
            Suite::test_watch_wait_loop_pattern().await;
            Suite::test_watch_multiple_receivers().await;
            Suite::test_watch_subscribe().await;
        };
        crate::runtime::scope(&quipu_fakes::environment(1), all).await;
    }

    #[test]
    fn value_that_is_no_news_is_visible_but_no_change() {
        let (sender, receiver) = SmallWatch::channel(0);
        receiver.wake_only_if(|value| value % 2 == 0);
        let after = [1, 2].map(|value| {
            sender.send(value).unwrap();
            (*receiver.borrow_watched(), receiver.version())
        });
        assert_eq!(after, [(1, 0), (2, 1)]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_change_and_no_end_is_missed_between_threads() {
        let ((ask, mut asked), (answer, mut answered)) = (SmallWatch::channel(0), SmallWatch::channel(0));
        let echo = async move {
            while asked.changed().await.is_ok() {
                let value = *asked.borrow_watched();
                answer.send(value).unwrap();
            }
        };
        let _echo = quipu_fakes::environment(1).tasks.spawn("echo", Box::pin(echo));
        for value in 1..20_000 {
            ask.send(value).unwrap();
            answered.changed().await.unwrap();
            assert_eq!(*answered.borrow_watched(), value);
        }
        drop(ask);
        assert!(answered.changed().await.is_err());
    }
}
