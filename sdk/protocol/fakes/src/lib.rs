//! The [`Environment`] of tests that run in one process. All crates share it.
//!
//! | part | a test can |
//! |---|---|
//! | [`TestClock`] | stop it, move it forward, and make one machine's wall clock wrong |
//! | [`MemoryNetwork`] | cut, hold back and slow down the connections between machines |
//! | [`Gateway`] | count, redirect and freeze the connections of a client, on any network |
//! | [`SeededRandom`], [`ConstantRandom`] | repeat or choose the random numbers |
//! | [`TestTasks`] | count the tasks that were started |
//! | [`Freezer`] | stop and continue all tasks of one machine |
//!
//! [`environment`] combines them. To control a part, a test creates that part itself and keeps a handle:
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use quipu_fakes::TestClock;
//! use quipu_protocol::environment::Environment;
//!
//! let clock = Arc::new(TestClock::stopped());
//! let environment = Environment { clock: clock.clone(), ..quipu_fakes::environment(1) };
//! clock.advance(Duration::from_secs(60));
//! assert_eq!(environment.clock.monotonic(), Duration::from_secs(60));
//! ```
//!
//! The order of tasks is tokio's, so a run does not repeat exactly. The simulator has its own environment for that.
//! Disks in memory are in `quipu-storage`.
#![forbid(unsafe_code)]

mod clock;
mod freezer;
mod gateway;
mod network;
mod random;
mod tasks;

use std::sync::Arc;

use quipu_protocol::environment::Environment;

pub use crate::clock::{START_TIME, TestClock};
pub use crate::freezer::Freezer;
pub use crate::gateway::Gateway;
pub use crate::network::MemoryNetwork;
pub use crate::random::{ConstantRandom, SeededRandom};
pub use crate::tasks::TestTasks;

/// Returns an environment with a running clock, a new network in memory, and random numbers from `seed`.
///
/// It starts no threads. With `#[tokio::test(start_paused = true)]`, time therefore passes exactly when all tasks are idle.
pub fn environment(seed: u64) -> Environment {
    Environment {
        clock: Arc::new(TestClock::running()),
        random: Arc::new(SeededRandom::new(seed)),
        tasks: Arc::new(TestTasks::default()),
        network: Arc::new(MemoryNetwork::default()),
        tls: None,
        spans: None,
        states: Arc::default(),
        levels: quipu_protocol::SupportedLevels::RELEASED,
    }
}
