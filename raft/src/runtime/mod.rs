//! openraft's async runtime, driven by an [`Environment`].
//!
//! ```text
//!   scope(environment, call into openraft)
//!     ├ its random numbers derive from a seed ◀── environment.random
//!     └ its tasks are started by              ◀── environment.tasks
//!          └ each task passes both on to the tasks that it starts
//! ```
//!
//! openraft refers to its runtime by type, so it cannot be given an environment as a value.
//! Therefore the seed and the starter of tasks are task-locals. Timers are tokio's.

mod in_flight;
mod mpsc;
mod watch;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use quipu_protocol::environment::{Environment, Spawn, Task};
use tokio::sync::oneshot;
use tokio::task::JoinError;

pub use in_flight::InFlight;

/// tokio's runtime for openraft, with tasks and random numbers that come from
/// an [`Environment`]. Everything that calls into openraft has to run inside
/// [`scope`]; outside of it, openraft panics when it starts a task or draws a
/// number.
pub type Runtime = DeterministicRng<EnvironmentTasks>;

tokio::task_local! {
    /// Starts the tasks that the current task spawns.
    static TASKS: Arc<dyn Spawn>;
}

/// Runs `future`, which calls into openraft, with the tasks and a seed of
/// `environment`.
pub fn scope<F: Future>(environment: &Environment, future: F) -> impl Future<Output = F::Output> + use<F> {
    let seeded = Runtime::scope(environment.random.next(), future);
    TASKS.scope(Arc::clone(&environment.tasks), seeded)
}

/// tokio's runtime, with tasks that the environment starts.
#[derive(Debug)]
pub struct EnvironmentTasks(TokioRuntime);

impl AsyncRuntime for EnvironmentTasks {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = Handle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = mpsc::SmallMpsc;
    type Watch = watch::SmallWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let tasks = TASKS.with(Arc::clone);
        let (sender, output) = oneshot::channel();
        let run = async move {
            // The handle may have been dropped.
            let _ = sender.send(future.await);
        };
        let task = tasks.spawn("openraft", Box::pin(TASKS.scope(Arc::clone(&tasks), run)));
        Handle { task: Some(task), output }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// Handle of an openraft task. The task continues if the handle is dropped.
pub struct Handle<T> {
    /// `None` once the task has ended.
    task: Option<Task>,
    output: oneshot::Receiver<T>,
}

impl<T> Future for Handle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let task = self.task.as_mut().expect("a task is waited for once");
        let ended = ready!(task.poll_ended(cx));
        self.task = None;
        Poll::Ready(ended.map(|()| self.output.try_recv().expect("a task sends its output before it ends")))
    }
}

impl<T> Drop for Handle<T> {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.detach();
        }
    }
}

/// Yields once, so that other tasks that are ready can add their data to the caller's next write.
///
/// tokio runs a task that has just been woken before all others, which would give each task a write of its own.
/// tokio's `yield_now` is not used, because it would also poll the network.
pub(crate) async fn gather() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use quipu_fakes::TestTasks;

    use super::*;

    fn environment() -> (Arc<TestTasks>, Environment) {
        let counted = Arc::new(TestTasks::default());
        let environment = Environment { tasks: Arc::clone(&counted) as _, ..quipu_fakes::environment(1) };
        (counted, environment)
    }

    #[tokio::test]
    async fn tasks_and_their_child_tasks_are_started_by_the_environment() {
        let (counted, environment) = environment();
        let answer = scope(&environment, async {
            let child = async { Runtime::spawn(async { 7 }).await.unwrap() };
            Runtime::spawn(child).await.unwrap()
        });
        assert_eq!(answer.await, 7);
        assert_eq!(counted.started(), 2);
    }

    #[tokio::test]
    async fn panic_of_a_task_is_reported_as_a_panic() {
        let (_, environment) = environment();
        let panics = async { Runtime::spawn(async { panic!("as this test wants") }).await };
        let error: JoinError = scope(&environment, panics).await.map(|()| "no panic").unwrap_err();
        assert!(Runtime::is_panic(&error));
    }

    #[tokio::test]
    async fn task_continues_after_its_handle_is_dropped() {
        let (_, environment) = environment();
        let (resume, resumed) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        scope(&environment, async {
            drop(Runtime::spawn(async move {
                resumed.await.unwrap();
                end.send(()).unwrap();
            }));
        })
        .await;
        resume.send(()).expect("the task still waits");
        ended.await.unwrap();
    }
}
