//! Tasks on the runtime of the test.

use std::sync::atomic::{AtomicU64, Ordering};

use quipu_protocol::environment::{BoxFuture, Spawn, Task};

/// Starts tasks on the current tokio runtime, and counts them. A blocking job runs as a task too, not on a thread.
#[derive(Debug, Default)]
pub struct TestTasks {
    started: AtomicU64,
}

impl TestTasks {
    /// Returns the number of tasks that were started, including those that have ended.
    pub fn started(&self) -> u64 {
        self.started.load(Ordering::Relaxed)
    }
}

impl Spawn for TestTasks {
    #[expect(clippy::disallowed_methods, reason = "the environment is where tasks are started")]
    fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        self.started.fetch_add(1, Ordering::Relaxed);
        Task::new(tokio::spawn(future))
    }
}
