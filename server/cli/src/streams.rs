//! Writes to the standard streams that block no other task.
//!
//! If nobody reads a stream, only the writer waits. A worker of a queue thus goes on renewing its locks.

use std::io::{self, Write as _};

/// A standard stream of this process.
#[derive(Clone, Copy)]
pub(crate) enum Stream {
    Output,
    Error,
}

impl Stream {
    /// Writes all `bytes`. Once it was polled, the write is completed even if the future is dropped.
    #[expect(clippy::disallowed_methods, reason = "the command line is not simulated")]
    pub(crate) async fn write(self, bytes: Vec<u8>) -> io::Result<()> {
        let write = move || match self {
            Self::Output => io::stdout().write_all(&bytes).and_then(|()| io::stdout().flush()),
            Self::Error => io::stderr().write_all(&bytes),
        };
        tokio::task::spawn_blocking(write).await?
    }
}

/// Same as [`report`](crate::report), but it blocks no other task.
pub(crate) async fn tell(message: &str) {
    // There is no place in which a failure could be reported.
    let _ = Stream::Error.write(format!("quipu: {message}\n").into_bytes()).await;
}
