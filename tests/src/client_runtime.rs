//! A client program that a test can pause: a runtime of its own, with one thread for all its tasks.

use std::future::poll_fn;

use quipu_sdk::system;
use tokio::runtime::{Builder, EnterGuard, Runtime};

use crate::Gate;

/// A program beside the test. Dropping it ends its tasks.
pub struct ClientRuntime {
    /// `None` only during the drop.
    runtime: Option<Runtime>,
}

impl ClientRuntime {
    /// Starts a program without tasks.
    pub fn start() -> Self {
        Self { runtime: Some(Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")) }
    }

    /// Runs `future`. Its tasks, timers and connections belong to this program.
    pub async fn run<F: Future>(&self, future: F) -> F::Output {
        let mut future = Box::pin(future);
        poll_fn(|context| {
            let _entered = self.enter();
            future.as_mut().poll(context)
        })
        .await
    }

    /// Pauses all tasks until the gate is dropped. The connections stay open, and the clocks continue.
    pub async fn pause(&self) -> Gate {
        let (gate, passage) = Gate::closed();
        let blocking = async move { passage.pass() };
        self.run(async { system::environment().tasks.spawn("pause", Box::pin(blocking)).detach() }).await;
        gate.reached().await;
        gate
    }

    fn enter(&self) -> EnterGuard<'_> {
        self.runtime.as_ref().expect("the program runs").enter()
    }
}

impl Drop for ClientRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
