//! Child processes that run seeds in parallel.
//!
//! ```text
//!   Task ─▶ start ─▶ quipu-simulation one … ─┬─▶ its outcome file ─▶ Done
//!                                            └─▶ none: it died, or was ended
//!                                                for taking too long
//! ```
//!
//! Each run has its own process, so that a defect (in memory, a stack, statics) affects no other
//! run.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::Args;
use quipu_simulation::bundle::{self, BUG_VARIABLE, Bundle};
use quipu_simulation::panics::panicked;
use quipu_simulation::violation::Violation;
use rustix::process::Signal;

use super::one::load;
use super::outcome::Outcome;
use super::place;

/// Interval at which children are checked.
const CHECK_EVERY: Duration = Duration::from_millis(2);
/// A child that waits uses no processor time. It is ended after its limit times this factor, in
/// wall-clock time.
const WALL_PER_CPU: u32 = 5;
/// Number of bytes that are kept of a dead child's output.
const OUTPUT_TAIL_BYTES: usize = 2_000;

/// Options of child processes.
#[derive(Clone, Debug, Args)]
pub(crate) struct PoolArguments {
    /// Number of runs at a time [default: number of cores].
    #[arg(long, short, value_name = "J", value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    jobs: Option<usize>,
    /// Processor time after which a run counts as hanging and is ended.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..))]
    cpu_limit: u64,
}

/// Work of a child process.
#[derive(Clone, Debug, Default)]
pub(crate) struct Task {
    pub(crate) seed: u64,
    /// Scenario to run instead of the seed's own.
    pub(crate) scenario: Option<PathBuf>,
    /// True if the trace is needed.
    pub(crate) trace: bool,
    /// True if a failure is to be kept.
    pub(crate) keep: bool,
}

impl Task {
    /// Run of a seed, which is kept if it fails.
    pub(crate) fn of_seed(seed: u64) -> Self {
        Self { seed, keep: true, ..Self::default() }
    }
}

/// Result of a task.
#[derive(Debug)]
pub(crate) struct FinishedTask {
    /// Number of the task, in the order of their starts.
    pub(crate) number: u64,
    pub(crate) task: Task,
    pub(crate) outcome: Outcome,
    /// Trace, if it was requested and the child could write it.
    pub(crate) trace: Option<Vec<u8>>,
}

/// Runs tasks in child processes.
pub(crate) struct Pool {
    jobs: usize,
    cpu_limit: u64,
    program: PathBuf,
    bug: Option<String>,
    work: PathBuf,
    failures: PathBuf,
    commit: Option<String>,
    started: u64,
    running: Vec<Running>,
}

struct Running {
    number: u64,
    task: Task,
    child: Child,
    began: Instant,
}

