//! One run of the program that `quipu queue work` starts for a job.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};

use quipu_sdk::{Job, Queue};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio_util::sync::CancellationToken;

use crate::streams::Stream;

/// Maximum size of a key that the program gets, in bytes. A system limits the size of a process's environment.
const MAX_KEY_BYTES: usize = 4 << 10;

/// Number of the last bytes of standard error that are searched for the reason of a failure.
const ERROR_TAIL_BYTES: usize = 1 << 10;

/// Maximum size of one read of a program's output, in bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// A running program. Unless it has succeeded, dropping it kills the program and the processes that it has started. They
/// would otherwise run beside the job's next attempt.
///
/// It has a process group of its own, so that Ctrl-C reaches only the worker, which lets its jobs finish. Its output goes
/// through the worker, so that a closed terminal does not make it fail after it has done its work.
pub(super) struct Program {
    child: Child,
    /// Its process group; `None` once that needs no killing.
    group: Option<Pid>,
}

/// The end of a program.
pub(super) struct Exit {
    pub(super) status: ExitStatus,
    /// The last line that it has written to standard error; empty if there is none.
    last_error: String,
    /// The reason why a part of its standard output was discarded, if one was.
    pub(super) output_error: Option<io::Error>,
}

/// The result of passing one of a program's streams on.
#[derive(Default)]
struct Passed {
    /// The last bytes of the stream.
    tail: Vec<u8>,
    /// The first error of a write.
    error: Option<io::Error>,
}

impl Program {
    /// Starts `command`, a program and its arguments, for `job`.
    pub(super) fn start(command: &[OsString], queue: &Queue, job: &Job) -> io::Result<Self> {
        let (program, arguments) = command.split_first().expect("the command line requires a program");
        let mut command = Command::new(program);
        let input = file_with(job.value.as_deref().unwrap_or_default())?;
        command.args(arguments).stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        command.env("JOB_LOG", queue.log().as_str());
        command.env("JOB_QUEUE", queue.name().as_str());
        command.env("JOB_OFFSET", job.offset.to_string());
        command.env("JOB_ATTEMPT", job.attempt().to_string());
        match job.key.as_ref().filter(|key| key.len() <= MAX_KEY_BYTES && !key.contains(&0)) {
            Some(key) => command.env("JOB_KEY", OsStr::from_bytes(key)),
            None => command.env_remove("JOB_KEY"),
        };
        let child = command.spawn()?;
        let group = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        Ok(Self { child, group })
    }

    /// Passes the program's output on, and waits for its end.
    pub(super) async fn wait(&mut self) -> io::Result<Exit> {
        let stdout = self.child.stdout.take().expect("standard output is a pipe");
        let stderr = self.child.stderr.take().expect("standard error is a pipe");
        let has_ended = CancellationToken::new();
        let end = async {
            let _announcement = has_ended.drop_guard_ref();
            self.child.wait().await
        };
        let (status, output, errors) =
            tokio::join!(end, pass_on(stdout, Stream::Output, &has_ended), pass_on(stderr, Stream::Error, &has_ended));
        let tail = String::from_utf8_lossy(&errors.tail);
        let last_error = tail.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default();
        let last_error = last_error.replace(char::is_control, " ");
        Ok(Exit { last_error, output_error: output.error, ..self.on_end(status?) })
    }

    /// Returns the program's end, if it has ended. It may have, while [`wait`](Self::wait) waits for a reader of its output.
    pub(super) fn exit(&mut self) -> io::Result<Option<Exit>> {
        Ok(self.child.try_wait()?.map(|status| self.on_end(status)))
    }

    fn on_end(&mut self, status: ExitStatus) -> Exit {
        if status.success() {
            self.group = None;
        }
        Exit { status, last_error: String::new(), output_error: None }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if let Some(group) = self.group {
            // The processes may have ended by themselves.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

impl Exit {
    /// Describes the end in a few words, such as `exit code 1`.
    pub(super) fn summary(&self) -> String {
        match (self.status.code(), self.status.signal()) {
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(signal)) => format!("killed by signal {signal}"),
            (None, None) => self.status.to_string(),
        }
    }

    /// Describes the end for a dead letter, with the program's last words.
    pub(super) fn reason(&self) -> String {
        if self.last_error.is_empty() { self.summary() } else { format!("{}: {}", self.summary(), self.last_error) }
    }
}

/// Returns a file in memory that contains `value`. Through a pipe, a program would get a part of its job and a normal end of
/// input if the worker died.
fn file_with(value: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("job", MemfdFlags::CLOEXEC)?);
    file.write_all(value)?;
    file.rewind()?;
    Ok(file)
}

/// Writes all that a program has written into `pipe` to `stream`.
///
/// A process that the program has left behind may keep the pipe open. So once the program `has_ended`, only the pipe's present
/// content is read.
async fn pass_on(mut pipe: impl AsyncRead + AsFd + Unpin, stream: Stream, has_ended: &CancellationToken) -> Passed {
    let mut passed = Passed::default();
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Some(Ok(length @ 1..)) = has_ended.run_until_cancelled(pipe.read(&mut buffer)).await {
        passed.write(stream, buffer[..length].to_vec()).await;
    }
    let unread = rustix::io::ioctl_fionread(&pipe).unwrap_or(0);
    let mut rest = Vec::new();
    if unread > 0 && pipe.take(unread).read_to_end(&mut rest).await.is_ok() {
        passed.write(stream, rest).await;
    }
    passed
}

impl Passed {
    /// Writes `bytes` to `stream`, unless an earlier write has failed.
    async fn write(&mut self, stream: Stream, bytes: Vec<u8>) {
        self.tail.extend_from_slice(&bytes);
        self.tail.drain(..self.tail.len().saturating_sub(ERROR_TAIL_BYTES));
        if self.error.is_none() {
            self.error = stream.write(bytes).await.err();
        }
    }
}
