//! The signals that stop a command which runs without an end.

use tokio::signal::unix::{SignalKind, signal};

use super::exit::{Exit, Failure};

/// Runs `work` until it ends, or until SIGINT or SIGTERM arrives, which counts as success.
pub(super) async fn until_stopped(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let listen = |kind| signal(kind).map_err(|error| Failure::new(Exit::Failed, &error));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    tokio::select! {
        outcome = work => outcome,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}
