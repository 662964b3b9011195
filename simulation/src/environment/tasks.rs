//! Tasks on the runtime of the host that starts them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::environment::{BoxFuture, Spawn, Task};

use super::cpu::{Cpu, OnCpu};
use super::pause::{Pausable, Pause};

/// Starts tasks on the current host's runtime, which has one thread. No task runs while the host's
/// process is paused.
pub(crate) struct HostTasks {
    pause: Arc<Pause>,
    cpu: Arc<Cpu>,
    running: Arc<RunningTasks>,
}

/// Number of a host's running tasks of each name. Tasks that libraries start are not included.
#[derive(Debug, Default)]
pub(crate) struct RunningTasks(Mutex<BTreeMap<&'static str, u64>>);

impl RunningTasks {
    /// Returns the number of running tasks with this `name`.
    pub(crate) fn count(&self, name: &str) -> u64 {
        self.0.lock().get(name).copied().unwrap_or(0)
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<&'static str, u64>)) {
        change(&mut self.0.lock());
    }
}

impl fmt::Display for RunningTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tasks = BTreeMap::new();
        self.change(|running| tasks.clone_from(running));
        let tasks: Vec<String> = tasks.iter().map(|(name, count)| format!("{count} {name}")).collect();
        f.write_str(&tasks.join(", "))
    }
}

/// Removes a task from the [`RunningTasks`] when it ends or is dropped.
struct RunningTask {
    name: &'static str,
    running: Arc<RunningTasks>,
}

impl RunningTask {
    fn new(name: &'static str, running: &Arc<RunningTasks>) -> Self {
        running.change(|running| *running.entry(name).or_default() += 1);
        Self { name, running: Arc::clone(running) }
    }
}

impl Drop for RunningTask {
    fn drop(&mut self) {
        self.running.change(|running| {
            let count = running.entry(self.name).or_default();
            *count -= 1;
            if *count == 0 {
                running.remove(self.name);
            }
        });
    }
}

impl HostTasks {
    pub(crate) fn new(pause: Arc<Pause>, cpu: Arc<Cpu>, running: Arc<RunningTasks>) -> Self {
        Self { pause, cpu, running }
    }
}

impl Spawn for HostTasks {
    #[expect(clippy::disallowed_methods, reason = "this is the environment's own way to start tasks")]
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        let task = RunningTask::new(name, &self.running);
        let future = Box::pin(async move {
            future.await;
            drop(task);
        });
        Task::new(tokio::spawn(Pausable::new(Arc::clone(&self.pause), OnCpu::new(Arc::clone(&self.cpu), future))))
    }
}
