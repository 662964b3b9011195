//! `quipu doctor`: its flags and its output. The checks are in [`quipu_admin::doctor`].

mod bundle;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use owo_colors::{AnsiColors, OwoColorize as _};
use quipu_admin::doctor::{Finding, Scope, Severity, Site, Survey, findings};
use quipu_admin::escape::escaped;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, counted};
use quipu_sdk::Environment;
use serde_json::json;

use self::bundle::Bundle;
use crate::connection::{ConnectionArguments, connect_failure};

const HEADING: &str = "Advice of the doctor ({node} and {host} are replaced)";

/// Check a cluster, and print each finding with the command that fixes it.
///
/// Checks nodes, disks, clocks, certificates, versions and settings, copies and zones, retention,
/// holds, replicated states, groups, transactions, backups and users. Changes nothing, and wakes no
/// log. Exits with 1 if there is a finding, and with 4 if no node responds.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quipu doctor\n  quipu doctor --ignore backup,administrator:ann --json\n  quipu doctor --bundle report.tar.gz"
)]
pub(crate) struct DoctorArguments {
    /// Leave out these findings. Each is named in brackets at the end of its first line.
    #[arg(long, value_name = "CHECK[:SUBJECT],…", value_delimiter = ',')]
    ignore: Vec<String>,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
    /// Also write a new archive (tar.gz) for a bug report. It has names of logs, users and hosts, but no secrets or
    /// records.
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    site: SiteArguments,
}

#[expect(missing_docs, reason = "it would replace the help text of a command")]
#[derive(Clone, Debug, Args)]
pub struct SiteArguments {
    /// Command to suggest for the restart of a node. It is printed, never run.
    #[arg(long, value_name = "COMMAND", env = "QUIPU_RESTART_COMMAND", hide_env_values = true, help_heading = HEADING)]
    #[arg(default_value = "ssh {host} sudo systemctl restart quipu")]
    restart_command: String,
    /// Command to suggest for the renewal of a node's certificate.
    #[arg(long, value_name = "COMMAND", env = "QUIPU_RENEW_COMMAND", hide_env_values = true, help_heading = HEADING)]
    #[arg(default_value = "quipu certs node {node} --host {host} --ca CA_DIR --out CERTS_DIR")]
    renew_command: String,
    /// Data directory of each node, if this machine sees them. Default: none is checked.
    #[arg(long, value_name = "DIRECTORY", env = "QUIPU_NODE_DIR", hide_env_values = true, help_heading = HEADING)]
    node_dir: Option<String>,
}

impl From<SiteArguments> for Site {
    fn from(SiteArguments { restart_command, renew_command, node_dir }: SiteArguments) -> Self {
        Self { restart_command, renew_command, node_dir }
    }
}

impl DoctorArguments {
    /// Runs the checks. `version` is that of this program.
    pub(crate) async fn run(
        self,
        connection: &ConnectionArguments,
        environment: &Environment,
        version: &str,
    ) -> Result<(), Failure> {
        let client = connection.client_with_timeout(environment, Duration::from_secs(10))?;
        let timeout = connection.timeout().unwrap_or(Duration::from_secs(5));
        let scope = Scope::new(timeout);
        let site = Site::from(self.site);
        let (_, environment) = connection.prepare(environment).map_err(connect_failure)?;
        let survey = Survey::take(&client, &environment, &site, &scope).await;
        if let Some(path) = &self.bundle {
            write_bundle(Bundle::new(&client, &environment, timeout), &survey, path, version).await?;
        }
        let survey = survey?;
        let mut findings = findings(&survey, &site);
        findings.retain(|finding| {
            !self.ignore.iter().any(|ignored| ignored == finding.check || *ignored == finding.name())
        });
        let printed =
            if self.json { output::print_json(&json!({ "findings": findings })) } else { print(&survey, &findings) };
        // Findings determine the exit code even if they could not be printed.
        match findings.len() {
            0 => Ok(printed?),
            count => Err(Failure::Refused(counted(count as u64, "finding", "findings"))),
        }
    }
}

/// Writes a bundle, also of a `survey` that has failed.
async fn write_bundle(
    mut bundle: Bundle<'_>,
    survey: &Result<Survey, Failure>,
    path: &Path,
    version: &str,
) -> Result<(), Failure> {
    match survey {
        Ok(survey) => bundle.collect(survey).await,
        Err(failure) => bundle.lacks_cluster(failure),
    }
    let is_complete = bundle.is_complete();
    bundle.write(path, version)?;
    let remark = if is_complete { "" } else { ": its README names the parts that could not be fetched" };
    crate::report(&format!("wrote {}{remark}", path.display()));
    Ok(())
}

fn print(survey: &Survey, findings: &[Finding]) -> std::io::Result<()> {
    let mut output = output::for_people();
    if findings.is_empty() {
        let nodes = counted(survey.status.nodes.len() as u64, "node", "nodes");
        return writeln!(output, "all is well: {nodes}, {}", counted(survey.status.logs, "log", "logs"));
    }
    for finding in findings {
        let color = if finding.severity == Severity::Problem { AnsiColors::Red } else { AnsiColors::Yellow };
        let title = escaped(&finding.title);
        let reason = escaped(&finding.reason);
        let name = escaped(&format!("[{}]", finding.name()));
        writeln!(output, "{}: {} {}\n  {reason}", finding.severity.name().color(color), title.bold(), name.dimmed())?;
        writeln!(output, "  $ {}\n", escaped(&finding.command).cyan())?;
    }
    Ok(())
}
