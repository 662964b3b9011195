//! Runs SQLite and file I/O beside the async runtime.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use quipu_sdk::Environment;
use tokio::sync::oneshot;

use crate::error::Error;

/// Runs `job` on a thread for blocking work. A panic continues in the caller.
pub(crate) async fn run<T: Send + 'static>(
    environment: &Environment,
    job: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (sender, outcome) = oneshot::channel();
    let job = move || {
        let outcome = catch_unwind(AssertUnwindSafe(job));
        // The send fails only if the caller has stopped waiting.
        let _ = sender.send(outcome);
    };
    environment.tasks.spawn_blocking("sqlite", Box::new(job));
    match outcome.await {
        Ok(Ok(output)) => output,
        Ok(Err(panic)) => resume_unwind(panic),
        // A runtime that shuts down drops the job.
        Err(_) => Err(Error::Closed),
    }
}
