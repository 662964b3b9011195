//! A client of the cluster in a process of its own, which reads and prints lines.
//!
//! The process is the test program itself, limited to one test. That test calls
//! [`Program::is_this_process`] first, and then runs an example instead of its story.

use std::env;
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::{Cluster, Node, TIMEOUT};

/// Variable that is set in the process of a program.
const MARKER: &str = "TEST_IS_PROGRAM";

/// A running program. Dropping it kills the process.
pub struct Program {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
    lines: Vec<String>,
}

impl Program {
    /// Returns true in a process that [`Self::start`] has started.
    pub fn is_this_process() -> bool {
        env::var_os(MARKER).is_some()
    }

    /// Starts the test with the full name `test`. It gets `variables`, and the addresses of the nodes in
    /// `QUIPU_BOOTSTRAP`.
    pub fn start(test: &str, cluster: &Cluster, variables: &[(&str, &str)]) -> Self {
        let addresses: Vec<&str> = cluster.nodes().iter().map(Node::address).collect();
        let mut process = Command::new(env::current_exe().expect("the running test's path"))
            // Without `--quiet`, the first line may begin with the test's name.
            .args(["--exact", test, "--include-ignored", "--nocapture", "--quiet"])
            .env(MARKER, "1")
            .env("QUIPU_BOOTSTRAP", addresses.join(","))
            .envs(variables.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the test program can be started");
        let output = BufReader::new(process.stdout.take().expect("the output is a pipe")).lines();
        Self { process, output, lines: Vec::new() }
    }

    /// Writes a line to its input.
    pub async fn send(&mut self, line: &str) {
        let input = self.process.stdin.as_mut().expect("the input is open");
        input.write_all(format!("{line}\n").as_bytes()).await.expect("the program runs");
    }

    /// Closes its input.
    pub fn close_input(&mut self) -> &mut Self {
        self.process.stdin = None;
        self
    }

    /// Lines that begin with one of `prefixes`, among those that were read so far.
    pub fn printed(&self, prefixes: &[&str]) -> Vec<&str> {
        self.lines.iter().map(String::as_str).filter(|line| begins_with(line, prefixes)).collect()
    }

    /// Waits until `count` lines since its start begin with one of `prefixes`.
    pub async fn prints(&mut self, count: usize, prefixes: &[&str]) {
        let mut found = self.printed(prefixes).len();
        while found < count {
            let Some(line) = self.next_line().await else {
                panic!("the program ended after {found} of {count} lines with {prefixes:?}: {:?}", self.lines);
            };
            found += usize::from(begins_with(line, prefixes));
        }
    }

    /// Reads the rest of its output, and waits until the process has ended.
    pub async fn exits(&mut self) -> ExitStatus {
        while self.next_line().await.is_some() {}
        self.process.wait().await.expect("a child can be awaited")
    }

    /// Sends SIGKILL, and reads the rest of its output.
    ///
    /// # Panics
    /// If the process has ended by itself.
    pub async fn kill(&mut self) {
        let status = self.signal(Signal::KILL).exits().await;
        assert!(status.code().is_none(), "the program ended ({status}) before the kill: {:?}", self.lines);
    }

    /// Sends SIGINT, as Ctrl-C does.
    pub fn interrupt(&mut self) -> &mut Self {
        self.signal(Signal::INT)
    }

    /// Sends SIGSTOP: the process is paused until [`Self::goes_on`].
    pub fn pause(&mut self) -> &mut Self {
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT.
    pub fn goes_on(&mut self) -> &mut Self {
        self.signal(Signal::CONT)
    }

    fn signal(&mut self, signal: Signal) -> &mut Self {
        let id = self.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        kill_process(id.expect("the process was not awaited"), signal).expect("a child can be signalled");
        self
    }

    /// Returns `None` at the end of the output.
    async fn next_line(&mut self) -> Option<&str> {
        let Ok(line) = tokio::time::timeout(TIMEOUT, self.output.next_line()).await else {
            panic!("the program printed nothing for {TIMEOUT:?}: {:?}", self.lines);
        };
        self.lines.push(line.expect("the output is text")?);
        self.lines.last().map(String::as_str)
    }
}

fn begins_with(line: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| line.starts_with(prefix))
}
