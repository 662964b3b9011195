//! Runs of the `quipu` command, with everything that a script can observe.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::pty::{self, OpenptFlags};
use tokio::io::AsyncWriteExt;

use crate::binary::{scratch, variables_of_quipu};
use crate::{TIMEOUT, quipu};

/// A `quipu` command that has not started.
pub struct Command {
    line: String,
    command: tokio::process::Command,
    input: Vec<u8>,
    /// The user's side of the terminal that is standard input, if there is one. It stays open while the command runs.
    terminal: Option<File>,
    timeout: Duration,
}

impl Command {
    /// `quipu` with these arguments and no cluster in its environment.
    pub fn new<I: IntoIterator<Item = A>, A: AsRef<OsStr>>(arguments: I) -> Self {
        Self::program(quipu(), arguments)
    }

    /// Like [`new`](Self::new), for another program of this project.
    pub fn program<I: IntoIterator<Item = A>, A: AsRef<OsStr>>(path: impl AsRef<Path>, arguments: I) -> Self {
        let mut command = tokio::process::Command::new(path.as_ref());
        for name in variables_of_quipu() {
            command.env_remove(name);
        }
        // Hides the developer's profiles. A test that saves profiles sets a directory of its own.
        command.env("XDG_CONFIG_HOME", scratch().join("no-profiles"));
        command.args(arguments);
        Self::of(&path.as_ref().file_name().unwrap_or_default().to_string_lossy(), command)
    }

    /// A prepared process of any program. Messages call it `name`.
    pub(crate) fn of(name: &str, mut command: tokio::process::Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let words = command.as_std().get_args().map(|word| word.to_string_lossy().into_owned());
        let line = std::iter::once(name.to_owned()).chain(words).collect::<Vec<_>>().join(" ");
        Self { line, command, input: Vec::new(), terminal: None, timeout: TIMEOUT }
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.command.env(name, value);
        self
    }

    /// Sets the standard input. It is empty by default.
    #[must_use]
    pub fn input(mut self, input: impl AsRef<[u8]>) -> Self {
        self.input = input.as_ref().to_owned();
        self
    }

    /// Makes standard input a terminal, on which a user types `text`.
    #[must_use]
    pub fn typing(mut self, text: &str) -> Self {
        let keyboard = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a pseudo-terminal");
        pty::grantpt(&keyboard).expect("it is new");
        pty::unlockpt(&keyboard).expect("it is new");
        let path = pty::ptsname(&keyboard, Vec::new()).expect("it has a device");
        let device = rustix::fs::open(&path, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty());
        self.command.stdin(device.expect("its device can be opened"));
        let keyboard = self.terminal.insert(File::from(keyboard));
        keyboard.write_all(text.as_bytes()).expect("a terminal buffers a line");
        self
    }

    /// Sets the time that [`Self::run`] waits for its end. Default: [`TIMEOUT`].
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Runs it and waits for its end.
    ///
    /// # Panics
    /// If it does not end within its [timeout](Self::timeout).
    pub async fn run(mut self) -> Finished {
        let mut child = self.command.spawn().unwrap_or_else(|error| panic!("{}: {error}", self.line));
        let pipe = child.stdin.take();
        let feed = async move {
            let Some(mut stdin) = pipe else { return };
            // A command that refuses its arguments never reads its input.
            let _ = stdin.write_all(&self.input).await;
        };
        let running = async { tokio::join!(feed, child.wait_with_output()).1 };
        let output = tokio::time::timeout(self.timeout, running)
            .await
            .unwrap_or_else(|_| panic!("`{}` did not end within {:?}", self.line, self.timeout))
            .expect("a child can be awaited");
        Finished {
            line: self.line,
            code: output.status.code(),
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs it and asserts that it succeeded.
    pub async fn succeeds(self) -> Finished {
        self.run().await.exits_with(0)
    }

    /// Runs it and asserts that it was refused (exit code 1).
    pub async fn is_refused(self) -> Finished {
        self.run().await.exits_with(1)
    }

    /// Starts the process, without input, and returns it.
    pub fn spawn(mut self) -> tokio::process::Child {
        self.command.stdin(Stdio::null());
        self.spawn_fed()
    }

    /// Starts the process and returns it. The test writes its input.
    pub fn spawn_fed(mut self) -> tokio::process::Child {
        self.command.spawn().unwrap_or_else(|error| panic!("{}: {error}", self.line))
    }
}

/// A command that has ended.
pub struct Finished {
    line: String,
    code: Option<i32>,
    stdout: Vec<u8>,
    stderr: String,
}

impl Finished {
    /// Asserts the exit code.
    #[must_use]
    pub fn exits_with(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "the exit code of {self}");
        self
    }

    /// Asserts the exact standard output.
    pub fn prints(self, expected: impl AsRef<[u8]>) -> Self {
        let expected = expected.as_ref();
        assert!(
            self.stdout == expected,
            "expected on standard output: {:?}\n{self}",
            String::from_utf8_lossy(expected)
        );
        self
    }

    /// Asserts that standard error contains `part` and standard output is empty.
    pub fn complains_of(self, part: &str) -> Self {
        assert!(self.stdout.is_empty(), "a refusal prints nothing to standard output: {self}");
        self.mentions(part)
    }

    /// Asserts that standard error contains `part`.
    pub fn mentions(self, part: &str) -> Self {
        assert!(self.stderr.contains(part), "standard error lacks {part:?}: {self}");
        self
    }

    /// Asserts that standard output contains `part`.
    #[track_caller]
    pub fn shows(self, part: &str) -> Self {
        assert!(self.text().contains(part), "{part:?} is missing in {self}");
        self
    }

    /// Exit code. `None` if a signal ended the process.
    pub fn code(&self) -> Option<i32> {
        self.code
    }

    /// Standard output.
    pub fn bytes(&self) -> &[u8] {
        &self.stdout
    }

    /// Standard output as text.
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).expect("text on standard output")
    }

    /// Standard error.
    pub fn stderr(&self) -> &str {
        &self.stderr
    }

    /// The command line.
    pub(crate) fn line(&self) -> &str {
        &self.line
    }

    /// Standard output as one JSON value.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.stdout).unwrap_or_else(|error| panic!("no JSON: {error}: {self}"))
    }
}

impl std::fmt::Display for Finished {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { line, code, stdout, stderr } = self;
        write!(f, "`{line}` → {code:?}\nstdout: {:?}\nstderr: {stderr}", String::from_utf8_lossy(stdout))
    }
}
