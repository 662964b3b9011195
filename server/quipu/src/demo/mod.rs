//! `quipu demo`: failures of a real cluster, and a check of every record.
//!
//! ```text
//!   input      lines to append, in a file beside the nodes' data
//!   scenario   steps: start, append, kill, restart, lose a disk, replace a node, compare
//!   appending, watching, comparing   parts of the steps
//!   report     output: headings, marks, progress bars
//! ```
//!
//! The demo uses only what every user has: this program for the nodes, and the SDK for everything else. It is also a
//! test, and fails if an acknowledged record is missing, duplicated or different.

mod appending;
mod comparing;
mod input;
mod report;
mod scenario;
mod watching;

use std::path::PathBuf;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_cli::signals::Signals;
use quipu_sdk::Environment;

use self::input::Input;
use self::report::Report;
use self::scenario::Scenario;
use quipu::local_cluster::Directory;

/// Show how three nodes survive a killed leader and a deleted disk.
///
/// Starts three nodes as processes and appends every line of the input. While it appends, it kills
/// the log's leader with SIGKILL, and then starts it again. Next it deletes the data directory of
/// another node, and waits until that node has copied the log. Then a fourth node joins, and the first
/// one is drained and removed. At the end it compares the copy on
/// each node with the input, byte for byte. Exits with 1 if an acknowledged record is missing,
/// duplicated or different.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu demo
  quipu demo --input /var/log/dpkg.log --data-dir ./demo-data")]
pub(crate) struct DemoArguments {
    /// File with the lines to append. Default: the source files of this repository, or those in the
    /// program if it runs elsewhere.
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Directory for the nodes' data and logs, which must be empty or missing. It is not removed.
    /// Default: a temporary directory, which is removed after success.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Port of the first node, from 1 to 65532. Default: the first of four consecutive free ports
    /// from 7101 on.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_532))]
    base_port: Option<u16>,
}

pub(crate) async fn run(arguments: DemoArguments, environment: Environment) -> Result<(), Failure> {
    let mut signals = Signals::listen().map_err(|error| Failure::system("listen for Ctrl-C", &error))?;
    let mut directory = Directory::new(arguments.data_dir, "demo")?;
    let path = directory.path.clone();
    let input = Input::gather(arguments.input.as_deref(), &path).await?;
    let mut report = Report::new();
    report.title("Quipu: three nodes, one log, a killed leader and a deleted disk");
    report.info(format_args!("input  {input}"));
    let kept = if directory.temporary { ", removed at the end" } else { "" };
    report.info(format_args!("data   {}{kept}", path.display()));
    if let Some(warning) = quipu::this_build::speed_warning() {
        report.info(format_args!("speed  {warning}"));
    }
    let demo =
        async { Scenario::new(input, path.clone(), arguments.base_port, environment, report).await?.run().await };
    let outcome = tokio::select! {
        biased;
        _ = signals.next() => return Err(Failure::Refused("stopped before the demo was complete".to_owned())),
        outcome = demo => outcome,
    };
    // After a failure, the nodes' logs are kept: they contain the cause.
    directory.temporary &= outcome.is_ok();
    outcome.map_err(|failure| failure.context(format_args!("the demo failed (see {}/*.log)", path.display())))
}
