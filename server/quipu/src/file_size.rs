//! The limit on the size of a file (`ulimit -f`). By default, the kernel kills a process that exceeds it with SIGXFSZ,
//! without a message.

use std::io;

use rustix::process::{Resource, Signal, getrlimit};
use tokio::signal::unix::{SignalKind, signal};

/// The process may not write a file of the size of a segment.
#[derive(Debug, thiserror::Error)]
#[error(
    "this process may write files of at most {limit} bytes, and a segment of the journal has {segment_bytes}: raise the \
     limit (`ulimit -f`, or LimitFSIZE in systemd), or lower journal.segment_bytes"
)]
pub(crate) struct LimitTooLow {
    limit: u64,
    segment_bytes: u64,
}

/// Checks that the journal fits the limit.
pub(crate) fn check(segment_bytes: u64) -> Result<(), LimitTooLow> {
    match getrlimit(Resource::Fsize).current {
        Some(limit) if limit < segment_bytes => Err(LimitTooLow { limit, segment_bytes }),
        _ => Ok(()),
    }
}

/// Lets a write beyond the limit fail with "File too large", like other errors of a disk.
pub(crate) fn fail_writes_beyond_limit() -> io::Result<()> {
    // Tokio keeps the signal handler installed after its stream is dropped.
    signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).map(drop)
}
