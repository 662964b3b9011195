//! The process of one node.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

/// Maximum number of bytes from the end of a node's log that an error quotes.
const TAIL_BYTES: u64 = 4096;
/// Maximum number of lines from the end of a node's log that an error quotes.
const TAIL_LINES: usize = 8;

/// A running `quipu serve`. Dropping it kills the process.
pub(super) struct NodeProcess {
    child: Child,
}

impl NodeProcess {
    /// Starts `program` with `arguments`, and appends its output to the file `log`.
    pub(super) fn start(program: &Path, arguments: &[String], log: &Path) -> io::Result<Self> {
        let log = OpenOptions::new().create(true).append(true).open(log)?;
        let mut command = Command::new(program);
        // Variables of this process, such as an address, would be wrong for most nodes.
        let variables = std::env::vars_os().map(|(name, _)| name);
        for name in variables.filter(|name| name.as_encoded_bytes().starts_with(b"QUIPU_")) {
            command.env_remove(name);
        }
        let child = command
            .args(arguments)
            // The node ends when this process does, even if that is killed.
            .arg("--ends-with")
            .arg(std::process::id().to_string())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Ctrl-C on the terminal signals this process only, which then stops its nodes.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self { child })
    }

    /// Returns the process id, until the process was waited for.
    pub(super) fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Sends `signal`.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        // The id cannot belong to another process: the system reuses it only after the child was waited for, and `id`
        // returns `None` from then on.
        match self.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw) {
            Some(pid) => Ok(kill_process(pid, signal)?),
            None => Ok(()),
        }
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub(super) async fn kill(&mut self) -> io::Result<()> {
        self.child.kill().await
    }

    /// Waits until the process has ended. Cancel safe, and may be repeated.
    pub(super) async fn ended(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }
}

/// Returns the last lines of the file at `log`, or the error of reading it.
pub(super) fn tail(log: &PathBuf) -> String {
    let read = || -> io::Result<String> {
        let mut file = File::open(log)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let text = read().unwrap_or_else(|error| format!("(cannot be read: {error})"));
    let lines: Vec<String> = text.lines().map(readable).collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// Returns level and message of a log line in JSON, and any other line as it is.
fn readable(line: &str) -> String {
    let event: Option<serde_json::Value> = serde_json::from_str(line).ok();
    let text = |key| event.as_ref()?.get(key)?.as_str();
    match (text("level"), text("message")) {
        (Some(level), Some(message)) => format!("{level} {message}"),
        _ => line.to_owned(),
    }
}
