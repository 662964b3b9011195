//! `quipu-simulation run`: a sweep over many seeds.

use std::fs;
use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context as _;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use indicatif::{ProgressBar, ProgressStyle};
use owo_colors::OwoColorize as _;
use quipu_simulation::bundle;
use quipu_simulation::scenario::Family;

use super::one::load;
use super::outcome::Outcome;
use super::output::{counted, for_people, seconds};
use super::place;
use super::pool::{self, FinishedTask, Pool, PoolArguments, Task};
use super::sweep::Sweep;

/// Default number of seeds.
const SEEDS: u64 = 100;
/// Seeds and scenarios that failed before, relative to the repository.
const REGRESSIONS: &str = "simulation/regressions.txt";

/// Run many seeds, each in its own process, and print a summary.
///
/// A seed that breaks a promise leaves a bundle: a timeline, the trace, the history, and the
/// command that repeats the run. The summary is also appended to simulation/sweeps.jsonl in the
/// build's target directory. The command fails if a promise was broken, or if a sweep with 500 full runs
/// or more never reached one of the rare states that it has to reach.
#[derive(Debug, Args)]
pub(crate) struct RunArguments {
    /// Number of seeds [default: 100, or unlimited with `--minutes`].
    #[arg(long, value_name = "N")]
    seeds: Option<u64>,
    /// First seed.
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    from: u64,
    /// Begin with a seed that was never run, made from the current time.
    #[arg(long, conflicts_with = "from")]
    fresh: bool,
    /// Run only the seeds of this family of scenarios.
    #[arg(long, value_name = "FAMILY", default_value = "all", value_parser = family())]
    only: Family,
    /// Start no run after this many minutes.
    #[arg(long, value_name = "M")]
    minutes: Option<f64>,
    /// Continue after a failure, to find out how many there are and of what kind.
    #[arg(long)]
    keep_going: bool,
    /// Run the seeds and scenarios of simulation/regressions.txt, which failed before.
    #[arg(long, conflicts_with_all = ["seeds", "from", "fresh", "only"])]
    regressions: bool,
    #[command(flatten)]
    pool: PoolArguments,
}

