//! A bounded channel that is nearly always empty.
//!
//! tokio's channel moves through blocks of 32 slots, so that with many groups each message misses the processor's cache.
//! This channel reuses its first slot whenever it has become empty.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Poll, Waker};

use openraft_rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

/// Slots that an empty channel keeps.
const KEPT_SLOTS: usize = 16;

pub struct SmallMpsc;

pub struct Sender<T>(Arc<Channel<T>>);

pub struct WeakSender<T>(Arc<Channel<T>>);

pub struct Receiver<T>(Arc<Channel<T>>);

struct Channel<T> {
    state: Mutex<State<T>>,
    capacity: usize,
    /// Notified when a full channel gets room, or loses its receiver.
    room: Notify,
}

struct State<T> {
    /// `None` without a receiver.
    queue: Option<VecDeque<T>>,
    senders: usize,
    /// Waker of the receiver, while that waits for a message.
    receiver: Option<Waker>,
}

impl Mpsc for SmallMpsc {
    type Sender<T: Send> = Sender<T>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = WeakSender<T>;

    fn channel<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        let state = Mutex::new(State { queue: Some(VecDeque::new()), senders: 1, receiver: None });
        let channel = Arc::new(Channel { state, capacity, room: Notify::new() });
        (Sender(Arc::clone(&channel)), Receiver(channel))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=usize::MAX
    }
}

impl<T: Send> MpscSender<SmallMpsc, T> for Sender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let receiver = loop {
            let room = {
                let mut state = self.0.state.lock();
                match &mut state.queue {
                    None => return Err(SendError(message)),
                    Some(queue) if queue.len() == self.0.capacity => self.0.room.notified(),
                    Some(queue) => {
                        queue.push_back(message);
                        break state.receiver.take();
                    }
                }
            };
            room.await;
        };
        if let Some(receiver) = receiver {
            receiver.wake();
        }
        Ok(())
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Arc::clone(&self.0))
    }
}

impl<T: Send> MpscWeakSender<SmallMpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = self.0.state.lock();
        if state.senders == 0 {
            return None;
        }
        state.senders += 1;
        Some(Sender(Arc::clone(&self.0)))
    }
}

impl<T> Channel<T> {
    /// Takes the next message. Without one, `waker` is woken by the next change.
    fn take(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = self.state.lock();
        let queue = state.queue.as_mut().expect("the receiver exists");
        let was_full = queue.len() == self.capacity;
        let Some(message) = queue.pop_front() else {
            if let Some(waker) =
                waker.filter(|waker| !state.receiver.as_ref().is_some_and(|known| known.will_wake(waker)))
            {
                state.receiver = Some(waker.clone());
            }
            return Err(if state.senders == 0 { TryRecvError::Disconnected } else { TryRecvError::Empty });
        };
        if queue.is_empty() {
            // Clearing an empty queue moves its head back to the first slot.
            queue.clear();
            queue.shrink_to(KEPT_SLOTS);
        }
        drop(state);
        if was_full {
            self.room.notify_waiters();
        }
        Ok(message)
    }
}

impl<T: Send> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        cooperative(poll_fn(|context| match self.0.take(Some(context.waker())) {
            Err(TryRecvError::Empty) => Poll::Pending,
            taken => Poll::Ready(taken.ok()),
        }))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.take(None)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        let receiver = if state.senders == 0 { state.receiver.take() } else { None };
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        // A message may own a sender, so it is dropped after the lock.
        let _unread = (state.queue.take(), state.receiver.take());
        drop(state);
        self.0.room.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn channel_passes_the_tests_of_openraft() {
        type Suite = openraft_rt::testing::Suite<crate::runtime::Runtime>;
        let all = async {
            Suite::test_mpsc_recv_empty().await;
            Suite::test_mpsc_recv_channel_closed().await;
            Suite::test_mpsc_weak_sender_wont_prevent_channel_close().await;
            Suite::test_mpsc_weak_sender_upgrade().await;
            Suite::test_mpsc_send().await;
            Suite::test_mpsc_send_to_closed_channel().await;
            Suite::test_mpsc_buffer_size_range().await;
            Suite::test_mpsc_backpressure().await;
        };
        crate::runtime::scope(&quipu_fakes::environment(1), all).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn senders_of_a_full_channel_keep_their_order_and_notice_its_end() {
        let (sender, mut receiver) = SmallMpsc::channel(2);
        let (alive, mut ended) = SmallMpsc::channel::<()>(1);
        let _tasks = [0, 1, 2].map(|from| {
            let (sender, alive) = (sender.clone(), alive.clone());
            let count = async move {
                let (_alive, mut number) = (alive, 0);
                while sender.send((from, number)).await.is_ok() {
                    number += 1;
                }
            };
            quipu_fakes::environment(1).tasks.spawn("sender", Box::pin(count))
        });
        let mut next = [0; 3];
        for _ in 0..20_000 {
            let (from, number): (usize, u32) = receiver.recv().await.unwrap();
            assert_eq!(std::mem::replace(&mut next[from], number + 1), number);
        }
        drop((receiver, alive));
        assert_eq!(ended.recv().await, None);
    }
}
