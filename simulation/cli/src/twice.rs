//! `quipu-simulation twice`: checks that runs are repeatable.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use owo_colors::OwoColorize as _;
use quipu_simulation::recorder::first_difference;

use super::output::{for_people, grouped};
use super::pool::{FinishedTask, Pool, PoolArguments, Task};

/// Run seeds in two processes each and compare their traces, byte for byte.
///
/// Replaying and shrinking depend on this: they need runs that repeat. Broken promises do not
/// matter here.
#[derive(Debug, Args)]
pub(crate) struct TwiceArguments {
    /// The seeds.
    #[arg(required_unless_present = "count", value_name = "SEED")]
    seeds: Vec<u64>,
    /// Number of further seeds, beginning with `--from`.
    #[arg(long = "seeds", value_name = "N", id = "count", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// First of these seeds.
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    from: u64,
    #[command(flatten)]
    pool: PoolArguments,
}

pub(crate) fn run(arguments: &TwiceArguments) -> anyhow::Result<ExitCode> {
    let mut pool = Pool::new(&arguments.pool)?;
    let mut output = for_people();
    let counted = arguments.from..arguments.from.saturating_add(arguments.count.unwrap_or_default());
    let seeds = arguments.seeds.iter().copied().chain(counted);
    let mut all_same = true;
    for seed in seeds {
        let task = Task { seed, trace: true, ..Task::default() };
        let done = pool.all([task.clone(), task])?;
        let [one, other] = done.try_into().ok().context("two tasks end twice")?;
        match difference(&one, &other) {
            None => {
                let lines = one.trace.iter().flatten().filter(|byte| **byte == b'\n').count() as u64;
                let what = format!("the same {} lines twice, {}", grouped(lines), one.outcome.digest);
                writeln!(output, "{} seed {seed}: {what}", "✓".green().bold())?;
            }
            Some(difference) => {
                all_same = false;
                writeln!(output, "{} seed {seed}: {difference}", "✗".red().bold())?;
            }
        }
    }
    Ok(if all_same { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// First difference between two runs of one scenario, if any.
fn difference(one: &FinishedTask, other: &FinishedTask) -> Option<String> {
    let (Some(first), Some(second)) = (&one.trace, &other.trace) else {
        let broken = [one, other].map(|done| done.outcome.broken().unwrap_or("kept").to_owned());
        return Some(format!("a process left no trace: {} and {}", broken[0], broken[1]));
    };
    if let Some(difference) = first_difference(&String::from_utf8_lossy(first), &String::from_utf8_lossy(second)) {
        return Some(difference);
    }
    // Violations that are found after the run have no line of their own.
    (one.outcome.violations != other.outcome.violations).then(|| {
        format!("the same trace is judged twice: {:?} and {:?}", one.outcome.violations, other.outcome.violations)
    })
}
