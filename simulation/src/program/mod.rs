//! The simulator for a user's test.
//!
//! ```text
//!   each seed ─▶ fails? ─▶ again: the same? ─▶ shrink ─▶ a story, a timeline, a command that repeats it
//! ```

mod child;
mod coverage;
mod story;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt, fs};

use anyhow::Context as _;
use quipu_sdk::BoxError;

use self::child::{Report, Test};
use self::coverage::Coverage;
use crate::bundle::{self, Bundle};
use crate::recorder::first_difference;
use crate::scenario::Scenario;
use crate::shrink::{Part, Shrinker, is_the_same};
use crate::timeline;
use crate::violation::Violation;
use crate::workloads::program::{Model, Modelled, Process, Program};

const CAUSES: &str = "Usual causes: threads or spawn_blocking, real files or sockets, process ids, addresses in memory, \
and times or random numbers from before the simulation. Take time, randomness, tasks and network from Process::environment.";

/// Further failing seeds are shrunk while the story has more lines than this.
const SHORT_STORY: usize = 20;
const MAX_SHRUNK_SEEDS: usize = 3;

/// Runs the processes of your program against a simulated cluster, under faults that follow from a seed.
///
/// Each run starts the test again in a process of its own, which ends inside [`run`](Self::run). Code before that call is
/// therefore repeated, and code after it sees nothing that the program has changed.
///
/// | variable | effect |
/// |---|---|
/// | `QUIPU_SEEDS=17`, `QUIPU_SEEDS=0..5000` | replaces [`seeds`](Self::seeds) |
/// | `QUIPU_SCENARIO=FILE` | repeats the run of a failure, and shows what it prints |
/// | `QUIPU_LOG=my_program=debug` | then also prints these events of `tracing` |
#[derive(Clone, Debug)]
#[must_use]
pub struct Simulation {
    seeds: Range<u64>,
    nodes: u64,
    processes: u64,
    duration: Duration,
    shrink_runs: u32,
}

/// A run in which a promise was broken. It prints as a report.
#[derive(Clone)]
#[non_exhaustive]
pub struct Failure {
    /// Its seed.
    pub seed: u64,
    /// Name of the promise, such as `program-is-linearizable` or `no-panic`.
    pub promise: String,
    /// Actual and expected result.
    pub details: String,
    /// Faults, calls and notes of the smallest run that breaks it, a line each.
    pub story: Vec<String>,
    /// Directory with `timeline.html`, `trace.txt` and `scenario.json` of that run.
    pub directory: PathBuf,
    /// Command that repeats it.
    pub replay: String,
}

impl Default for Simulation {
    fn default() -> Self {
        Self { seeds: 0..20, nodes: 3, processes: 3, duration: Duration::from_secs(6), shrink_runs: 200 }
    }
}

