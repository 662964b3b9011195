//! One run of the program that `quipu queue work` starts for a job.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};

use quipu_sdk::{Job, Queue};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

/// Maximum size of a key that the program gets, in bytes. A system limits the size of a process's environment.
const MAX_KEY_BYTES: usize = 4 << 10;

/// Number of the last bytes of standard error that are searched for the reason of a failure.
const ERROR_TAIL_BYTES: usize = 1 << 10;

/// A running program. Unless it has succeeded, dropping it kills the program and the processes that it has started. They
/// would otherwise run beside the job's next attempt.
///
/// It has a process group of its own, so that Ctrl-C reaches only the worker, which lets its jobs finish.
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
}

impl Program {
    /// Starts `command`, a program and its arguments, for `job`.
    pub(super) fn start(command: &[OsString], queue: &Queue, job: &Job) -> io::Result<Self> {
        let (program, arguments) = command.split_first().expect("the command line requires a program");
        let mut command = Command::new(program);
        let input = file_with(job.value.as_deref().unwrap_or_default())?;
        command.args(arguments).stdin(input).stderr(Stdio::piped()).process_group(0);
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

    /// Passes the program's standard error on, and waits for its end.
    pub(super) async fn wait(&mut self) -> io::Result<Exit> {
        let mut stderr = self.child.stderr.take().expect("standard error is a pipe");
        let mut tail = Vec::new();
        let mut buffer = [0; 8 << 10];
        let mut is_open = true;
        // A process that the program has left behind may keep the pipe open. So the end of the pipe is not awaited, but its
        // content is read before the program's end is noticed.
        let status = loop {
            tokio::select! {
                biased;
                read = stderr.read(&mut buffer), if is_open => match read {
                    Ok(0) | Err(_) => is_open = false,
                    Ok(length) => pass_on(&buffer[..length], &mut tail).await,
                },
                status = self.child.wait() => break status?,
            }
        };
        if status.success() {
            self.group = None;
        }
        let tail = String::from_utf8_lossy(&tail);
        let last_error = tail.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default();
        Ok(Exit { status, last_error: last_error.replace(char::is_control, " ") })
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

/// Writes `bytes` to standard error, and keeps the last ones in `tail`.
async fn pass_on(bytes: &[u8], tail: &mut Vec<u8>) {
    tail.extend_from_slice(bytes);
    tail.drain(..tail.len().saturating_sub(ERROR_TAIL_BYTES));
    write_to_standard_error(bytes.to_vec()).await;
}

/// Writes `bytes` to standard error. If nobody reads that, only the caller waits, and the locks of all jobs are still renewed.
#[expect(clippy::disallowed_methods, reason = "the command line is not simulated")]
pub(super) async fn write_to_standard_error(bytes: Vec<u8>) {
    // No job depends on the outcome.
    let _ = tokio::task::spawn_blocking(move || io::stderr().write_all(&bytes)).await;
}
