//! `quipu-simulation bugs`: shows that the simulator finds known defects.
//!
//! ```text
//!   bugs/*.toml ─▶ a copy of the source ─▶ one build ─▶ for each bug: seeds, until one fails
//!                  with all of them                     with the bug and passes without it
//! ```
//!
//! The product has no trace of these defects.

mod bug;
mod scratch;
mod seeding;

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{ArgGroup, Args};
use owo_colors::OwoColorize as _;
use quipu_simulation::bundle::BUG_VARIABLE;
use quipu_simulation::scenario::Family;

use self::bug::Bug;
use self::scratch::{Files, Scratch};
use super::outcome::Outcome;
use super::output::{Table, counted, for_people, grouped, seconds};
use super::place;
use super::pool::{Pool, PoolArguments, Task};
use super::run::{family, fresh, minutes};

/// File that ends with the table, and the line before that.
const DOCUMENT: &str = "simulation/bugs/README.md";
const MARKER: &str = "<!-- bugs -->\n";

/// Seed known defects into a copy of the source, and check that they are caught.
///
/// Each file of simulation/bugs describes one. A bug is caught by a seed that breaks a promise with it, and
/// keeps all of them without it. The first build takes some minutes.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("what").required(true)))]
pub(crate) struct BugsArguments {
    /// Bugs to check, by number or by name.
    #[arg(group = "what")]
    names: Vec<String>,
    /// Check every bug, and write the table of simulation/bugs/README.md.
    #[arg(long, group = "what")]
    all: bool,
    /// List the bugs, and check that each edit has its place. Builds nothing.
    #[arg(long, group = "what")]
    list: bool,
    /// Build this program with the bugs, and print its path. QUIPU_BUG=NAME turns one on.
    #[arg(long, value_name = "PROGRAM", group = "what")]
    build: Option<String>,
    /// Run new seeds of a family [default: small], instead of the scenarios that a bug names.
    #[arg(long, value_name = "FAMILY", num_args = 0..=1, require_equals = true, default_missing_value = "small", value_parser = family())]
    fresh: Option<Family>,
    /// Processor time after which a bug counts as missed.
    #[arg(long, value_name = "M", default_value_t = 10.0)]
    minutes: f64,
    #[command(flatten)]
    pool: PoolArguments,
}

/// Fails if the environment asks for a bug that this program does not have.
pub(crate) fn check_variable() -> anyhow::Result<()> {
    let Ok(name) = std::env::var(BUG_VARIABLE) else { return Ok(()) };
    anyhow::ensure!(
        option_env!("QUIPU_HAS_BUGS").is_some(),
        "QUIPU_BUG is set, and this program has no seeded bugs: `bugs --build quipu-simulation` builds one"
    );
    let exists = place::repository().join(format!("simulation/bugs/{name}.toml")).exists();
    anyhow::ensure!(exists, "QUIPU_BUG is {name:?}: give the whole name of a bug, as `bugs --list` prints it");
    Ok(())
}

