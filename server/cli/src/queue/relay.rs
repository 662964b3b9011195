//! Passes the output of a worker's programs on to the worker's own streams.
//!
//! Each pipe has a task, which reads it in two phases:
//!
//! 1. Until it has passed on all that the program has written. The worker waits for that before its next job.
//! 2. Until the pipe is closed. A process that the program has left behind may still write, as in `exec > >(tee FILE)`.

use std::io;
use std::os::fd::AsFd;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::streams::Stream;

/// Number of the last bytes of a stream that are searched for its last line.
const TAIL_BYTES: usize = 1 << 10;

/// Maximum size of one read of a pipe, in bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// The tasks of all pipes. Each has a receiver of the channel, which carries nothing.
#[derive(Default)]
pub(super) struct Relays(watch::Sender<()>);

/// The handle of one pipe's task.
pub(super) struct Relay {
    program_has_ended: CancellationToken,
    /// The result of the first phase; `None` until it has ended.
    passed: watch::Receiver<Option<Passed>>,
}

/// The result of passing a stream on.
#[derive(Clone, Default)]
pub(super) struct Passed {
    /// The last bytes of the stream.
    tail: Vec<u8>,
    /// The kind of the first error of a write. All later bytes are discarded.
    pub(super) error: Option<io::ErrorKind>,
}

impl Relays {
    /// Begins to write the content of `pipe` to `stream`.
    #[expect(clippy::disallowed_methods, reason = "the command line is not simulated")]
    pub(super) fn start(&self, mut pipe: impl AsyncRead + AsFd + Unpin + Send + 'static, stream: Stream) -> Relay {
        let is_open = self.0.subscribe();
        let program_has_ended = CancellationToken::new();
        let has_ended = program_has_ended.clone();
        let (result, passed) = watch::channel(None);
        tokio::spawn(async move {
            let mut passed = Passed::default();
            passed.copy(&mut pipe, stream, &has_ended).await;
            let unread = rustix::io::ioctl_fionread(&pipe).unwrap_or(0);
            let never = CancellationToken::new();
            passed.copy((&mut pipe).take(unread), stream, &never).await;
            result.send_replace(Some(passed.clone()));

            passed.copy(pipe, stream, &never).await;
            drop(is_open);
        });
        Relay { program_has_ended, passed }
    }

    /// Waits until all pipes are closed, and their content is passed on.
    pub(super) async fn closed(&self) {
        self.0.closed().await;
    }
}

impl Relay {
    /// Waits until all that the program has written is passed on. The program must have ended, or have been killed.
    pub(super) async fn flush(&mut self) -> Passed {
        self.program_has_ended.cancel();
        let passed = self.passed.wait_for(Option::is_some).await;
        passed.ok().and_then(|passed| passed.clone()).unwrap_or_default()
    }
}

impl Passed {
    /// Returns the last line that is not blank; empty if there is none.
    pub(super) fn last_line(&self) -> String {
        let tail = String::from_utf8_lossy(&self.tail);
        let line = tail.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default();
        line.replace(char::is_control, " ")
    }

    /// Writes the content of `pipe` to `stream`, up to its end or until `stop` is cancelled.
    async fn copy(&mut self, mut pipe: impl AsyncRead + Unpin, stream: Stream, stop: &CancellationToken) {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Some(Ok(length @ 1..)) = stop.run_until_cancelled(pipe.read(&mut buffer)).await {
            let bytes = &buffer[..length];
            self.tail.extend_from_slice(bytes);
            self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
            if self.error.is_none() {
                self.error = stream.write(bytes.to_vec()).await.err().map(|error| error.kind());
            }
        }
    }
}
