//! Runs the user's blocking code beside the async runtime, and passes bytes between the two.

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::{Buf as _, Bytes};
use quipu_protocol::environment::Environment;
use tokio::sync::mpsc::error::{TryRecvError, TrySendError};
use tokio::sync::{Semaphore, mpsc, oneshot};

/// Number of chunks that a pipe holds.
const PIPE_CHUNKS: usize = 4;

/// Starts `job`. The future returns its result; `None` if it has panicked.
pub(super) fn start<T, J>(environment: &Environment, job: J) -> impl Future<Output = Option<T>> + use<T, J>
where
    T: Send + 'static,
    J: FnOnce() -> T + Send + 'static,
{
    let (sender, result) = oneshot::channel();
    environment.tasks.spawn_blocking("state-machine", Box::new(move || drop(sender.send(job()))));
    async { result.await.ok() }
}

/// Same as [`start`], but may block the calling task, which must have nothing else to do.
pub(super) async fn in_place<T: Send + 'static>(
    environment: &Environment,
    job: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let mut job = Some(job);
    let mut result = None;
    environment
        .tasks
        .block_in_place(&mut || result = job.take().and_then(|job| catch_unwind(AssertUnwindSafe(job)).ok()));
    match job {
        Some(job) => start(environment, job).await,
        None => result,
    }
}

/// Creates a channel for bytes between a blocking job and an async task. In an environment without threads the two
/// cannot run at the same time, so the channel is unbounded there.
pub(super) fn pipe(environment: &Environment) -> (mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>) {
    mpsc::channel(if environment.tasks.has_threads() { PIPE_CHUNKS } else { Semaphore::MAX_PERMITS })
}

/// A job's end of a pipe to a task.
pub(super) struct PipeWriter(pub(super) mpsc::Sender<Bytes>);

impl Write for PipeWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(Self::CHUNK_BYTES)];
        let is_sent = match self.0.try_send(Bytes::copy_from_slice(chunk)) {
            Err(TrySendError::Full(chunk)) => self.0.blocking_send(chunk).is_ok(),
            sent => sent.is_ok(),
        };
        if is_sent { Ok(chunk.len()) } else { Err(io::Error::new(io::ErrorKind::BrokenPipe, "the upload has ended")) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl PipeWriter {
    /// Largest chunk.
    pub(super) const CHUNK_BYTES: usize = 256 << 10;
}

/// A job's end of a pipe from a task. An empty chunk marks the end: without it, the bytes are incomplete.
pub(super) struct PipeReader {
    chunks: mpsc::Receiver<Bytes>,
    chunk: Bytes,
    is_at_end: bool,
}

impl PipeReader {
    pub(super) const fn new(chunks: mpsc::Receiver<Bytes>) -> Self {
        Self { chunks, chunk: Bytes::new(), is_at_end: false }
    }
}

impl Read for PipeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && !self.is_at_end {
            let chunk = match self.chunks.try_recv() {
                Err(TryRecvError::Empty) => self.chunks.blocking_recv(),
                received => received.ok(),
            };
            self.chunk = chunk.ok_or_else(|| io::Error::other("the download of the checkpoint has failed"))?;
            self.is_at_end = self.chunk.is_empty();
        }
        let length = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_pipe_is_an_error_and_no_short_state() {
        let read = |chunks: &[&'static str]| {
            let (sender, receiver) = mpsc::channel(PIPE_CHUNKS);
            chunks.iter().for_each(|chunk| sender.try_send(Bytes::from(*chunk)).unwrap());
            drop(sender);
            io::read_to_string(PipeReader::new(receiver)).ok()
        };
        assert_eq!(read(&["ab", "c", ""]).as_deref(), Some("abc"));
        assert_eq!(read(&["ab", "c"]), None);
    }
}