pub(crate) fn run(arguments: &BugsArguments) -> anyhow::Result<ExitCode> {
    let all = bug::all(&place::repository().join("simulation/bugs"))?;
    let chosen = choose(arguments, &all)?;
    let files = Files::with(&all)?;
    let mut output = for_people();
    if arguments.list {
        let mut table = Table::new(["bug", "scenario", "what it breaks"]);
        for Bug { name, about, scenario, .. } in chosen {
            table.row([name, &scenario.to_string(), about]);
        }
        table.write(&mut output, "")?;
        return Ok(ExitCode::SUCCESS);
    }
    let scratch = Scratch::of(&files)?;
    let program = scratch.build(arguments.build.as_deref().unwrap_or("quipu-simulation"))?;
    if arguments.build.is_some() {
        writeln!(output, "{}", program.display())?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = Table::new(["bug", "what it breaks", "scenario", "broken promise", " seeds", " CPU"]);
    let mut caught = 0;
    for bug in &chosen {
        let search = Search::run(arguments, &program, bug)?;
        search.print(bug, (chosen.len() == 1).then_some(&program))?;
        caught += usize::from(search.caught.is_some());
        let promise = search.caught.as_ref().and_then(Outcome::broken).unwrap_or("**not caught**").to_owned();
        table.row([
            &bug.name,
            &bug.about,
            &bug.scenario.to_string(),
            &promise,
            &grouped(search.seeds),
            &seconds(search.cpu_ms),
        ]);
    }
    writeln!(output, "{caught} of {} caught", counted(chosen.len() as u64, "bug", "bugs"))?;
    if arguments.all && arguments.fresh.is_none() {
        publish(&table.to_markdown())?;
    }
    Ok(if caught == chosen.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn choose<'a>(arguments: &BugsArguments, all: &'a [Bug]) -> anyhow::Result<Vec<&'a Bug>> {
    let named = |name: &String| {
        let found = all.iter().find(|bug| bug.name == *name || bug.name.starts_with(&format!("{name:0>2}-")));
        found.with_context(|| format!("there is no bug {name}: --list shows all"))
    };
    if arguments.names.is_empty() { Ok(all.iter().collect()) } else { arguments.names.iter().map(named).collect() }
}

/// The search for a seed that catches a bug.
#[derive(Default)]
struct Search {
    seeds: u64,
    cpu_ms: u64,
    caught: Option<Outcome>,
}

impl Search {
    fn run(arguments: &BugsArguments, program: &Path, bug: &Bug) -> anyhow::Result<Self> {
        let new_pool = || Pool::new(&arguments.pool).map(|pool| pool.of_program(program.to_owned()));
        let mut seeded = new_pool()?.with_bug(&bug.name).keeps_in(place::failures()?.join("bugs").join(&bug.name));
        let mut sound = new_pool()?;
        let mut search = Self::default();
        let mut seeds = arguments.fresh.map_or(bug.scenario.seeds(bug.seed), |family| family.seeds(fresh()));
        while u128::from(search.cpu_ms) < minutes(arguments.minutes)?.as_millis() && search.caught.is_none() {
            while !seeded.is_full()
                && let Some(seed) = seeds.next()
            {
                seeded.start(Task::of_seed(seed))?;
                // The first seed runs alone, since it mostly suffices.
                if search.seeds == 0 {
                    break;
                }
            }
            let Some(outcome) = seeded.wait(|| {})?.map(|done| done.outcome) else { break };
            search.seeds += 1;
            search.cpu_ms += outcome.cpu_ms;
            if outcome.broken().is_some() {
                match sound.all([Task::of_seed(outcome.seed)])?.iter().find_map(|done| done.outcome.broken()) {
                    Some(promise) => {
                        writeln!(for_people(), "! seed {} breaks {promise} without any bug", outcome.seed)?;
                    }
                    None => search.caught = Some(outcome),
                }
            }
        }
        seeded.end_all();
        Ok(search)
    }

    /// With the `program` that has the bug, also says how to examine the run.
    fn print(&self, Bug { name, .. }: &Bug, program: Option<&Path>) -> std::io::Result<()> {
        let mut output = for_people();
        let spent = format!("{} and {} of processor time", counted(self.seeds, "seed", "seeds"), seconds(self.cpu_ms));
        let Some(Outcome { seed, violations, bundle, .. }) = &self.caught else {
            return writeln!(output, "{} {name}: not caught after {spent}", "✗".red().bold());
        };
        let family = Family::of(*seed);
        let first = &violations[0];
        writeln!(
            output,
            "{} {name}: seed {seed} ({family}) breaks {}, after {spent}",
            "✓".green().bold(),
            first.promise
        )?;
        if let (Some(program), Some(bundle)) = (program, bundle) {
            writeln!(output, "  {}\n  bundle: {}", first.details, bundle.display())?;
            writeln!(output, "  replay: {BUG_VARIABLE}={name} {} replay {seed}", program.display())?;
        }
        Ok(())
    }
}

fn publish(table: &str) -> anyhow::Result<()> {
    let file = place::repository().join(DOCUMENT);
    let text = fs::read_to_string(&file).with_context(|| format!("cannot read {DOCUMENT}"))?;
    let (guide, _) = text.split_once(MARKER).with_context(|| format!("{DOCUMENT} lacks the line {MARKER}"))?;
    fs::write(&file, [guide, MARKER, table].concat()).with_context(|| format!("cannot write {DOCUMENT}"))
}