impl Pool {
    pub(crate) fn new(arguments: &PoolArguments) -> anyhow::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        static POOLS: AtomicU64 = AtomicU64::new(0);
        let process = std::process::id();
        let pool = POOLS.fetch_add(1, Ordering::Relaxed);
        let work = place::simulation()?.join(format!("work-{process}-{pool}"));
        fs::create_dir_all(&work).with_context(|| format!("cannot make {}", work.display()))?;
        // The running binary itself, even if a newer one was built meanwhile.
        let itself = PathBuf::from("/proc/self/exe");
        let program = if itself.exists() { itself } else { std::env::current_exe()? };
        Ok(Self {
            jobs: arguments.jobs.unwrap_or(cores),
            cpu_limit: arguments.cpu_limit.max(1),
            program,
            bug: None,
            work,
            failures: place::failures()?,
            commit: place::commit(),
            started: 0,
            running: Vec::new(),
        })
    }

    /// Commit that is run.
    pub(crate) fn commit(&self) -> Option<&str> {
        self.commit.as_deref()
    }

    /// Number of runs at a time.
    pub(crate) const fn jobs(&self) -> usize {
        self.jobs
    }

    /// Directory for the children's input files. It is removed with the pool.
    pub(crate) fn work(&self) -> &Path {
        &self.work
    }

    /// Lets children run this binary instead of their parent's own.
    pub(crate) fn of_program(mut self, program: PathBuf) -> Self {
        self.program = program;
        self
    }

    /// Turns a seeded bug on in the children.
    pub(crate) fn with_bug(mut self, name: &str) -> Self {
        self.bug = Some(name.to_owned());
        self
    }

    /// Keeps bundles of failures in this directory.
    pub(crate) fn keeps_in(mut self, failures: PathBuf) -> Self {
        self.failures = failures;
        self
    }

    pub(crate) fn is_full(&self) -> bool {
        self.running.len() >= self.jobs
    }

    /// Starts a task and returns its number.
    pub(crate) fn start(&mut self, task: Task) -> anyhow::Result<u64> {
        let number = self.started;
        self.started += 1;
        let mut command = Command::new(&self.program);
        command.arg("one").arg(task.seed.to_string());
        command.arg("--outcome").arg(self.file(number, "outcome"));
        command.arg("--panic").arg(self.file(number, "panic"));
        command.arg("--cpu-seconds").arg(self.cpu_limit.to_string());
        if let Some(scenario) = &task.scenario {
            command.arg("--scenario").arg(scenario);
        }
        if task.trace {
            command.arg("--trace").arg(self.file(number, "trace"));
        }
        if task.keep {
            command.arg("--failures").arg(&self.failures);
        }
        if let Some(commit) = &self.commit {
            command.arg("--commit").arg(commit);
        }
        command.envs(self.bug.iter().map(|bug| (BUG_VARIABLE, bug)));
        // A run keeps its memory until it ends. That saves nearly all page faults.
        command.env("MIMALLOC_PURGE_DELAY", "-1");
        let words = File::create(self.file(number, "words"))?;
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(words);
        let child = command.spawn().with_context(|| format!("cannot start {}", self.program.display()))?;
        self.running.push(Running { number, task, child, began: now() });
        Ok(number)
    }

    /// Waits for a child to end. Returns `None` if none is running.
    pub(crate) fn wait(&mut self, mut meanwhile: impl FnMut()) -> anyhow::Result<Option<FinishedTask>> {
        while !self.running.is_empty() {
            for position in 0..self.running.len() {
                let Some(ended) = self.running[position].look(self.cpu_limit)? else { continue };
                let running = self.running.remove(position);
                return self.done(running, ended).map(Some);
            }
            meanwhile();
            pause(CHECK_EVERY);
        }
        Ok(None)
    }

    /// Runs all tasks, as many at a time as allowed. Returns the results in the order of the tasks.
    pub(crate) fn all(&mut self, tasks: impl IntoIterator<Item = Task>) -> anyhow::Result<Vec<FinishedTask>> {
        let mut done = BTreeMap::new();
        let mut tasks = tasks.into_iter().peekable();
        loop {
            while !self.is_full() && tasks.peek().is_some() {
                self.start(tasks.next().unwrap_or_default())?;
            }
            match self.wait(|| {})? {
                Some(one) => _ = done.insert(one.number, one),
                None => return Ok(done.into_values().collect()),
            }
        }
    }

    /// Ends all children, whose results are not needed any more.
    pub(crate) fn end_all(&mut self) {
        for running in &mut self.running {
            // Fails if the child has already ended by itself.
            let _ = running.child.kill();
            let _ = running.child.wait();
        }
        self.running.clear();
    }

    fn done(&self, running: Running, ended: ChildEnd) -> anyhow::Result<FinishedTask> {
        let Running { number, task, .. } = running;
        let content = fs::read_to_string(self.file(number, "outcome"));
        let outcome = match content {
            Ok(text) => serde_json::from_str(&text).context("a child process wrote an invalid outcome")?,
            Err(_) => self.lost(number, &task, ended)?,
        };
        let trace = fs::read(self.file(number, "trace")).ok();
        for kind in ["outcome", "panic", "trace", "words"] {
            // Some of these files may not exist.
            let _ = fs::remove_file(self.file(number, kind));
        }
        Ok(FinishedTask { number, task, outcome, trace })
    }

    /// Outcome of a child that wrote none. It is kept like any other failure.
    fn lost(&self, number: u64, task: &Task, ended: ChildEnd) -> anyhow::Result<Outcome> {
        let words = fs::read(self.file(number, "words")).unwrap_or_default();
        let words = String::from_utf8_lossy(&words[words.len().saturating_sub(OUTPUT_TAIL_BYTES)..]).trim().to_owned();
        let panic = fs::read_to_string(self.file(number, "panic")).ok();
        let limit = self.cpu_limit;
        let (violation, cpu_s) = match (ended, panic) {
            (ChildEnd::Hanging, _) => {
                (Violation::new("no-hang", format!("ran for more than {} s", limit * u64::from(WALL_PER_CPU))), 0)
            }
            (ChildEnd::By(status), _) if status.signal() == Some(Signal::XCPU.as_raw()) => {
                (Violation::new("no-hang", format!("took more than {limit} s of processor time")), limit)
            }
            (ChildEnd::By(_), Some(panic)) => (panicked(&panic), 0),
            (ChildEnd::By(status), None) => {
                (Violation::new("no-crash", format!("{status}; end of its output: {words}")), 0)
            }
        };
        // A child of another binary, or one with wrong arguments.
        let Ok(scenario) = load(Some(task.seed), task.scenario.as_deref()) else { anyhow::bail!("{violation}") };
        let mut outcome = Outcome::lost(task.seed, violation, cpu_s * 1_000);
        if task.keep {
            let directory = self.failures.join(bundle::name(task.seed, &outcome.violations));
            let kept = Bundle {
                scenario: &scenario,
                commit: self.commit(),
                events: &[],
                operations: &[],
                groups: &BTreeMap::new(),
                violations: &outcome.violations,
            };
            kept.write(&directory)?;
            fs::write(directory.join("words.txt"), words)?;
            outcome.bundle = Some(directory);
        }
        Ok(outcome)
    }

    fn file(&self, number: u64, kind: &str) -> PathBuf {
        self.work.join(format!("{number}.{kind}"))
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.end_all();
        // Remaining files do no harm in the target directory.
        let _ = fs::remove_dir_all(&self.work);
    }
}

/// End of a child process.
enum ChildEnd {
    By(ExitStatus),
    /// It did not end in time, and was killed.
    Hanging,
}

impl Running {
    fn look(&mut self, cpu_limit: u64) -> anyhow::Result<Option<ChildEnd>> {
        if let Some(status) = self.child.try_wait()? {
            return Ok(Some(ChildEnd::By(status)));
        }
        if now() - self.began < Duration::from_secs(cpu_limit) * WALL_PER_CPU {
            return Ok(None);
        }
        self.child.kill()?;
        self.child.wait()?;
        Ok(Some(ChildEnd::Hanging))
    }
}

/// Wall-clock time, for the command line only.
#[expect(clippy::disallowed_methods, reason = "children are real processes, outside of every simulation")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

#[expect(clippy::disallowed_methods, reason = "children are real processes, and nothing else runs in their parent")]
fn pause(duration: Duration) {
    std::thread::sleep(duration);
}