impl Simulation {
    /// Sets the seeds, of which each gives one run. Default: `0..20`.
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        Self { seeds, ..self }
    }

    /// Sets the number of Quipu's nodes, from 1 to 7. Default: 3.
    pub fn nodes(self, nodes: u64) -> Self {
        assert!((1..=7).contains(&nodes), "{nodes} nodes: expected 1 to 7");
        Self { nodes, ..self }
    }

    /// Sets the number of the program's processes, from 1 to 32. Default: 3.
    pub fn processes(self, processes: u64) -> Self {
        assert!((1..=32).contains(&processes), "{processes} processes: expected 1 to 32");
        Self { processes, ..self }
    }

    /// Sets the simulated time with faults, up to an hour. Default: 6 s.
    pub fn duration(self, duration: Duration) -> Self {
        assert!(duration.as_secs() <= 3_600, "a duration of {duration:?}: expected at most an hour");
        Self { duration, ..self }
    }

    /// Limits the runs in search of a smaller failure. Default: 200.
    pub fn shrink_runs(self, shrink_runs: u32) -> Self {
        Self { shrink_runs, ..self }
    }

    /// Runs `main` as each process, and again after each crash or error. Its [calls](Process::call) have to be
    /// linearizable for `model`, and nothing may panic.
    ///
    /// Its replicas write a checkpoint and compare their states every few records, whatever their policies are, unless
    /// these are `None`. Some run has to reach both.
    ///
    /// # Errors
    /// The first seed that fails.
    ///
    /// # Panics
    /// If a variable is invalid, or if the test cannot be started again.
    pub fn run<M, F, R>(&self, model: M, main: F) -> Result<(), Box<Failure>>
    where
        M: Model,
        F: Fn(Process<M>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), BoxError>> + Send,
    {
        let found = self.search(Arc::new(Modelled::new(model, main)));
        match found.unwrap_or_else(|error| panic!("cannot simulate: {error:#}")) {
            Some(failure) => Err(Box::new(failure)),
            None => Ok(()),
        }
    }

    /// Returns the failure with the shortest story, if any seed has one.
    ///
    /// 1. Run one seed after the other, until one breaks a promise.
    /// 2. Run that seed again. If its trace differs, the program is not deterministic, and that is the failure.
    /// 3. Shrink its scenario. While the story is long, go on with a few further seeds.
    /// 4. If no seed has failed, check that some run has reached checkpoints and comparisons.
    fn search(&self, program: Arc<dyn Program>) -> anyhow::Result<Option<Failure>> {
        let Some(test) = Test::enter(program)? else { return Ok(None) };
        if let Ok(file) = env::var("QUIPU_SCENARIO") {
            let scenario = serde_json::from_slice(&fs::read(&file).with_context(|| format!("QUIPU_SCENARIO={file}"))?)?;
            return describe(&test, &scenario, &test.run_aloud(&scenario)?);
        }
        let mut failures: Vec<Failure> = Vec::new();
        let mut coverage = Coverage::default();
        let mut last_run = None;
        for seed in self.chosen_seeds()? {
            let scenario =
                Scenario::of_program(seed, self.nodes, self.processes, self.duration.as_millis().try_into()?);
            let mut report = test.run(&scenario)?;
            coverage.add(report.coverage);
            let Some(broken) = report.violation.clone() else {
                last_run = Some((scenario, report));
                continue;
            };
            let repetition = test.run(&scenario)?;
            if let Some(difference) = first_difference(&report.trace(), &repetition.trace()) {
                let details = format!("{difference}\n{CAUSES}\nThe first run broke {broken}");
                report.violation = Some(Violation::new("program-is-deterministic", details));
                return describe(&test, &scenario, &report);
            }
            let runs_left = if report.events.is_empty() { 0 } else { self.shrink_runs };
            let mut shrinking = Shrinking { test: &test, best: scenario, report, broken, runs_left };
            shrinking.shrink_all()?;
            if let Some(failure) = describe(&test, &shrinking.best, &shrinking.report)? {
                failures.push(failure);
            }
            // A race may vanish with any change of its run. That of another seed often shrinks further.
            let has_short_story = failures.iter().any(|failure| failure.story.len() <= SHORT_STORY);
            if has_short_story || runs_left == 0 || failures.len() == MAX_SHRUNK_SEEDS {
                break;
            }
        }
        if failures.is_empty()
            && let Some((scenario, report)) = last_run
        {
            return describe(&test, &scenario, &Report { violation: coverage.violation(), ..report });
        }
        Ok(failures.into_iter().min_by_key(|failure| failure.story.len()))
    }

    fn chosen_seeds(&self) -> anyhow::Result<Range<u64>> {
        let parse = |text: &str| match text.split_once("..") {
            Some((start, end)) => Some(start.parse().ok()?..end.parse().ok()?),
            None => text.parse().ok().and_then(|seed: u64| Some(seed..seed.checked_add(1)?)),
        };
        let seeds = match env::var("QUIPU_SEEDS") {
            Ok(text) => parse(&text)
                .with_context(|| format!("QUIPU_SEEDS={text}: expected a seed, or a range such as 0..500"))?,
            Err(_) => self.seeds.clone(),
        };
        anyhow::ensure!(!seeds.is_empty(), "the range {seeds:?} has no seed");
        Ok(seeds)
    }
}

