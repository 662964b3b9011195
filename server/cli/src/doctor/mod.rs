//! `quipu doctor`. The console shows the same findings.
//!
//! ```text
//!   cluster ── Survey::take ──▶ facts ── checks of nodes, of data ──▶ findings
//!              all of the I/O            pure
//! ```

mod data;
mod finding;
mod nodes;
mod site;
mod survey;
#[cfg(test)]
mod tests;

use std::io::Write as _;
use std::time::Duration;

use clap::Args;
use owo_colors::{AnsiColors, OwoColorize as _};
use quipu_output::{self as output, counted};
use quipu_sdk::Environment;
use serde_json::json;

pub use self::finding::{Finding, Severity};
pub use self::site::Site;
pub use self::survey::{Scope, Survey};
use crate::connection::ConnectionArguments;
use crate::escape::escaped;
use crate::failure::Failure;

/// Check a cluster, and print each finding with the command that mends it.
///
/// Checks nodes, disks, clocks, certificates, versions and settings, copies and zones, retention,
/// holds, replicated states, groups, transactions, backups and users. Changes nothing, and wakes no
/// log. Exits with 1 if there is a finding, and with 4 if no node responds.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  quipu doctor\n  quipu doctor --ignore backup,administrator:ann --json")]
pub(crate) struct DoctorArguments {
    /// Leave out these findings. Each is named in brackets at the end of its first line.
    #[arg(long, value_name = "CHECK[:SUBJECT],…", value_delimiter = ',')]
    ignore: Vec<String>,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    site: Site,
}

impl DoctorArguments {
    pub(crate) async fn run(self, connection: &ConnectionArguments, environment: &Environment) -> Result<(), Failure> {
        let client = connection.client_with_timeout(environment, Duration::from_secs(10))?;
        let scope = Scope::new(connection.timeout().unwrap_or(Duration::from_secs(5)));
        let survey = Survey::take(&client, &connection.prepare(environment)?.1, &self.site, &scope).await?;
        let mut findings = findings(&survey, &self.site);
        findings.retain(|finding| {
            !self.ignore.iter().any(|ignored| ignored == finding.check || *ignored == finding.name())
        });
        let printed =
            if self.json { output::print_json(&json!({ "findings": findings })) } else { print(&survey, &findings) };
        match findings.len() {
            0 => Ok(printed?),
            count => Err(Failure::Refused(counted(count as u64, "finding", "findings"))),
        }
    }
}

/// Returns the findings of all checks, the most severe first.
pub fn findings(survey: &Survey, site: &Site) -> Vec<Finding> {
    let mut findings = nodes::check(survey, site);
    findings.extend(data::check(survey));
    findings.sort_by_key(|finding| (finding.severity, finding.check != "majority"));
    findings
}

fn print(survey: &Survey, findings: &[Finding]) -> std::io::Result<()> {
    let mut output = output::for_people();
    if findings.is_empty() {
        let nodes = counted(survey.status.nodes.len() as u64, "node", "nodes");
        return writeln!(output, "all is well: {nodes}, {}", counted(survey.status.logs, "log", "logs"));
    }
    for finding in findings {
        let color = if finding.severity == Severity::Problem { AnsiColors::Red } else { AnsiColors::Yellow };
        let [title, reason, name] =
            [&finding.title, &finding.reason, &format!("[{}]", finding.name())].map(|text| escaped(text));
        writeln!(output, "{}: {} {}\n  {reason}", finding.severity.name().color(color), title.bold(), name.dimmed())?;
        writeln!(output, "  $ {}\n", escaped(&finding.command).cyan())?;
    }
    Ok(())
}
