//! The processes of the candidates, and their states according to the lines that they print.

use std::process::Stdio;

use futures_util::future::select_all;
use quipu_admin::failure::Failure;
use quipu_cli::report;
use quipu_sdk::LogName;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::super::cluster::program;
use super::candidate::{LEADS, LOST, STANDBY};

/// The running candidates of one log. Dropping it kills them.
pub(super) struct Candidates {
    log: LogName,
    session_ms: u64,
    addresses: Vec<String>,
    /// Number of processes that were started so far.
    started: u64,
    running: Vec<Candidate>,
}

/// The process of a candidate. Dropping it kills the process.
pub(super) struct Candidate {
    name: String,
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Starting,
    Standby,
    Leader { epoch: u64 },
}

impl Candidates {
    pub(super) fn new(log: LogName, session_ms: u64, addresses: Vec<String>) -> Self {
        Self { log, session_ms, addresses, started: 0, running: Vec::new() }
    }

    /// Starts another candidate.
    pub(super) fn start(&mut self) -> Result<(), Failure> {
        self.started += 1;
        let name = format!("candidate-{}", self.started);
        let mut child = Command::new(program()?)
            .args(["candidate", self.log.as_str(), name.as_str()])
            .arg(self.session_ms.to_string())
            .args(&self.addresses)
            // The candidate ends when this process does, even if that is killed.
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // Ctrl-C on the terminal signals this process only.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| Failure::system(format_args!("start {name}"), &error))?;
        let lines = BufReader::new(child.stdout.take().expect("standard output is a pipe")).lines();
        self.running.push(Candidate { name, child, lines, role: Role::Starting });
        Ok(())
    }

    /// Returns true if one candidate leads under `epoch`, and all others campaign.
    pub(super) fn are_led_under(&self, epoch: u64) -> bool {
        let mut others = self.running.iter().map(|candidate| candidate.role).filter(|role| *role != Role::Standby);
        others.next() == Some(Role::Leader { epoch }) && others.next().is_none()
    }

    /// Returns true if a candidate leads.
    pub(super) fn have_leader(&self) -> bool {
        self.running.iter().any(Candidate::leads)
    }

    /// Removes the leader, whose process continues. Requires [`have_leader`](Self::have_leader).
    pub(super) fn remove_leader(&mut self) -> Candidate {
        let at = self.running.iter().position(Candidate::leads).expect("a candidate leads");
        self.running.remove(at)
    }

    /// Waits for the next line of any candidate. Fails if one has ended. Cancel safe.
    pub(super) async fn receive(&mut self) -> Result<(), Failure> {
        select_all(self.running.iter_mut().map(|candidate| Box::pin(candidate.receive()))).await.0
    }

    /// Kills all candidates, and waits until they have ended.
    pub(super) async fn kill(self) -> Result<(), Failure> {
        for candidate in self.running {
            candidate.kill().await?;
        }
        Ok(())
    }
}

impl Candidate {
    pub(super) fn signal(&self, signal: Signal) -> Result<(), Failure> {
        // The system does not reuse the id before the process was waited for.
        let pid = self.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let sent = pid.map_or(Ok(()), |pid| kill_process(pid, signal)).map_err(std::io::Error::from);
        sent.map_err(|error| Failure::system(format_args!("signal {}", self.name), &error))
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub(super) async fn kill(mut self) -> Result<(), Failure> {
        let killed = self.child.kill().await;
        killed.map_err(|error| Failure::system(format_args!("kill {}", self.name), &error))
    }

    fn leads(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    async fn receive(&mut self) -> Result<(), Failure> {
        let name = &self.name;
        let line = self.lines.next_line().await;
        let line = line.map_err(|error| Failure::system(format_args!("read the output of {name}"), &error))?;
        let line = line.ok_or_else(|| Failure::Refused(format!("{name} has ended")))?;
        self.role = if let Some(epoch) = line.strip_prefix(LEADS).and_then(|epoch| epoch.parse().ok()) {
            Role::Leader { epoch }
        } else if line.starts_with(LOST) {
            report(&format!("{name} has {line}"));
            Role::Standby
        } else if line == STANDBY {
            Role::Standby
        } else {
            return Err(Failure::Refused(format!("{name} has printed the unknown line {line:?}")));
        };
        Ok(())
    }
}
