//! The result of a benchmark: named numbers, and the limits that they have exceeded.

use std::io::Write as _;
use std::time::Duration;

use quipu_admin::failure::Failure;
use quipu_cli::bench::rounded;
use quipu_output::{self as output, Table};
use serde_json::{Map, Value};

/// The figures of one benchmark, in the order of their measurement. A name ends with its unit.
#[derive(Default)]
pub(crate) struct Figures {
    values: Vec<(String, Value)>,
    violations: Vec<String>,
}

impl Figures {
    pub(crate) fn add(&mut self, name: &str, value: f64) {
        self.values.push((name.to_owned(), rounded(value).into()));
    }

    pub(crate) fn add_count(&mut self, name: &str, count: u64) {
        self.values.push((name.to_owned(), count.into()));
    }

    pub(crate) fn add_time(&mut self, name: &str, time: Duration) {
        self.add(&format!("{name}, ms"), milliseconds(time));
    }

    /// Adds the median, the lowest and the highest of `values`, which must not be empty.
    pub(crate) fn add_spread(&mut self, name: &str, values: &[f64]) {
        self.add(&format!("median {name}"), median(values));
        self.add(&format!("lowest {name}"), values.iter().copied().fold(f64::INFINITY, f64::min));
        self.add(&format!("highest {name}"), values.iter().copied().fold(f64::NEG_INFINITY, f64::max));
    }

    /// Lets the benchmark fail with `violation`, once its figures are printed.
    pub(crate) fn fail(&mut self, violation: String) {
        self.violations.push(violation);
    }

    pub(crate) fn print_table(&self) -> Result<(), Failure> {
        let mut table = Table::new(["figure", " value"]);
        for (name, value) in &self.values {
            table.row([name, value]);
        }
        let mut output = output::for_people();
        table.write(&mut output, "")?;
        Ok(output.flush()?)
    }

    pub(crate) fn print_json(&self) -> Result<(), Failure> {
        let object: Map<String, Value> = self.values.iter().cloned().collect();
        Ok(output::print_json(&object)?)
    }

    /// Fails if the benchmark has exceeded a limit.
    pub(crate) fn check_limits(&self) -> Result<(), Failure> {
        if self.violations.is_empty() { Ok(()) } else { Err(Failure::Refused(self.violations.join("; "))) }
    }
}

/// Returns the median of `values`, which must not be empty.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() - 1) / 2].midpoint(sorted[sorted.len() / 2])
}

pub(crate) fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
