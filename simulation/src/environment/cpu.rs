//! A host's processor, on which each poll of a task takes simulated time.
//!
//! Without it, any amount of work takes no time, and a node is never overloaded. With a cost, tasks
//! queue for the processor, and timers fall due while they wait.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};

/// Resolution of timers. A shorter wait for the processor is left out.
const RESOLUTION: Duration = Duration::from_millis(1);

/// One core. Polls are free until [`set_cost`](Self::set_cost).
#[derive(Debug, Default)]
pub(crate) struct Cpu(Mutex<Schedule>);

#[derive(Debug, Default)]
struct Schedule {
    cost: Duration,
    /// End of the last poll that has reserved its time.
    busy_until: Option<Instant>,
}

impl Cpu {
    /// Sets the time that each poll takes from now on.
    pub(crate) fn set_cost(&self, cost: Duration) {
        *self.0.lock() = Schedule { cost, busy_until: None };
    }

    /// Forgets the reserved polls. A new process has a runtime of its own, whose time starts anew.
    pub(crate) fn begin_process(&self) {
        self.0.lock().busy_until = None;
    }

    /// Reserves the time of a poll. Returns its start, unless that is now.
    #[expect(clippy::disallowed_methods, reason = "this is the simulated time of the host")]
    fn reserve(&self) -> Option<Instant> {
        let mut schedule = self.0.lock();
        if schedule.cost.is_zero() {
            return None;
        }
        let now = Instant::now();
        let start = schedule.busy_until.map_or(now, |until| until.max(now));
        schedule.busy_until = Some(start + schedule.cost);
        (start >= now + RESOLUTION).then_some(start)
    }
}

/// A task that waits for the processor before each poll.
pub(crate) struct OnCpu<F> {
    cpu: Arc<Cpu>,
    turn: Option<Pin<Box<Sleep>>>,
    inner: F,
}

impl<F: Future + Unpin> OnCpu<F> {
    pub(crate) const fn new(cpu: Arc<Cpu>, inner: F) -> Self {
        Self { cpu, turn: None, inner }
    }
}

impl<F: Future + Unpin> Future for OnCpu<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if self.turn.is_none() {
            self.turn = self.cpu.reserve().map(|start| Box::pin(tokio::time::sleep_until(start)));
        }
        if let Some(turn) = &mut self.turn {
            ready!(turn.as_mut().poll(cx));
            self.turn = None;
        }
        Pin::new(&mut self.inner).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    #[expect(clippy::disallowed_methods, reason = "the runtime's time is simulated")]
    async fn tasks_wait_for_the_polls_before_them() {
        let (cpu, began) = (Arc::new(Cpu::default()), Instant::now());
        cpu.set_cost(Duration::from_millis(10));
        let task = |_| OnCpu::new(Arc::clone(&cpu), Box::pin(async move { began.elapsed().as_millis() }));
        assert_eq!(join_all((0..3).map(task)).await, [0, 10, 20]);
    }
}
