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
use tokio::process::{Child, Command};

use super::relay::{Relay, Relays};
use crate::streams::Stream;

/// Maximum size of a key that the program gets, in bytes. A system limits the size of a process's environment.
const MAX_KEY_BYTES: usize = 4 << 10;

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

/// The streams of a program, on their way to those of the worker.
pub(super) struct Output {
    pub(super) stdout: Relay,
    pub(super) stderr: Relay,
}

impl Program {
    /// Starts `command`, a program and its arguments, for `job`.
    pub(super) fn start(command: &[OsString], queue: &Queue, job: &Job, relays: &Relays) -> io::Result<(Self, Output)> {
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
        let mut child = command.spawn()?;
        let output = Output {
            stdout: relays.start(child.stdout.take().expect("standard output is a pipe"), Stream::Output),
            stderr: relays.start(child.stderr.take().expect("standard error is a pipe"), Stream::Error),
        };
        let group = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        Ok((Self { child, group }, output))
    }

    /// Waits for the program's end.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        if status.success() {
            self.group = None;
        }
        Ok(status)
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

/// Describes the end of a program in a few words, such as `exit code 1`.
pub(super) fn summary_of(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => status.to_string(),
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
