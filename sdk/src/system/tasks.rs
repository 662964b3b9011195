//! Tasks on the tokio runtime that the caller is on.

use quipu_protocol::environment::{BoxFuture, Spawn, Task};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Starts tasks on the current tokio runtime.
pub(super) struct TokioTasks;

impl Spawn for TokioTasks {
    // tokio keeps a task's name only in builds with its tracing feature.
    #[expect(clippy::disallowed_methods, reason = "the environment is where tasks are started")]
    fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        Task::new(tokio::spawn(future))
    }

    #[expect(clippy::disallowed_methods, reason = "the environment is where tasks are started")]
    fn spawn_blocking(&self, _name: &'static str, job: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(job);
    }

    fn block_in_place(&self, job: &mut dyn FnMut()) {
        if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            tokio::task::block_in_place(job);
        }
    }

    fn has_threads(&self) -> bool {
        true
    }
}
