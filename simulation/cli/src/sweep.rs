//! Result of a sweep over many seeds: sums, saved as one line of JSON.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};

use anyhow::Context as _;
use owo_colors::OwoColorize as _;
use quipu_simulation::fault_kind::Kind;
use quipu_simulation::marks;
use quipu_simulation::recorder::FaultCounts;
use quipu_simulation::scenario::{Family, KAFKA_SEEDS};
use serde::{Deserialize, Serialize};

use super::outcome::Outcome;
use super::output::{Table, counted, grouped, per, seconds};
use super::place;

/// Number of seeds from which on a sweep has to reach every mark.
const SEEDS_FOR_ALL_MARKS: u64 = 500;

/// Result of a sweep. Kinds and marks are text here, so that lines of other versions can be read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sweep {
    /// Commit that was run; `None` outside of a repository.
    pub(crate) commit: Option<String>,
    /// First seed; `None` if seeds were chosen one by one.
    pub(crate) from: Option<u64>,
    pub(crate) seeds: u64,
    pub(crate) failures: Vec<Failed>,
    pub(crate) simulated_ms: u64,
    pub(crate) cpu_ms: u64,
    pub(crate) operations: u64,
    pub(crate) faults: BTreeMap<String, FaultCounts>,
    /// Number of seeds that reached each mark.
    pub(crate) marks: BTreeMap<String, u64>,
    /// Time of runs by the family of their scenarios.
    #[serde(default)]
    pub(crate) by_family: BTreeMap<String, Spent>,
}

/// Number and processor time of some runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Spent {
    pub(crate) seeds: u64,
    pub(crate) cpu_ms: u64,
}

impl Spent {
    fn add(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.cpu_ms += other.cpu_ms;
    }
}

/// A seed that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failed {
    pub(crate) seed: u64,
    /// First promise that was broken.
    pub(crate) promise: String,
}

