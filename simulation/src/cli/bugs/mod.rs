//! `quipu-simulation bugs`: shows that the simulator finds known defects.
//!
//! ```text
//!   bugs/*.patch ─▶ scratch copy of the source ─▶ built ─▶ seeds until one fails
//!                                                            │ and does not fail
//!                                                            ▼ without the bug
//!                                                          caught
//! ```
//!
//! The production code has no trace of these defects: they are patches, and are applied to a copy.

mod patch;
mod scratch;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use owo_colors::OwoColorize as _;

use self::patch::Patch;
use self::scratch::Scratch;
use super::outcome::Outcome;
use super::output::{Table, counted, for_people, grouped, seconds};
use super::place;
use super::pool::{self, Pool, PoolArguments, Task};
use super::run::minutes;

/// File that has the table.
const DOCUMENT: &str = "simulation/bugs/README.md";
const BEGIN: &str = "<!-- bugs -->";
const END: &str = "<!-- /bugs -->";

/// Apply known defects to a copy of the source, one at a time, and check that they are found.
///
/// Each file of simulation/bugs is a patch with a description above it. A seed counts only if it
/// keeps every promise without the defect, and breaks one that no seed breaks without any: a defect
/// changes all that follows, so that an existing failure may show with another seed.
#[derive(Debug, Args)]
pub(crate) struct BugsArguments {
    /// Only bugs whose names begin with this [default: all].
    names: Vec<String>,
    /// Maximum number of seeds for each bug.
    #[arg(long, value_name = "N", default_value_t = 500)]
    seeds: u64,
    /// Start no run for a bug after this many minutes.
    #[arg(long, value_name = "M", default_value_t = 10.0)]
    minutes: f64,
    /// Number of seeds to run without a defect first, to find promises that break anyway.
    #[arg(long, value_name = "N", default_value_t = 100)]
    sound_seeds: u64,
    /// Only check that every patch applies, except those that need a missing feature.
    #[arg(long, conflicts_with_all = ["write", "list"])]
    check: bool,
    /// Only list the bugs.
    #[arg(long, conflicts_with = "write")]
    list: bool,
    /// Update the rows of these bugs in the table of simulation/bugs/README.md.
    #[arg(long)]
    write: bool,
    #[command(flatten)]
    pool: PoolArguments,
}

