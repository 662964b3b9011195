//! Starting tasks.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;
use tokio::task::JoinError;

use super::BoxFuture;

/// Starts tasks on the runtime of this environment.
pub trait Spawn: Send + Sync + 'static {
    /// Starts `future`. `name` is for diagnostics. The task is aborted when its [`Task`] is
    /// dropped, unless it is detached.
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task;

    /// Starts `job`, which may compute or block for long. It cannot be aborted.
    ///
    /// The default runs it as a task, which suits a simulator: no time passes meanwhile.
    fn spawn_blocking(&self, name: &'static str, job: Box<dyn FnOnce() + Send>) {
        self.spawn(name, Box::pin(async { job() })).detach();
    }

    /// Runs `job`, which may block, at once on this thread, and lets other tasks continue on another one.
    /// That saves two thread switches. Does not run it if the runtime cannot do so, which is the default.
    fn block_in_place(&self, job: &mut dyn FnMut()) {
        let _ = job;
    }

    /// Returns true if tasks continue while a job of [`spawn_blocking`](Self::spawn_blocking) runs.
    /// Only then may a job wait for a task.
    fn has_threads(&self) -> bool {
        false
    }
}

impl dyn Spawn {
    /// Runs `job` beside the tasks, and returns its result; `None` if it has panicked, or the runtime ends.
    pub async fn compute<T: Send + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.spawn_blocking(name, Box::new(move || drop(sender.send(job()))));
        result.await.ok()
    }

    /// Like `compute`, for a future. It begins at once, and is aborted if the result is dropped.
    pub fn start<T: Send + 'static>(
        &self,
        name: &'static str,
        future: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, Option<T>> {
        let (sender, result) = oneshot::channel();
        let task = self.spawn(name, Box::pin(async move { drop(sender.send(future.await)) }));
        Box::pin(async move {
            let _task = task;
            result.await.ok()
        })
    }
}

/// A running task. Dropping it aborts the task at its next await.
#[derive(derive_more::Debug)]
#[must_use = "dropping a task ends it"]
#[debug("Task {{ .. }}")]
pub struct Task {
    handle: Option<tokio::task::JoinHandle<()>>,
}

impl Task {
    /// Wraps a task of tokio, for implementations of [`Spawn`].
    pub fn new(handle: tokio::task::JoinHandle<()>) -> Self {
        Self { handle: Some(handle) }
    }

    /// Lets the task continue without this handle.
    pub fn detach(mut self) {
        self.handle.take();
    }

    /// Waits until the task has ended. Returns false if it panicked.
    pub async fn join(mut self) -> bool {
        match self.handle.take() {
            Some(handle) => handle.await.is_ok(),
            None => true,
        }
    }

    /// Aborts the task, and waits until it has been dropped.
    pub async fn abort(self) {
        if let Some(handle) = &self.handle {
            handle.abort();
        }
        self.join().await;
    }

    /// Polls whether the task has ended. Returns the error once, if it panicked or was aborted.
    pub fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), JoinError>> {
        let Some(handle) = &mut self.handle else { return Poll::Ready(Ok(())) };
        let ended = ready!(Pin::new(handle).poll(cx));
        self.handle = None;
        Poll::Ready(ended)
    }

    /// Returns true if the task has ended.
    pub fn is_finished(&self) -> bool {
        self.handle.as_ref().is_none_or(tokio::task::JoinHandle::is_finished)
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if let Some(handle) = self.handle.take() {
            handle.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::Task;

    /// Returns a task that waits for the sender, and a receiver that resolves when the task has
    /// ended.
    #[expect(clippy::disallowed_methods, reason = "this is how an environment starts a task")]
    fn waiting() -> (Task, oneshot::Sender<()>, oneshot::Receiver<()>) {
        let (go, gone) = oneshot::channel();
        let (held, ended) = oneshot::channel::<()>();
        let task = Task::new(tokio::task::spawn(async move {
            let _held = held;
            let _ = gone.await;
        }));
        (task, go, ended)
    }

    #[tokio::test]
    async fn dropping_a_task_ends_it() {
        let (task, _go, ended) = waiting();
        drop(task);
        ended.await.expect_err("dropped with the task, never sent");
    }

    #[tokio::test]
    async fn detached_task_continues() {
        let (task, go, ended) = waiting();
        task.detach();
        go.send(()).expect("the task still waits");
        ended.await.expect_err("dropped with the task, never sent");
    }

    #[tokio::test]
    async fn join_distinguishes_a_panic_from_a_normal_end() {
        let (task, go, _ended) = waiting();
        assert!(!task.is_finished());
        go.send(()).expect("the task still waits");
        assert!(task.join().await);

        #[expect(clippy::disallowed_methods, reason = "this is how an environment starts a task")]
        let panics = Task::new(tokio::task::spawn(async { panic!("as this test wants") }));
        assert!(!panics.join().await);
    }
}
