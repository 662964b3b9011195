//! Directory that is kept of a run that broke a promise.
//!
//! ```text
//!   17-no-lost-record/
//!     how.txt           what broke, and the command that repeats it
//!     timeline.html     the run as a page, for a person
//!     scenario.json     everything that was decided before it began
//!     trace.txt         everything that happened, a line each
//!     history.json      every call with its answer
//!     violations.json   what broke, with the calls that show it
//! ```

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use crate::event::Event;
use crate::history::Operation;
use crate::promises;
use crate::scenario::Scenario;
use crate::timeline::{self, Heading};
use crate::violation::Violation;

/// Everything that is written about a run.
#[derive(Clone, Copy, Debug)]
pub struct Bundle<'a> {
    /// Scenario of the run.
    pub scenario: &'a Scenario,
    /// Commit of the simulator, if known.
    pub commit: Option<&'a str>,
    /// Events of the run. Empty if its process left none behind.
    pub events: &'a [Event],
    /// The clients' calls.
    pub operations: &'a [Operation],
    /// Log name of each group, by group number.
    pub groups: &'a BTreeMap<u64, String>,
    /// Promises that were broken.
    pub violations: &'a [Violation],
}

/// Names the seeded bug that is on, in a program that `bugs` has built.
pub const BUG_VARIABLE: &str = "QUIPU_BUG";

/// Name of a failure's directory.
pub fn name(seed: u64, violations: &[Violation]) -> String {
    let promise = violations.first().map_or("all-kept", |first| first.promise.as_str());
    format!("{seed}-{promise}")
}

/// Command that repeats a run whose bundle is in `directory`. A scenario that differs from the one
/// of its seed needs its file.
pub fn replay_command(scenario: &Scenario, directory: &Path) -> String {
    let command = format!("{} replay {}", program(), scenario.seed);
    if Scenario::draw(scenario.seed) == *scenario {
        return command;
    }
    format!("{command} --scenario {}", quoted(&directory.join("scenario.json")))
}

/// Command that runs this program, with the seeded bug that is on.
fn program() -> String {
    let plain = "cargo run --release --bin quipu-simulation --";
    match std::env::var(BUG_VARIABLE) {
        Ok(bug) => format!("{BUG_VARIABLE}={bug} $({plain} bugs --build quipu-simulation)"),
        Err(_) => plain.to_owned(),
    }
}

/// Path, quoted for a shell if necessary.
pub(crate) fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+".contains(&byte);
    if text.bytes().all(plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

impl Bundle<'_> {
    /// Writes the bundle into `directory`, over existing files.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir_all(directory)?;
        let replay = replay_command(self.scenario, directory);
        let json = |name: &str, value: serde_json::Result<String>| fs::write(directory.join(name), value? + "\n");
        json("scenario.json", serde_json::to_string_pretty(self.scenario))?;
        json("history.json", serde_json::to_string_pretty(self.operations))?;
        json("violations.json", serde_json::to_string_pretty(self.violations))?;
        let trace: String = self.events.iter().map(|event| format!("{event}\n")).collect();
        fs::write(directory.join("trace.txt"), trace)?;
        fs::write(directory.join("how.txt"), self.how(&replay, directory))?;
        let page = timeline::html(&self.heading(replay), self.events, self.operations, self.violations);
        fs::write(directory.join("timeline.html"), page)
    }

    pub(crate) fn heading(&self, replay: String) -> Heading {
        Heading {
            seed: self.scenario.seed,
            commit: self.commit.unwrap_or("unknown").to_owned(),
            replay,
            settings: self.scenario.summary(),
            groups: self.groups.iter().map(|(group, name)| (*group, name.clone())).collect(),
            promises: promises::ALL.iter().map(|(name, words)| ((*name).to_owned(), (*words).to_owned())).collect(),
        }
    }

    fn how(&self, replay: &str, directory: &Path) -> String {
        let mut text = format!("Seed {}", self.scenario.seed);
        if let Some(commit) = self.commit {
            text += &format!(", commit {commit}");
        }
        text += "\n\n";
        for violation in self.violations {
            text += &format!("{violation}\n");
            if let Some(meaning) = promises::meaning(&violation.promise) {
                text += &format!("  promise: {meaning}\n");
            }
        }
        let scenario = quoted(&directory.join("scenario.json"));
        let program = program();
        let seed = self.scenario.seed;
        text += &format!(
            "\nRepeat the run on that commit:\n  {replay}\n\
             \nRepeat it on a commit where the seed gives another scenario:\n  \
             {program} replay {seed} --scenario {scenario}\n\
             \nPrint events as they happen, for a run that hangs or dies:\n  {replay} --trace\n\
             \nPrint the log messages of the nodes:\n  {replay} --log quipu=debug\n\
             \nFind the smallest scenario that still fails:\n  \
             {program} shrink {seed} --scenario {scenario}\n"
        );
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_reproduces_the_scenario_that_was_drawn_from_it() {
        let drawn = Scenario::draw(17);
        let directory = Path::new("a place/17-no-lost-record");
        let by_seed = "cargo run --release --bin quipu-simulation -- replay 17";
        assert_eq!(replay_command(&drawn, directory), by_seed);
        let smaller = Scenario { faults: Vec::new(), ..drawn };
        let by_file = format!("{by_seed} --scenario 'a place/17-no-lost-record/scenario.json'");
        assert_eq!(replay_command(&smaller, directory), by_file);
    }
}
