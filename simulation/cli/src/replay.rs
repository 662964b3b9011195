//! `quipu-simulation replay`: repeats a run in this process, to examine it.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use owo_colors::OwoColorize as _;
use quipu_simulation::recorder::Recorder;
use quipu_simulation::{points, promises};
use tracing_subscriber::filter::Targets;

use super::one::{execute, load};
use super::output::{counted, for_people, seconds};
use super::place;

/// Repeat the run of a seed in this process, and print its result.
///
/// A seed gives the same run on the same commit, byte for byte. On another commit it may give
/// another scenario. The file scenario.json in a failure's bundle always gives the one that failed.
#[derive(Debug, Args)]
pub(crate) struct ReplayArguments {
    /// The seed.
    #[arg(required_unless_present = "scenario")]
    seed: Option<u64>,
    /// Run this scenario instead of the seed's own, such as scenario.json of a bundle.
    #[arg(long, value_name = "FILE")]
    scenario: Option<PathBuf>,
    /// Print every event as it happens, one per line. Also works for runs that hang or die.
    #[arg(long)]
    trace: bool,
    /// Print the nodes' log messages to standard error, such as `debug` or `quipu_raft=trace`.
    #[arg(long, value_name = "FILTER")]
    log: Option<Targets>,
    /// Write a bundle with a timeline to this directory, even if no promise breaks.
    #[arg(long, value_name = "DIR")]
    bundle: Option<PathBuf>,
}

pub(crate) fn run(arguments: ReplayArguments) -> anyhow::Result<ExitCode> {
    let scenario = load(arguments.seed, arguments.scenario.as_deref())?;
    points::install(arguments.log.clone());
    let recorder = Recorder::default();
    if arguments.trace {
        // Flushed with each line, so that nothing is missing if a run hangs and is killed.
        recorder.write_events_to(io::stdout());
    }
    let finished = execute(&scenario, &recorder, None);
    let outcome = &finished.outcome;
    let mut output = for_people();
    for (name, value) in scenario.summary() {
        writeln!(output, "{name:<31} {value}")?;
    }
    let spent = format!("simulated in {} of processor time", seconds(outcome.cpu_ms));
    let calls = counted(outcome.operations, "call", "calls");
    let faults = counted(outcome.fired(), "fault", "faults");
    writeln!(output, "{} {spent}: {calls}, {faults}; trace {}", seconds(outcome.simulated_ms), outcome.digest)?;
    for violation in &outcome.violations {
        writeln!(output, "{} {}: {}", "✗".red().bold(), violation.promise.bold(), violation.details)?;
        if let Some(meaning) = promises::meaning(&violation.promise) {
            writeln!(output, "  promise: {meaning}")?;
        }
    }
    if outcome.violations.is_empty() {
        writeln!(output, "{} every promise was kept", "✓".green().bold())?;
    }
    if let Some(directory) = arguments.bundle {
        finished.write_bundle(&scenario, place::commit().as_deref(), &directory)?;
        writeln!(output, "timeline: {}", directory.join("timeline.html").display())?;
    }
    Ok(if outcome.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
