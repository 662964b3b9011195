//! A process that is paused, as by SIGSTOP, and goes on, as by SIGCONT.
//!
//! ```text
//!   begin ─▶ a task that is woken does not run: its waker is kept ─▶ end: all
//!            time passes, and timers fall due                        are woken
//! ```
//!
//! Tasks continue in the order in which they were woken. Timers that fell due meanwhile are
//! therefore seen in their order, all at once.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// Pause of a host's process, and the tasks that wait for its end.
#[derive(Debug, Default)]
pub(crate) struct Pause {
    state: Mutex<PauseState>,
    tasks: AtomicU64,
}

#[derive(Debug, Default)]
struct PauseState {
    is_on: bool,
    /// Tasks that were woken, by their numbers, in that order.
    woken: Vec<(u64, Waker)>,
}

impl Pause {
    /// Lets no task run from now on.
    pub(crate) fn begin(&self) {
        self.state.lock().is_on = true;
    }

    /// Lets tasks run again.
    pub(crate) fn end(&self) {
        let woken = {
            let mut state = self.state.lock();
            state.is_on = false;
            std::mem::take(&mut state.woken)
        };
        for (_, waker) in woken {
            waker.wake();
        }
    }

    /// Ends the pause when the process ends: the next one is not paused.
    pub(crate) fn process_ended(&self) {
        let woken = {
            let mut state = self.state.lock();
            state.is_on = false;
            std::mem::take(&mut state.woken)
        };
        // A waker may have the last reference to its task.
        drop(woken);
    }

    /// Returns true if the process is paused.
    pub(crate) fn is_on(&self) -> bool {
        self.state.lock().is_on
    }

    /// Returns true if the task of this number has to wait. It is woken at the end of the pause.
    fn holds(&self, task: u64, waker: &Waker) -> bool {
        let mut state = self.state.lock();
        if !state.is_on {
            return false;
        }
        match state.woken.iter_mut().find(|(woken, _)| *woken == task) {
            Some((_, kept)) => kept.clone_from(waker),
            None => state.woken.push((task, waker.clone())),
        }
        true
    }
}

/// A task that does not run while its process is paused.
pub(crate) struct Pausable<F> {
    pause: Arc<Pause>,
    number: u64,
    inner: F,
}

impl<F: Future + Unpin> Pausable<F> {
    pub(crate) fn new(pause: Arc<Pause>, inner: F) -> Self {
        let number = pause.tasks.fetch_add(1, Ordering::Relaxed);
        Self { pause, number, inner }
    }
}

impl<F: Future + Unpin> Future for Pausable<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if self.pause.holds(self.number, cx.waker()) {
            return Poll::Pending;
        }
        Pin::new(&mut self.inner).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    /// Starts a task that records its name after a time.
    #[expect(clippy::disallowed_methods, reason = "this is how an environment starts a task")]
    fn note(pause: &Arc<Pause>, notes: &Arc<Mutex<Vec<u64>>>, after_ms: u64) -> tokio::task::JoinHandle<()> {
        let notes = Arc::clone(notes);
        tokio::spawn(Pausable::new(
            Arc::clone(pause),
            Box::pin(async move {
                sleep(Duration::from_millis(after_ms)).await;
                notes.lock().push(after_ms);
            }),
        ))
    }

    #[tokio::test(start_paused = true)]
    async fn events_due_during_a_pause_happen_at_its_end_in_order() {
        let (pause, notes) = (Arc::new(Pause::default()), Arc::default());
        for after_ms in [70, 20, 30, 500] {
            note(&pause, &notes, after_ms);
        }
        sleep(Duration::from_millis(25)).await;
        assert_eq!(*notes.lock(), [20]);
        pause.begin();
        sleep(Duration::from_millis(100)).await;
        assert_eq!(*notes.lock(), [20], "nothing happens in a pause");
        pause.end();
        sleep(Duration::from_millis(1)).await;
        assert_eq!(*notes.lock(), [20, 30, 70], "and all that was due when it has ended");
        sleep(Duration::from_millis(400)).await;
        assert_eq!(*notes.lock(), [20, 30, 70, 500], "the rest in its time");
    }

    #[tokio::test(start_paused = true)]
    async fn task_started_during_a_pause_waits() {
        let (pause, notes) = (Arc::new(Pause::default()), Arc::default());
        pause.begin();
        note(&pause, &notes, 0);
        sleep(Duration::from_millis(10)).await;
        assert!(notes.lock().is_empty());
        pause.end();
        sleep(Duration::from_millis(10)).await;
        assert_eq!(*notes.lock(), [0]);
    }

    #[tokio::test(start_paused = true)]
    async fn paused_task_can_be_ended() {
        let (pause, notes) = (Arc::new(Pause::default()), Arc::default());
        let task = note(&pause, &notes, 10);
        pause.begin();
        sleep(Duration::from_millis(20)).await;
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
        pause.end();
        sleep(Duration::from_millis(20)).await;
        assert!(notes.lock().is_empty());
    }
}
