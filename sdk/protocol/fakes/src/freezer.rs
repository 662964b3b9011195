//! Tasks of one machine that a test can stop and continue, as SIGSTOP and SIGCONT do.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::Mutex;
use quipu_protocol::environment::{BoxFuture, Spawn, Task};

/// Starts tasks through another spawner, and can keep all of them from running. Time passes meanwhile.
///
/// Tasks that a library starts by itself keep running. To silence a machine, isolate it on its network too.
pub struct Freezer {
    tasks: Arc<dyn Spawn>,
    /// The tasks that were woken during the freeze; `None` while tasks may run.
    woken: Arc<Mutex<Option<Vec<Waker>>>>,
}

impl Freezer {
    /// Returns a spawner that starts its tasks through `tasks`.
    pub fn new(tasks: Arc<dyn Spawn>) -> Self {
        Self { tasks, woken: Arc::default() }
    }

    /// Lets no task run from now on.
    pub fn freeze(&self) {
        self.woken.lock().get_or_insert_default();
    }

    /// Lets the tasks run again.
    pub fn thaw(&self) {
        let woken = self.woken.lock().take();
        for waker in woken.into_iter().flatten() {
            waker.wake();
        }
    }
}

impl Spawn for Freezer {
    fn spawn(&self, name: &'static str, mut future: BoxFuture<'static, ()>) -> Task {
        let woken = Arc::clone(&self.woken);
        let freezable = poll_fn(move |context| {
            if let Some(woken) = &mut *woken.lock() {
                woken.push(context.waker().clone());
                return Poll::Pending;
            }
            future.as_mut().poll(context)
        });
        self.tasks.spawn(name, Box::pin(freezable))
    }

    fn spawn_blocking(&self, name: &'static str, job: Box<dyn FnOnce() + Send>) {
        self.tasks.spawn_blocking(name, job);
    }

    fn block_in_place(&self, job: &mut dyn FnMut()) {
        self.tasks.block_in_place(job);
    }

    fn has_threads(&self) -> bool {
        self.tasks.has_threads()
    }
}