/// The search for a smaller scenario that breaks the same promise.
struct Shrinking<'a> {
    test: &'a Test,
    best: Scenario,
    report: Report,
    broken: Violation,
    runs_left: u32,
}

impl Shrinking<'_> {
    /// Shrinks the faults and the steps twice, since fewer of one may need fewer of the other, and then the duration.
    fn shrink_all(&mut self) -> anyhow::Result<()> {
        for _ in 0..2 {
            self.shrink_faults()?;
            self.shrink_steps()?;
            self.delay_last_step()?;
        }
        self.shrink(&[Part::Chaos])?;
        Ok(())
    }

    /// Tries the last step a second later. Some steps are needed only because they let time pass before it.
    fn delay_last_step(&mut self) -> anyhow::Result<bool> {
        let mut later = self.best.clone();
        let Some(last_us) = later.steps_mut().flatten().max() else { return Ok(false) };
        *last_us += 1_000_000;
        self.take_first_that_fails(vec![later], "steps")
    }

    /// Leaves out ever smaller series of steps, the latest first.
    fn shrink_steps(&mut self) -> anyhow::Result<()> {
        let mut length = usize::MAX;
        while length > 1 {
            let mut steps: Vec<u64> = self.best.steps_mut().flat_map(|steps| steps.clone()).collect();
            steps.sort_unstable();
            length = length.min(steps.len()).div_ceil(2).max(1);
            for series in steps.rchunks(length) {
                let mut smaller = self.best.clone();
                for steps in smaller.steps_mut() {
                    steps.retain(|step| series.binary_search(step).is_err());
                }
                self.take_first_that_fails(vec![smaller], "steps")?;
            }
        }
        Ok(())
    }
}

impl Shrinker for Shrinking<'_> {
    fn best(&self) -> &Scenario {
        &self.best
    }

    fn take_first_that_fails(&mut self, proposed: Vec<Scenario>, _: &str) -> anyhow::Result<bool> {
        for scenario in proposed.into_iter().take(self.runs_left as usize) {
            self.runs_left -= 1;
            let report = self.test.run(&scenario)?;
            if report.violation.as_ref().is_some_and(|violation| is_the_same(violation, &self.broken)) {
                self.best = scenario;
                self.report = report;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Writes the files of a run, if it has failed.
fn describe(test: &Test, scenario: &Scenario, report: &Report) -> anyhow::Result<Option<Failure>> {
    let Report { violation: Some(violation), events, groups, .. } = report else { return Ok(None) };
    let directory = test.directory(scenario.seed)?;
    let violations = report.violation.as_slice();
    let file = directory.join("scenario.json");
    let replay = format!("QUIPU_SCENARIO={} {}", bundle::quoted(&file), test.command());
    let heading =
        Bundle { scenario, commit: None, events, operations: &[], groups, violations }.heading(replay.clone());
    fs::write(file, serde_json::to_string_pretty(scenario)?)?;
    fs::write(directory.join("trace.txt"), report.trace())?;
    fs::write(directory.join("timeline.html"), timeline::html(&heading, events, &[], violations))?;
    let Violation { promise, details, operations } = violation.clone();
    Ok(Some(Failure {
        seed: scenario.seed,
        promise,
        details,
        story: story::of(events, &operations),
        directory,
        replay,
    }))
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {} breaks {}\n", self.seed, self.promise)?;
        for line in &self.story {
            writeln!(f, "{line}")?;
        }
        let page = self.directory.join("timeline.html");
        write!(f, "\n{}\n\ntimeline: {}\nreplay:   {}", self.details, page.display(), self.replay)
    }
}

/// A failed test prints this.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failure {}