impl Sweep {
    pub(crate) fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.simulated_ms += outcome.simulated_ms;
        self.cpu_ms += outcome.cpu_ms;
        self.operations += outcome.operations;
        for (kind, struck) in &outcome.faults {
            self.strike(kind.name(), *struck);
        }
        for mark in &outcome.marks {
            *self.marks.entry(mark.clone()).or_default() += 1;
        }
        let spent = Spent { seeds: 1, cpu_ms: outcome.cpu_ms };
        self.by_family.entry(Family::of(outcome.seed).to_string()).or_default().add(spent);
        if let Some(promise) = outcome.broken() {
            self.failures.push(Failed { seed: outcome.seed, promise: promise.to_owned() });
        }
    }

    /// Adds another sweep's sums.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.simulated_ms += other.simulated_ms;
        self.cpu_ms += other.cpu_ms;
        self.operations += other.operations;
        for (kind, struck) in &other.faults {
            self.strike(kind, *struck);
        }
        for (mark, seeds) in &other.marks {
            *self.marks.entry(mark.clone()).or_default() += seeds;
        }
        for (family, spent) in &other.by_family {
            self.by_family.entry(family.clone()).or_default().add(*spent);
        }
        self.failures.extend(other.failures.iter().cloned());
    }

    fn strike(&mut self, kind: &str, more: FaultCounts) {
        let struck = self.faults.entry(kind.to_owned()).or_default();
        struck.scheduled += more.scheduled;
        struck.fired += more.fired;
        struck.hit += more.hit;
    }

    /// Number of faults that began.
    pub(crate) fn fired(&self) -> u64 {
        self.faults.values().map(|struck| struck.fired).sum()
    }

    /// Marks that no seed reached. A sweep of [`KAFKA_SEEDS`] needs only those of Kafka's clients.
    pub(crate) fn never_reached(&self) -> Vec<&'static str> {
        let prefix = if self.from.is_some_and(|seed| KAFKA_SEEDS.contains(&seed)) { "kafka-" } else { "" };
        marks::ALL
            .iter()
            .map(|(mark, _)| *mark)
            .filter(|mark| mark.starts_with(prefix) && !self.marks.contains_key(*mark))
            .collect()
    }

    /// Returns true if every promise was kept and, over enough seeds, every mark reached.
    pub(crate) fn is_good(&self) -> bool {
        self.failures.is_empty() && (self.full_runs() < SEEDS_FOR_ALL_MARKS || self.never_reached().is_empty())
    }

    fn full_runs(&self) -> u64 {
        [Family::Full, Family::Kafka]
            .iter()
            .filter_map(|family| Some(self.by_family.get(&family.to_string())?.seeds))
            .sum()
    }

    /// Appends this sweep to the recorded ones.
    pub(crate) fn keep(&self) -> anyhow::Result<()> {
        let file = place::sweeps()?;
        let line = serde_json::to_string(self)? + "\n";
        fs::create_dir_all(place::simulation()?)?;
        let mut sweeps = OpenOptions::new().create(true).append(true).open(&file)?;
        // In one write, since several sweeps may end at the same time.
        sweeps.write_all(line.as_bytes()).with_context(|| format!("cannot write {}", file.display()))
    }

    pub(crate) fn print_tables(&self, output: &mut impl Write) -> io::Result<()> {
        self.print_faults(output)?;
        self.print_marks(output)
    }

    pub(crate) fn print(&self, output: &mut impl Write) -> io::Result<()> {
        let simulated = format!("{} simulated in {}", seconds(self.simulated_ms), seconds(self.cpu_ms));
        let speed = format!("{:.1} simulated seconds for each CPU second", per(self.simulated_ms, self.cpu_ms));
        let calls = counted(self.operations, "call", "calls");
        let faults = counted(self.fired(), "fault", "faults");
        writeln!(output, "\n{}", counted(self.seeds, "seed", "seeds").bold())?;
        writeln!(output, "  {simulated} of processor time: {speed}")?;
        let each = self
            .by_family
            .iter()
            .map(|(name, spent)| format!("{name} {} × {} ms", spent.seeds, spent.cpu_ms / spent.seeds.max(1)));
        writeln!(output, "  {}", each.collect::<Vec<_>>().join(", "))?;
        writeln!(output, "  {calls}, {faults}")?;
        let failures = counted(self.failures.len() as u64, "failure", "failures");
        if self.failures.is_empty() {
            return writeln!(output, "  {} every promise was kept", "✓".green().bold());
        }
        writeln!(output, "  {} {failures}", "✗".red().bold())?;
        let mut by_promise: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for failed in &self.failures {
            by_promise.entry(&failed.promise).or_default().push(failed.seed.to_string());
        }
        for (promise, seeds) in by_promise {
            writeln!(output, "    {promise}: {}", seeds.join(" "))?;
        }
        Ok(())
    }

    fn print_faults(&self, output: &mut impl Write) -> io::Result<()> {
        let mut table = Table::new(["fault", " scheduled", " fired", " hit"]);
        for kind in Kind::ALL {
            let struck = self.faults.get(kind.name()).copied().unwrap_or_default();
            let counts = [struck.scheduled, struck.fired, struck.hit].map(grouped);
            let [scheduled, fired, hit] = counts;
            table.row([&kind.name(), &scheduled, &fired, &hit]);
        }
        writeln!(output)?;
        table.write(output, "")
    }

    fn print_marks(&self, output: &mut impl Write) -> io::Result<()> {
        let mut table = Table::new(["mark", " seeds", ""]);
        for (mark, about) in marks::ALL {
            let Some(seeds) = self.marks.get(*mark) else { continue };
            table.row([mark, &grouped(*seeds), about]);
        }
        writeln!(output)?;
        table.write(output, "")?;
        let missing = self.never_reached();
        if missing.is_empty() {
            return Ok(());
        }
        let verdict = if self.full_runs() < SEEDS_FOR_ALL_MARKS {
            format!("no failure in a sweep of fewer than {SEEDS_FOR_ALL_MARKS} full runs")
        } else {
            format!("{} in a sweep of {SEEDS_FOR_ALL_MARKS} full runs or more", "a failure".red())
        };
        writeln!(output, "never reached ({verdict}): {}", missing.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quipu_simulation::violation::Violation;

    use super::*;

    #[test]
    fn sweep_of_many_seeds_fails_if_a_mark_is_never_reached() {
        let all: BTreeSet<String> = marks::ALL.iter().map(|(mark, _)| (*mark).to_owned()).collect();
        let mut sweep = Sweep::default();
        for seed in 1..SEEDS_FOR_ALL_MARKS {
            sweep.add(&Outcome { seed: 10 * seed, marks: all.iter().skip(1).cloned().collect(), ..Outcome::default() });
        }
        assert!(sweep.is_good(), "{} seeds need not reach everything", sweep.seeds);
        sweep.add(&Outcome::default());
        assert!(!sweep.is_good(), "{} seeds have to", sweep.seeds);
        assert_eq!(sweep.never_reached(), [marks::ALL[0].0]);
        sweep.add(&Outcome { marks: all, ..Outcome::default() });
        assert!(sweep.is_good());
        sweep.add(&Outcome::lost(7, Violation::new("no-crash", "it is gone"), 0));
        assert!(!sweep.is_good());
    }
}
