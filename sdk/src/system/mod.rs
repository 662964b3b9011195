//! The operating system as an [`Environment`]: its clocks and randomness, tokio's tasks, and TCP.
//!
//! Only this module and storage's `SystemDisk` use the system's time, randomness, tasks and sockets
//! directly. All other code receives them as values, so that a simulator can replace them. The
//! calls that `clippy.toml` bans are therefore allowed here.

mod clock;
mod network;
mod random;
mod tasks;
pub mod tls;

use std::path::Path;
use std::sync::Arc;

use quipu_protocol::environment::Environment;
use quipu_protocol::{SupportedLevels, TEST_LEVEL_VARIABLE, WITH_TEST_LEVEL};

/// Returns the operating system's clocks, randomness, tasks and network.
///
/// They need a tokio runtime when they are used, but not for this call.
pub fn environment() -> Environment {
    Environment {
        clock: Arc::new(clock::SystemClock::new()),
        random: Arc::new(random::SystemRandom::new()),
        tasks: Arc::new(tasks::TokioTasks),
        network: Arc::new(network::Tcp),
        tls: None,
        spans: None,
        states: Arc::default(),
        levels: supported_levels(),
    }
}

/// Returns the levels of this build.
pub fn supported_levels() -> SupportedLevels {
    let plays_next_release = std::env::var_os(TEST_LEVEL_VARIABLE).is_some_and(|value| value == "1");
    if plays_next_release { WITH_TEST_LEVEL } else { SupportedLevels::RELEASED }
}

/// Same as [`environment`], with TLS. `certificates` is a directory with the files that the module
/// [`tls`] describes.
pub fn environment_with_tls(certificates: impl AsRef<Path>) -> Result<Environment, tls::TlsError> {
    let environment = environment();
    let tls = tls::SystemTls::open(certificates.as_ref(), Arc::clone(&environment.clock))?;
    Ok(Environment { tls: Some(Arc::new(tls)), ..environment })
}
