//! One run of a user's test, in a process of its own. Only there do the counters and random keys of libraries repeat.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use super::coverage::Coverage;
use crate::event::Event;
use crate::recorder::Recorder;
use crate::scenario::Scenario;
use crate::violation::Violation;
use crate::workloads::program::Program;
use crate::{outside, panics, points};

/// Names the directory through which a child gets its task, and returns its report.
const EXCHANGE: &str = "QUIPU_SIMULATION_CHILD";
/// Real time that a run may take, besides ten times its simulated duration.
const TIME_LIMIT: Duration = Duration::from_secs(120);
/// Futures of an unoptimized build are large.
const STACK_BYTES: usize = 64 << 20;

thread_local! {
    /// Number of simulations that this test has begun.
    static BEGUN: Cell<u32> = const { Cell::new(0) };
}

/// One simulation of one test.
pub(super) struct Test {
    /// `None` in a program without a test harness.
    name: Option<String>,
    ordinal: u32,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) violation: Option<Violation>,
    pub(super) events: Vec<Event>,
    pub(super) groups: BTreeMap<u64, String>,
    pub(super) coverage: Coverage,
}

impl Report {
    pub(super) fn trace(&self) -> String {
        let mut trace = String::new();
        for event in &self.events {
            trace += &format!("{event}\n");
        }
        if let Some(violation) = &self.violation {
            trace += &format!("{violation}\n");
        }
        trace
    }
}

impl Test {
    /// In a child, runs `program` and ends the process. `None` if the child is meant for a later simulation of this test.
    pub(super) fn enter(program: Arc<dyn Program>) -> anyhow::Result<Option<Self>> {
        let ordinal = BEGUN.get();
        BEGUN.set(ordinal + 1);
        let Some(exchange) = env::var_os(EXCHANGE).map(PathBuf::from) else {
            let name = thread::current().name().context("call it on the thread of the test")?.to_owned();
            return Ok(Some(Self { name: (name != "main").then_some(name), ordinal }));
        };
        let (wanted, scenario): (u32, _) = serde_json::from_slice(&fs::read(exchange.join("task"))?)?;
        if ordinal != wanted {
            return Ok(None);
        }
        // An empty report shows the parent that the child has reached this simulation, even if it then crashes.
        fs::write(exchange.join("report"), "")?;
        let report = execute(scenario, program)?;
        fs::write(exchange.join("report"), serde_json::to_vec(&report)?)?;
        std::process::exit(0)
    }

    pub(super) fn run(&self, scenario: &Scenario) -> anyhow::Result<Report> {
        self.run_with(scenario, Stdio::null)
    }

    pub(super) fn run_aloud(&self, scenario: &Scenario) -> anyhow::Result<Report> {
        self.run_with(scenario, Stdio::inherit)
    }

    fn run_with(&self, scenario: &Scenario, output: fn() -> Stdio) -> anyhow::Result<Report> {
        let exchange = tempfile::tempdir()?;
        fs::write(exchange.path().join("task"), serde_json::to_vec(&(self.ordinal, scenario))?)?;
        let mut child = Command::new(env::current_exe()?);
        match &self.name {
            Some(name) => child.args([name, "--exact", "--include-ignored", "--nocapture", "--quiet"]),
            None => child.args(env::args_os().skip(1)),
        };
        let status =
            child.env(EXCHANGE, exchange.path()).stdin(Stdio::null()).stdout(output()).stderr(output()).status()?;
        let report = fs::read(exchange.path().join("report")).with_context(|| {
            format!("`{}` did not reach this simulation again ({status}): give it a test of its own", self.command())
        })?;
        let crashed = |_| Report { violation: Some(Violation::new("no-crash", status)), ..Report::default() };
        Ok(serde_json::from_slice(&report).unwrap_or_else(crashed))
    }

    pub(super) fn command(&self) -> String {
        let is_release = profile_directory().is_ok_and(|directory| directory.ends_with("release"));
        let profile = if is_release { " --release" } else { "" };
        self.name.as_ref().map_or(format!("cargo run{profile}"), |name| {
            format!("cargo test{profile} -- --include-ignored --exact {name}")
        })
    }

    /// Creates the directory of a failure, beside the results of the build.
    pub(super) fn directory(&self, seed: u64) -> anyhow::Result<PathBuf> {
        let directory = profile_directory()?
            .join("failures")
            .join(format!("{}-{seed}", self.name.as_deref().unwrap_or("main").replace("::", "-")));
        fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        Ok(directory)
    }
}

/// Returns the directory of this program's cargo profile, such as `target/debug`, or else the program's own directory.
fn profile_directory() -> anyhow::Result<PathBuf> {
    let program = env::current_exe()?;
    // Cargo puts tests at some depth below that directory, and its lock into it.
    let profile = program.ancestors().find(|directory| directory.join(".cargo-lock").exists());
    Ok(profile.or(program.parent()).unwrap_or(Path::new(".")).to_owned())
}

#[expect(clippy::disallowed_methods, reason = "a new thread has new keys for its hash maps, and no runtime")]
fn execute(scenario: Scenario, program: Arc<dyn Program>) -> anyhow::Result<Report> {
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    let log = env::var("QUIPU_LOG").ok().map(|filter| filter.parse()).transpose().context("QUIPU_LOG")?;
    let recorder = Recorder::default();
    let (sender, finished) = mpsc::channel();
    let recording = recorder.clone();
    let limit = TIME_LIMIT + Duration::from_millis(10 * scenario.timing.chaos_ms);
    let finished_program = Arc::clone(&program);
    outside::fix_random_numbers();
    panics::listen(None);
    thread::Builder::new().name("simulation".to_owned()).stack_size(STACK_BYTES).spawn(move || {
        let _surroundings = (outside::stop_clocks(), tracing::dispatcher::set_default(&points::subscriber(log)));
        let run = catch_unwind(AssertUnwindSafe(|| crate::run::run_program(&scenario, &recording, &program)));
        sender.send(run.unwrap_or_default().groups)
    })?;
    let Ok(groups) = finished.recv_timeout(limit) else {
        let details = format!("not within {limit:?}: a task blocks its thread, or loops without waiting");
        return Ok(Report { violation: Some(Violation::new("no-hang", details)), ..Report::default() });
    };
    let record = recorder.record();
    let violation = panics::first().or(record.violations.into_iter().next());
    Ok(Report { violation, events: record.events, groups, coverage: Coverage::of(&finished_program.totals()) })
}
