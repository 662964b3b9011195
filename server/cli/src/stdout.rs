//! State of standard output and its reader.
//!
//! The reader of a pipe may end first, as `head` does. [`closed`] completes then, even if nothing
//! is written. [`unread_bytes`] is the number of bytes that the reader has not read yet.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use quipu_admin::failure::Failure;
use rustix::fs::FileType;
use tokio::io::Interest;
use tokio::net::unix::pipe;

/// Runs `work` to its end, or until standard output is closed.
pub(crate) async fn unless_closed(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    tokio::select! {
        biased;
        done = work => done,
        () = closed() => Err(Failure::OutputClosed),
    }
}

/// Completes once standard output has no reader. Never completes for a file.
pub(crate) async fn closed() {
    reader_gone(io::stdout().as_fd()).await;
}

/// Number of bytes in the pipe that is standard output; 0 if it is not a pipe.
pub(crate) fn unread_bytes() -> u64 {
    unread(io::stdout().as_fd())
}

/// Completes once the reader of `output` has closed it. Never completes if `output` cannot be watched.
async fn reader_gone(output: BorrowedFd<'_>) {
    // A duplicate of a descriptor shares its blocking mode. The mode must stay blocking for the program's writes. The
    // unchecked constructor leaves it so, and a wait for readiness works in either mode.
    let watched = output.try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked);
    // Files cannot be watched.
    if let Ok(watched) = watched {
        // A closed pipe shows as an error, a closed socket or terminal as a hang-up.
        while let Ok(ready) = watched.ready(Interest::READABLE | Interest::ERROR).await {
            if ready.is_read_closed() || ready.is_error() {
                return;
            }
        }
    }
    std::future::pending::<()>().await;
}

fn unread(output: BorrowedFd<'_>) -> u64 {
    let is_pipe = rustix::fs::fstat(output).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
    if is_pipe { rustix::io::ioctl_fionread(output).unwrap_or_default() } else { 0 }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn pipe_counts_as_closed_once_its_reader_is_gone() {
        for held in [&b""[..], b"one\n"] {
            let (reader, mut writer) = io::pipe().expect("a pipe");
            writer.write_all(held).expect("the pipe has space");
            let mut gone = Box::pin(reader_gone(writer.as_fd()));
            assert!(gone.as_mut().now_or_never().is_none(), "it has a reader");
            drop(reader);
            gone.await;
        }
    }

    #[test]
    fn unread_bytes_are_counted_in_pipes_only() {
        let (mut reader, mut writer) = io::pipe().expect("a pipe");
        writer.write_all(b"one\ntwo\n").expect("the pipe has space");
        assert_eq!(unread(writer.as_fd()), 8);
        reader.read_exact(&mut [0; 3]).expect("there is more");
        assert_eq!(unread(writer.as_fd()), 5);
        drop(reader);
        assert_eq!(unread(writer.as_fd()), 5, "bytes without a reader stay unread");
        let file = tempfile_of(b"one\n");
        assert_eq!(unread(file.as_fd()), 0, "a file keeps what is written");
    }

    fn tempfile_of(content: &[u8]) -> std::fs::File {
        let path = std::env::temp_dir().join(format!("quipu-unread-{}", std::process::id()));
        let mut file = std::fs::File::create(&path).expect("a file");
        std::fs::remove_file(&path).expect("it is there");
        file.write_all(content).expect("the disk has space");
        file
    }
}
