//! The logs of a member that have something to do, so that a poll does not visit the others.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Wake, Waker};

use parking_lot::Mutex;
use quipu_protocol::LogId;

/// Logs that have to be polled, in the order in which they became ready. Clones are the same queue.
#[derive(Clone, Default)]
pub(super) struct ReadyLogs(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    order: VecDeque<LogId>,
    /// The logs in `order`, as a set.
    members: BTreeSet<LogId>,
    /// Task that polls the member.
    task: Option<Waker>,
}

struct LogWaker {
    log: LogId,
    ready: ReadyLogs,
}

impl Wake for LogWaker {
    fn wake(self: Arc<Self>) {
        self.ready.push(self.log);
    }
}

impl ReadyLogs {
    /// Returns a waker that adds `log`.
    pub(super) fn waker(&self, log: LogId) -> Waker {
        Arc::new(LogWaker { log, ready: self.clone() }).into()
    }

    /// Adds `log` unless it is ready already, and wakes the registered task.
    pub(super) fn push(&self, log: LogId) {
        let mut queue = self.0.lock();
        if queue.members.insert(log) {
            queue.order.push_back(log);
        }
        let task = queue.task.take();
        drop(queue);
        if let Some(task) = task {
            task.wake();
        }
    }

    /// Makes the next [`push`](Self::push) wake `task`. Returns the number of logs that are ready now.
    pub(super) fn register(&self, task: &Waker) -> usize {
        let mut queue = self.0.lock();
        queue.task = Some(task.clone());
        queue.order.len()
    }

    pub(super) fn pop(&self) -> Option<LogId> {
        let mut queue = self.0.lock();
        let log = queue.order.pop_front()?;
        queue.members.remove(&log);
        Some(log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_ready_once_and_in_the_order_of_their_wakers() {
        let ready = ReadyLogs::default();
        [7, 3, 7].into_iter().for_each(|log| ready.waker(LogId::new(log)).wake());
        assert_eq!(ready.register(Waker::noop()), 2);
        assert_eq!([ready.pop(), ready.pop(), ready.pop()], [Some(LogId::new(7)), Some(LogId::new(3)), None]);
    }
}
