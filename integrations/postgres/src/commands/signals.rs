//! The signals that would end a command.

use tokio::signal::unix::{SignalKind, signal};

use super::exit::{Exit, Failure};

/// Runs `work` until it ends, or until SIGINT or SIGTERM arrives, which counts as success.
pub(super) async fn until_stopped(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let listen = |kind| signal(kind).map_err(|error| Failure::new(Exit::Failed, &error));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    tokio::select! {
        outcome = work => outcome,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// Lets a write beyond the limit on file sizes (`ulimit -f`) fail with "File too large". By default, the kernel ends
/// the process without a message.
pub fn fail_writes_beyond_limit() {
    // The handler stays installed without its stream.
    if let Err(error) = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw())) {
        tracing::warn!(%error, "cannot handle SIGXFSZ, so a limit on file sizes would end this process");
    }
}
