//! Polls the state of other processes, and reports tests that cannot run on this machine.

use std::io::{self, Write as _};
use std::panic::Location;
use std::thread;
use std::time::Duration;

/// Longest time that a test waits for an event. Much longer than needed, since the machine may be
/// busy. Only failing tests wait so long.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// Time between two polls. It grows during a long wait, in which polls would take much of the nodes' time.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(25);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Calls `look` until it succeeds, and returns the result.
///
/// # Panics
/// If that takes longer than [`TIMEOUT`]. The message contains `what` and the last error of `look`.
pub async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Result<T, String>) -> T {
    let mut last = String::from("it was never checked");
    let looking = async {
        let mut interval = MIN_POLL_INTERVAL;
        loop {
            match look().await {
                Ok(seen) => return seen,
                Err(complaint) => last = complaint,
            }
            tokio::time::sleep(interval).await;
            interval = MAX_POLL_INTERVAL.min(interval + interval / 4);
        }
    };
    match tokio::time::timeout(TIMEOUT, looking).await {
        Ok(seen) => seen,
        Err(_) => panic!("not reached within {TIMEOUT:?}: {what}. Last state: {last}"),
    }
}

/// Waits for a future that has no time limit of its own.
///
/// # Panics
/// If that takes longer than [`TIMEOUT`]. The message names the caller's line.
#[track_caller]
pub fn within<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let (caller, future) = (Location::caller(), Box::pin(future));
    async move {
        let output = tokio::time::timeout(TIMEOUT, future).await;
        output.unwrap_or_else(|_| panic!("{caller}: not finished within {TIMEOUT:?}"))
    }
}

/// Reports that a test has tested nothing because of this machine, and why. `scripts/test` lists these lines.
pub fn not_tested(why: &str) {
    let line = format!("not tested: {why} [{}]\n", thread::current().name().unwrap_or_default());
    // The output of `eprintln!` is dropped if a test passes.
    io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}
