//! One run in this process, whose result is always recorded.
//!
//! `one` is started by parent processes; people use `replay`. A panic anywhere, even in a task,
//! breaks a promise like any other. It is written to a file at once, so that the parent learns of
//! it even if the process dies.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use quipu_simulation::bundle::{self, Bundle};
use quipu_simulation::history::{History, Operation};
use quipu_simulation::recorder::{Record, Recorder};
use quipu_simulation::run::run_into;
use quipu_simulation::scenario::Scenario;
use quipu_simulation::{outside, panics, points};
use rustix::process::{Resource, Rlimit, Signal};
use rustix::time::{ClockId, clock_gettime};
use twox_hash::XxHash3_64;

use super::outcome::Outcome;

/// Run one seed and write its result to a file, for the parent process.
#[derive(Debug, Args)]
pub(crate) struct OneArguments {
    seed: u64,
    /// Run this scenario instead of the seed's own.
    #[arg(long, value_name = "FILE")]
    scenario: Option<PathBuf>,
    /// Write the result here, as JSON.
    #[arg(long, value_name = "FILE")]
    outcome: PathBuf,
    /// Write the first panic here, as soon as it happens.
    #[arg(long, value_name = "FILE")]
    panic: PathBuf,
    /// Write the trace here, followed by every call with its answer.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Keep the bundle of a failure in this directory, under its own name.
    #[arg(long, value_name = "DIR")]
    failures: Option<PathBuf>,
    /// Commit that the bundle names.
    #[arg(long)]
    commit: Option<String>,
    /// End the process after this much processor time.
    #[arg(long, value_name = "SECONDS")]
    cpu_seconds: u64,
}

pub(crate) fn run(arguments: OneArguments) -> anyhow::Result<ExitCode> {
    // Without its parent, no process reads the outcome.
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    let limit = Some(arguments.cpu_seconds);
    rustix::process::setrlimit(Resource::Cpu, Rlimit { current: limit, maximum: None })?;
    let scenario = load(Some(arguments.seed), arguments.scenario.as_deref())?;
    points::install(None);
    let mut finished = execute(&scenario, &Recorder::default(), Some(arguments.panic));
    if let Some(file) = arguments.trace {
        fs::write(file, finished.evidence())?;
    }
    if let Some(failures) = arguments.failures.filter(|_| !finished.outcome.violations.is_empty()) {
        let directory = failures.join(bundle::name(scenario.seed, &finished.outcome.violations));
        finished.write_bundle(&scenario, arguments.commit.as_deref(), &directory)?;
        finished.outcome.bundle = Some(directory);
    }
    // Renamed, so that a parent reads a complete file or none.
    let partial = arguments.outcome.with_extension("partial");
    fs::write(&partial, serde_json::to_string(&finished.outcome)?)?;
    fs::rename(partial, arguments.outcome)?;
    Ok(ExitCode::SUCCESS)
}

/// The scenario of `file` or, without one, of the seed.
pub(crate) fn load(seed: Option<u64>, file: Option<&Path>) -> anyhow::Result<Scenario> {
    let Some(file) = file else {
        return Ok(Scenario::draw(seed.context("missing seed: give a seed or --scenario")?));
    };
    let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let scenario: Scenario =
        serde_json::from_str(&text).with_context(|| format!("{} is not a scenario", file.display()))?;
    anyhow::ensure!(scenario.nodes > 0, "{} has 0 nodes: a scenario needs at least 1", file.display());
    if let Some(seed) = seed.filter(|seed| *seed != scenario.seed) {
        anyhow::bail!("{} is a scenario of seed {}, not of seed {seed}", file.display(), scenario.seed);
    }
    Ok(scenario)
}

/// A finished run.
pub(crate) struct FinishedRun {
    pub(crate) outcome: Outcome,
    pub(crate) record: Record,
    operations: Vec<Operation>,
    groups: BTreeMap<u64, String>,
}

impl FinishedRun {
    /// Everything in which two runs of one scenario have to agree: events and calls, one per line.
    fn evidence(&self) -> String {
        let calls = self.operations.iter().map(|operation| format!("{operation:?}\n"));
        self.record.trace() + &calls.collect::<String>()
    }

    pub(crate) fn write_bundle(&self, scenario: &Scenario, commit: Option<&str>, to: &Path) -> anyhow::Result<()> {
        let bundle = Bundle {
            scenario,
            commit,
            events: &self.record.events,
            operations: &self.operations,
            groups: &self.groups,
            violations: &self.outcome.violations,
        };
        bundle.write(to).with_context(|| format!("cannot write {}", to.display()))
    }
}

/// Runs a scenario and records it in `recorder`. Works once in a process. The first panic is
/// written to `note` as soon as it happens.
pub(crate) fn execute(scenario: &Scenario, recorder: &Recorder, note: Option<PathBuf>) -> FinishedRun {
    panics::listen(note);
    let history = History::default();
    let stopped = outside::stop_clocks();
    let finished = catch_unwind(AssertUnwindSafe(|| run_into(scenario, recorder, &history)));
    drop(stopped);
    let record = recorder.record();
    let mut violations = record.violations.clone();
    if let Some(panic) = panics::first() {
        // Violations after a panic are only its consequences.
        violations.insert(0, panic);
    }
    let trace = record.trace();
    let operations = history.snapshot();
    let last = record.events.last().map(|event| event.at).unwrap_or_default();
    let (groups, simulated, most_tasks) = match finished {
        Ok(finished) => (finished.groups, finished.simulated, finished.most_tasks),
        Err(_) => (BTreeMap::new(), last, 0),
    };
    let outcome = Outcome {
        seed: scenario.seed,
        violations,
        marks: record.marks.clone(),
        faults: record.faults.clone(),
        simulated_ms: milliseconds(simulated),
        cpu_ms: cpu_ms(),
        operations: operations.len() as u64,
        digest: format!("{:016x}", XxHash3_64::oneshot(trace.as_bytes())),
        most_tasks,
        bundle: None,
    };
    FinishedRun { outcome, record, operations, groups }
}

/// Processor time that this process has used.
fn cpu_ms() -> u64 {
    let spent = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
    milliseconds(spent)
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