pub(crate) fn run(arguments: &RunArguments) -> anyhow::Result<ExitCode> {
    let mut pool = Pool::new(&arguments.pool)?;
    let mut output = for_people();
    let limit = arguments.minutes.map(minutes).transpose()?;
    let mut sweep = Sweep { commit: pool.commit().map(ToOwned::to_owned), ..Sweep::default() };
    let (tasks, count): (Box<dyn Iterator<Item = Task>>, Option<u64>) = if arguments.regressions {
        let tasks = regressions()?;
        let count = tasks.len() as u64;
        (Box::new(tasks.into_iter()), Some(count))
    } else {
        let from = if arguments.fresh { fresh() } else { arguments.from };
        let from = arguments.only.seeds(from).next().unwrap_or(from);
        let count = arguments.seeds.or_else(|| limit.is_none().then_some(SEEDS));
        let seeds = (0..count.unwrap_or(u64::MAX)).zip(arguments.only.seeds(from));
        sweep.from = Some(from);
        writeln!(output, "from seed {from}, {} at a time", pool.jobs())?;
        (Box::new(seeds.map(|(_, seed)| Task::of_seed(seed))), count)
    };
    let ends = StopConditions { at: limit.map(|limit| pool::now() + limit), at_failure: !arguments.keep_going };
    let progress = Progress::new(count);
    run_tasks(&mut pool, tasks, &ends, &mut sweep, &progress)?;
    progress.bar.finish_and_clear();
    anyhow::ensure!(sweep.seeds > 0, "no seed has run: --seeds and --minutes have to be above 0");
    if std::env::var_os(bundle::BUG_VARIABLE).is_none() {
        sweep.keep()?;
    }
    // The tables would push a single failure off the screen.
    if sweep.failures.is_empty() || arguments.keep_going {
        sweep.print_tables(&mut output)?;
    }
    sweep.print(&mut output)?;
    Ok(if sweep.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Parses the name of a family.
pub(crate) fn family() -> impl TypedValueParser<Value = Family> {
    PossibleValuesParser::new(Family::names()).try_map(Family::try_from)
}

/// Duration of an option in minutes.
pub(crate) fn minutes(minutes: f64) -> anyhow::Result<Duration> {
    Duration::try_from_secs_f64(minutes * 60.0).context("--minutes has to be a number from 0 on")
}

/// Conditions that end a sweep early. Runs in progress are completed.
struct StopConditions {
    at: Option<Instant>,
    at_failure: bool,
}

fn run_tasks(
    pool: &mut Pool,
    mut tasks: impl Iterator<Item = Task>,
    ends: &StopConditions,
    sweep: &mut Sweep,
    progress: &Progress,
) -> anyhow::Result<()> {
    loop {
        let over = ends.at.is_some_and(|at| pool::now() >= at) || (ends.at_failure && !sweep.failures.is_empty());
        if !over
            && !pool.is_full()
            && let Some(task) = tasks.next()
        {
            pool.start(task)?;
            continue;
        }
        let Some(done) = pool.wait(|| progress.bar.tick())? else { return Ok(()) };
        sweep.add(&done.outcome);
        progress.show(sweep);
        if done.outcome.broken().is_some() {
            progress.bar.suspend(|| print_failure(&done))?;
        }
    }
}

/// Prints a failure as soon as it is known.
fn print_failure(done: &FinishedTask) -> anyhow::Result<()> {
    let Outcome { seed, violations, bundle, .. } = &done.outcome;
    let mut output = for_people();
    writeln!(output, "{} seed {seed}", "✗".red().bold())?;
    // One defect may break many promises; the first explains most.
    for violation in violations.iter().take(3) {
        writeln!(output, "  {violation}")?;
    }
    if violations.len() > 3 {
        writeln!(output, "  and {} more", violations.len() - 3)?;
    }
    if let Some(directory) = bundle {
        writeln!(output, "  bundle: {}", directory.display())?;
        let scenario = load(Some(*seed), done.task.scenario.as_deref())?;
        writeln!(output, "  replay: {}", bundle::replay_command(&scenario, directory))?;
    }
    Ok(())
}

/// Progress of a sweep, shown on a terminal only.
struct Progress {
    bar: ProgressBar,
}

impl Progress {
    fn new(count: Option<u64>) -> Self {
        let (bar, template) = match count {
            Some(count) => (ProgressBar::new(count), "{bar:30} {human_pos}/{human_len} seeds{msg}"),
            None => (ProgressBar::no_length(), "{spinner} {human_pos} seeds in {elapsed}{msg}"),
        };
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        Self { bar: bar.with_style(style) }
    }

    fn show(&self, sweep: &Sweep) {
        let faults = counted(sweep.fired(), "fault", "faults");
        let failures = counted(sweep.failures.len() as u64, "failure", "failures");
        self.bar.set_message(format!(", {} simulated, {faults}, {failures}", seconds(sweep.simulated_ms)));
        self.bar.set_position(sweep.seeds);
    }
}

/// A seed that was never run.
#[expect(clippy::disallowed_methods, reason = "the first seed of a sweep is chosen outside of every simulation")]
pub(crate) fn fresh() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    // With seconds alone, sweeps that begin one after the other would overlap.
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Seeds and scenarios that failed before.
fn regressions() -> anyhow::Result<Vec<Task>> {
    let file = place::repository().join(REGRESSIONS);
    let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    parse_regressions(&text).map(|what| as_task(what, file.parent().expect("a file lies somewhere"))).collect()
}

/// The first word of each line that is neither empty nor a comment.
fn parse_regressions(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_whitespace().next())
}

/// A seed or, relative to `directory`, a scenario's file.
fn as_task(what: &str, directory: &std::path::Path) -> anyhow::Result<Task> {
    if let Ok(seed) = what.parse() {
        return Ok(Task::of_seed(seed));
    }
    let file = directory.join(what);
    let seed = load(None, Some(&file))?.seed;
    Ok(Task { scenario: Some(file), ..Task::of_seed(seed) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regressions_file_contains_seeds_and_files_with_comments() {
        let text = "# kept for ever\n\n17 a vote was lost\n  regressions/torn.json  a torn tail\n";
        assert_eq!(parse_regressions(text).collect::<Vec<_>>(), ["17", "regressions/torn.json"]);
    }

    #[test]
    fn every_listed_regression_can_be_run() {
        regressions().expect("simulation/regressions.txt names existing seeds and scenarios");
    }
}