pub(crate) fn run(arguments: &BugsArguments) -> anyhow::Result<ExitCode> {
    let mut patches = patch::all(&place::repository().join("simulation/bugs"))?;
    if !arguments.names.is_empty() {
        for name in &arguments.names {
            let known = patches.iter().any(|patch| patch.name.starts_with(name.as_str()));
            anyhow::ensure!(known, "no bug's name begins with \"{name}\"; --list shows all bugs");
        }
        patches.retain(|patch| arguments.names.iter().any(|name| patch.name.starts_with(name.as_str())));
    }
    let mut output = for_people();
    if arguments.list {
        let mut table = Table::new(["bug", "what it breaks", "needs"]);
        for Patch { name, about, needs, .. } in patches {
            table.row([&name, &about, &needs.unwrap_or_default()]);
        }
        table.write(&mut output, "")?;
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.check {
        return check(&Scratch::to_check()?, &patches);
    }
    let scratch = Scratch::new()?;
    let mut table = Table::new(["bug", "what it breaks", "caught by seed", "promise", " seeds", " CPU"]);
    let mut all_caught = true;
    scratch.seed_target()?;
    let anyway = broken_without_defect(arguments)?;
    for promise in &anyway {
        writeln!(output, "ignored, since it also breaks without a defect: {promise}")?;
    }
    for patch in &patches {
        let verdict = match &patch.needs {
            Some(feature) => BugResult::Skipped(feature.clone()),
            None => find_seed(arguments, &scratch, patch, &anyway)?,
        };
        all_caught &= !matches!(verdict, BugResult::Missed { .. } | BugResult::Broken(_));
        verdict.print(patch)?;
        let [seed, promise, seeds, cpu] = verdict.cells();
        table.row([&patch.name, &patch.about, &seed, &promise, &seeds, &cpu]);
    }
    writeln!(output)?;
    table.write(&mut output, "")?;
    if arguments.write {
        publish(&table.to_markdown())?;
    }
    Ok(if all_caught { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn check(scratch: &Scratch, patches: &[Patch]) -> anyhow::Result<ExitCode> {
    let mut output = for_people();
    let mut all_apply = true;
    // Patches that need a missing feature do not apply yet.
    let patches: Vec<&Patch> = patches.iter().filter(|patch| patch.needs.is_none()).collect();
    for patch in &patches {
        scratch.restore(patch.vendor.as_deref())?;
        match scratch.applies(patch) {
            Ok(()) => writeln!(output, "{} {}", "✓".green().bold(), patch.name)?,
            Err(why) => {
                all_apply = false;
                writeln!(output, "{} {}: {why}", "✗".red().bold(), patch.name)?;
            }
        }
    }
    writeln!(output, "{}", counted(patches.len() as u64, "patch checked", "patches checked"))?;
    Ok(if all_apply { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Result for one bug.
enum BugResult {
    Caught {
        seed: u64,
        promise: String,
        seeds: u64,
        cpu_ms: u64,
    },
    Missed {
        seeds: u64,
        cpu_ms: u64,
    },
    /// The patched source does not compile.
    Broken(String),
    /// The bug needs a feature that does not exist yet.
    Skipped(String),
}

impl BugResult {
    fn cells(&self) -> [String; 4] {
        let none = String::new;
        match self {
            Self::Caught { seed, promise, seeds, cpu_ms } => {
                [seed.to_string(), promise.clone(), grouped(*seeds), seconds(*cpu_ms)]
            }
            Self::Missed { seeds, cpu_ms } => ["not caught".to_owned(), none(), grouped(*seeds), seconds(*cpu_ms)],
            Self::Broken(_) => ["does not compile".to_owned(), none(), none(), none()],
            Self::Skipped(feature) => [format!("needs {feature}"), none(), none(), none()],
        }
    }

    fn print(&self, patch: &Patch) -> anyhow::Result<()> {
        let mut output = for_people();
        let name = &patch.name;
        match self {
            Self::Caught { seed, promise, seeds, cpu_ms } => {
                let spent = format!("after {seeds} seeds and {} of processor time", seconds(*cpu_ms));
                writeln!(output, "{} {name}: seed {seed} breaks {promise}, {spent}", "✓".green().bold())?;
            }
            Self::Missed { seeds, .. } => {
                writeln!(output, "{} {name}: not caught by {seeds} seeds", "✗".red().bold())?;
            }
            Self::Broken(why) => writeln!(output, "{} {name}: {why}", "✗".red().bold())?,
            Self::Skipped(feature) => writeln!(output, "- {name}: needs {feature}")?,
        }
        Ok(())
    }
}

/// The promises that break without any defect.
fn broken_without_defect(arguments: &BugsArguments) -> anyhow::Result<BTreeSet<String>> {
    let seeds = (1..=arguments.sound_seeds).map(|seed| Task { seed, ..Task::default() });
    let done = Pool::new(&arguments.pool)?.all(seeds)?;
    let violations = done.into_iter().flat_map(|done| done.outcome.violations);
    Ok(violations.map(|violation| violation.promise).collect())
}

fn find_seed(
    arguments: &BugsArguments,
    scratch: &Scratch,
    patch: &Patch,
    anyway: &BTreeSet<String>,
) -> anyhow::Result<BugResult> {
    scratch.restore(patch.vendor.as_deref())?;
    let built = scratch.apply(patch).and_then(|()| scratch.build());
    let binary = match built {
        Ok(binary) => binary,
        Err(why) => return Ok(BugResult::Broken(format!("{why:#}"))),
    };
    let failures = place::failures()?.join("bugs").join(&patch.name);
    let mut pool = Pool::new(&arguments.pool)?.of_program(binary).keeps_in(failures);
    let mut sound = Pool::new(&arguments.pool)?;
    let ends_at = pool::now() + minutes(arguments.minutes)?;
    let (mut seeds, mut cpu_ms) = (0, 0);
    let first = patch.from.unwrap_or(1);
    let mut next = first..first.saturating_add(arguments.seeds);
    loop {
        if !pool.is_full()
            && pool::now() < ends_at
            && let Some(seed) = next.next()
        {
            pool.start(Task::of_seed(seed))?;
            continue;
        }
        let Some(done) = pool.wait(|| {})? else { return Ok(BugResult::Missed { seeds, cpu_ms }) };
        seeds += 1;
        cpu_ms += done.outcome.cpu_ms;
        let Outcome { seed, .. } = done.outcome;
        let Some(promise) = done.outcome.broken().filter(|promise| !anyway.contains(*promise)) else { continue };
        // A seed that also fails without the bug proves nothing.
        let without = sound.all([Task { seed, ..Task::default() }])?;
        if without.iter().all(|done| done.outcome.broken().is_none()) {
            pool.end_all();
            return Ok(BugResult::Caught { seed, promise: promise.to_owned(), seeds, cpu_ms });
        }
    }
}

/// Puts the table between its markers.
fn publish(table: &str) -> anyhow::Result<()> {
    let file: PathBuf = place::repository().join(DOCUMENT);
    let text = fs::read_to_string(&file).with_context(|| format!("cannot read {DOCUMENT}"))?;
    let text = with_table(&text, table).with_context(|| format!("{DOCUMENT} lacks {BEGIN} or {END}"))?;
    fs::write(&file, text).with_context(|| format!("cannot write {DOCUMENT}"))
}

/// Puts `table` between the markers. Rows of other bugs stay, and so does the text below them.
fn with_table(text: &str, table: &str) -> Option<String> {
    let (before, rest) = text.split_once(BEGIN)?;
    let (old, after) = rest.split_once(END)?;
    let (mut rows, mut head, mut below) = (BTreeMap::new(), String::new(), String::new());
    for line in old.trim_start().split_inclusive('\n') {
        match bug_of(line) {
            Some(bug) => drop(rows.insert(patch::order(bug), line)),
            None if line.starts_with('|') => {}
            None => below.push_str(line),
        }
    }
    for line in table.split_inclusive('\n') {
        match bug_of(line) {
            Some(bug) => drop(rows.insert(patch::order(bug), line)),
            None => head.push_str(line),
        }
    }
    let rows: String = rows.into_values().collect();
    Some(format!("{before}{BEGIN}\n{head}{rows}{below}{END}{after}"))
}

/// Name of the bug in a row of the table. Names begin with a number.
fn bug_of(line: &str) -> Option<&str> {
    line.strip_prefix("| ")?.split(' ').next().filter(|name| name.starts_with(|first: char| first.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_results_replace_only_the_rows_of_their_bugs() {
        let old = "a\n<!-- bugs -->\n| bug |\n| 01-a | old |\n| 03-c | old |\n\nnote\n<!-- /bugs -->\nb\n";
        let table = "| bug |\n| 02-b | new |\n| 03-c | new |\n";
        let once = with_table(old, table).expect("it has its markers");
        assert_eq!(once, old.replace("| 03-c | old |", "| 02-b | new |\n| 03-c | new |"));
        assert_eq!(with_table(&once, table).as_ref(), Some(&once));
        assert_eq!(with_table("nothing", ""), None);
    }

    #[test]
    fn document_has_markers_for_the_result_table() {
        let text = fs::read_to_string(place::repository().join(DOCUMENT)).expect("it is there");
        assert!(with_table(&text, "").is_some(), "{DOCUMENT} lacks {BEGIN} or {END}");
    }
}
