//! `quipu-simulation shrink`: finds the smallest scenario that still fails.
//!
//! ```text
//!   fails ─▶ faults (ddmin) ─▶ clients ─▶ jobs ─▶ logs ─▶ chaos ─▶ nodes ─▶ settings ─┐
//!              ▲                                                                      │
//!              └──────────────────── as long as anything got smaller ─────────────────┘
//! ```
//!
//! A smaller scenario is a run of its own: leaving out a fault changes all that follows. It
//! therefore has to break the same promise, but not in the same way.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context as _;
use clap::Args;
use owo_colors::OwoColorize as _;
use quipu_simulation::bundle;
use quipu_simulation::scenario::Scenario;
use quipu_simulation::shrink::{Part, Shrinker, is_the_same};
use quipu_simulation::violation::Violation;

use super::one::load;
use super::outcome::Outcome;
use super::output::{counted, for_people};
use super::place;
use super::pool::{self, Pool, PoolArguments, Task};
use super::run::minutes;

/// Reduce a failure to the fewest faults, clients, logs and nodes that still fail.
///
/// Runs smaller and smaller scenarios, and keeps those that break the same promise. The smallest
/// one is kept like any failure, beside the larger ones.
#[derive(Debug, Args)]
pub(crate) struct ShrinkArguments {
    /// The seed.
    #[arg(required_unless_present = "scenario")]
    seed: Option<u64>,
    /// Begin with this scenario instead of the seed's own, such as scenario.json of a bundle.
    #[arg(long, value_name = "FILE")]
    scenario: Option<PathBuf>,
    /// Stop after this many minutes, with the smallest scenario so far.
    #[arg(long, value_name = "M", default_value_t = 15.0)]
    minutes: f64,
    #[command(flatten)]
    pool: PoolArguments,
}

pub(crate) fn run(arguments: ShrinkArguments) -> anyhow::Result<ExitCode> {
    let scenario = load(arguments.seed, arguments.scenario.as_deref())?;
    let pool = Pool::new(&arguments.pool)?.keeps_in(place::failures()?.join("smallest"));
    let ends_at = pool::now() + minutes(arguments.minutes)?;
    let mut output = for_people();
    let mut shrinking = Shrinking { pool, best: scenario.clone(), broken: None, ends_at, runs: 0 };
    let first = shrinking.run(vec![scenario], false)?.pop().context("a run has an outcome")?;
    let Some(violation) = first.violations.into_iter().next() else {
        writeln!(output, "{} every promise was kept: nothing to shrink", "✓".green().bold())?;
        return Ok(ExitCode::SUCCESS);
    };
    writeln!(output, "{violation}\n  {}", size(&shrinking.best))?;
    shrinking.broken = Some(violation);
    shrinking.shrink(Part::ALL)?;

    let smallest = shrinking.best.clone();
    let kept = shrinking.run(vec![smallest.clone()], true)?.pop().context("a run has an outcome")?;
    writeln!(output, "\n{}", format!("the smallest after {} runs", shrinking.runs).bold())?;
    for (name, value) in smallest.summary() {
        writeln!(output, "  {name:<31} {value}")?;
    }
    for fault in &smallest.faults {
        writeln!(output, "  {:>6} ms  {} for {} ms", fault.at_ms, fault.kind, fault.lasts_ms)?;
    }
    for violation in &kept.violations {
        writeln!(output, "  {} {violation}", "✗".red().bold())?;
    }
    if let Some(directory) = &kept.bundle {
        writeln!(output, "bundle: {}", directory.display())?;
        writeln!(output, "replay: {}", bundle::replay_command(&smallest, directory))?;
    }
    Ok(ExitCode::FAILURE)
}

struct Shrinking {
    pool: Pool,
    best: Scenario,
    /// Violation that has to occur again.
    broken: Option<Violation>,
    ends_at: Instant,
    runs: u64,
}

impl Shrinker for Shrinking {
    fn best(&self) -> &Scenario {
        &self.best
    }

    /// Runs the proposed scenarios, as many at a time as allowed, until one fails as it should, and
    /// makes it the new best. The first of them counts, however many run at a time.
    fn take_first_that_fails(&mut self, proposed: Vec<Scenario>, what: &str) -> anyhow::Result<bool> {
        for some in proposed.chunks(self.pool.jobs()) {
            if self.is_over() {
                return Ok(false);
            }
            let outcomes = self.run(some.to_vec(), false)?;
            let Some(position) = outcomes.iter().position(|outcome| self.fails(outcome)) else { continue };
            self.best = some[position].clone();
            writeln!(for_people(), "  {} after {}: {what}", size(&self.best), counted(self.runs, "run", "runs"))?;
            return Ok(true);
        }
        Ok(false)
    }
}

impl Shrinking {
    fn run(&mut self, scenarios: Vec<Scenario>, keep: bool) -> anyhow::Result<Vec<Outcome>> {
        let mut tasks = Vec::new();
        for scenario in scenarios {
            let file = self.pool.work().join(format!("{}.json", tasks.len()));
            fs::write(&file, serde_json::to_string(&scenario)?)?;
            tasks.push(Task { seed: scenario.seed, scenario: Some(file), trace: false, keep });
        }
        self.runs += tasks.len() as u64;
        Ok(self.pool.all(tasks)?.into_iter().map(|done| done.outcome).collect())
    }

    fn fails(&self, outcome: &Outcome) -> bool {
        let Some(broken) = &self.broken else { return false };
        outcome.violations.iter().any(|violation| is_the_same(violation, broken))
    }

    fn is_over(&self) -> bool {
        pool::now() >= self.ends_at
    }
}

fn size(scenario: &Scenario) -> String {
    let jobs: usize = scenario.clients.iter().map(|client| client.jobs.len()).sum();
    let nodes = counted(scenario.nodes, "node", "nodes");
    let logs = scenario.logs.len() as u64;
    let faults = counted((scenario.faults.len() + scenario.chain.len()) as u64, "fault", "faults");
    let jobs = counted(jobs as u64, "job", "jobs");
    let logs = counted(logs, "log", "logs");
    format!("{faults}, {jobs}, {logs}, {nodes}, {} ms", scenario.timing.chaos_ms)
}
