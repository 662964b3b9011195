//! `quipu recover`: makes a new cluster of one data directory.

use std::io::{self, Write};

use clap::Args;
use quipu_admin::failure::{Failure, with_causes};
use quipu_output::{Table, counted};
use quipu_server::config::{ConfigError, Draft};
use quipu_server::{Completeness, LogCopy, Recovered, RecoveryError, RecoveryMode, system};

use super::config::ConfigArguments;

/// Last resort: create a new cluster from the data directory of one node.
///
/// Use this to restore a copy of a data directory. For backups of quipu backup, use quipu restore
/// instead. This command is also the last resort after the loss of a majority of the data
/// directories, or after all nodes were restored from snapshots of different times and reject each
/// other. Records that only other nodes have are lost, even if they were acknowledged, and later
/// records get their offsets.
///
/// The cluster gets a new id, and keeps no address of the former one. Running clients of the former
/// cluster stop, its writers are fenced, and saved positions are checked against the records that
/// survived.
///
/// Stop all nodes first, and compare their directories with --dry-run. Then run this with the
/// `quipu serve` flags of the node with the newest data, start that node, and delete the lost logs
/// with `quipu log delete`. Start the others with empty data directories. Never start a majority of
/// them with their former ones: they would continue the former cluster. docs/operate/failures/recover.md
/// has the steps.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu recover --config node-1.toml --dry-run
  quipu recover --config node-1.toml --accept-data-loss")]
pub(crate) struct RecoverArguments {
    #[command(flatten)]
    config: ConfigArguments,
    /// Print the end of each log in this directory, and recover nothing.
    #[arg(long)]
    dry_run: bool,
    /// Confirm that data that only other nodes have is lost permanently.
    #[arg(long)]
    accept_data_loss: bool,
    /// Recover even if the directory has no complete replica of some logs. These logs continue with
    /// the records that the directory has. A log of which it has no records stays without a leader
    /// until you delete it.
    #[arg(long)]
    accept_incomplete: bool,
}

pub(crate) async fn run(arguments: RecoverArguments) -> Result<(), Failure> {
    if !arguments.dry_run && !arguments.accept_data_loss {
        let message = "data that only other nodes have will be lost permanently: see what this directory has \
                       with --dry-run, and confirm with --accept-data-loss";
        return Err(Failure::Usage(message.to_owned()));
    }
    let mode = if arguments.dry_run {
        RecoveryMode::DryRun
    } else if arguments.accept_incomplete {
        RecoveryMode::EvenIfIncomplete
    } else {
        RecoveryMode::IfComplete
    };
    let refused = |error: ConfigError| Failure::Refused(error.to_string());
    let config = arguments.config.draft().and_then(Draft::validate).map_err(refused)?;
    let Some(directory) = config.data_directory() else {
        return Err(refused(ConfigError::Missing { key: "data_dir", flag: "--data-dir" }));
    };
    if !directory.is_dir() {
        return Err(Failure::Refused(format!("the data directory {} does not exist", directory.display())));
    }
    let mut outside = system::environment(directory, config.settings(), quipu_rocksdb::OPEN)
        .map_err(|error| Failure::Refused(with_causes(&error)))?;
    let store = config.store().map(|location| location.open(crate::cloud::open, &outside.environment));
    outside.store = store.transpose().map_err(|error| Failure::Refused(error.to_string()))?;
    let recovery =
        quipu_server::recover(&config, outside, mode).map_err(|error| Failure::Refused(error.to_string()))?;
    let Recovered { from, cluster, logs } = match recovery.await {
        Ok(recovered) => recovered,
        Err(ref error @ RecoveryError::Incomplete { ref logs, .. }) => {
            write_logs(logs.iter(), &mut anstream::stderr())?;
            return Err(Failure::Refused(format!(
                "{error}; nothing was recovered. Compare the directories of the other nodes with --dry-run, or \
                 confirm with --accept-incomplete that the rest of these logs is lost"
            )));
        }
        Err(error) => return Err(Failure::Refused(with_causes(&error))),
    };
    let node = config.node();
    let summary = summary(&logs);
    // A dry run creates no cluster.
    let Some(cluster) = cluster else {
        write_logs(logs.iter(), &mut quipu_output::for_people())?;
        return Ok(writeln!(io::stdout(), "node {node} of cluster {from} has {summary}; nothing was recovered")?);
    };
    write_logs(logs.iter().filter(|log| log.completeness != Completeness::Complete), &mut quipu_output::for_people())?;
    let has_lost = logs.iter().any(|log| log.survived.is_none());
    let delete = if has_lost { " and delete the lost logs with `quipu log delete`" } else { "" };
    writeln!(
        io::stdout(),
        "recovered cluster {from} as cluster {cluster}, with {summary}\n\
         Start node {node}{delete}. Then start the other nodes with empty data directories. Keep their former ones \
         until you have checked the logs, but start no node with them."
    )?;
    Ok(())
}

/// Writes a table of `logs`, if there are any.
fn write_logs<'a>(logs: impl Iterator<Item = &'a LogCopy>, output: &mut impl Write) -> io::Result<()> {
    let mut logs = logs.peekable();
    if logs.peek().is_none() {
        return Ok(());
    }
    let mut table = Table::new(["log", " id", " committed", " end", "replica"]);
    for log in logs {
        let ends = log.survived.map(|survived| [survived.committed_end, survived.end].map(|end| end.to_string()));
        let [committed, end] = ends.unwrap_or_else(|| ["-", "lost"].map(str::to_owned));
        table.row([&log.name, &log.id, &committed, &end, &log.completeness]);
    }
    table.write(output, "")
}

/// Returns a text such as `2 complete logs, 1 incomplete, 3 lost`.
fn summary(logs: &[LogCopy]) -> String {
    let complete = logs.iter().filter(|log| log.completeness == Completeness::Complete).count();
    let lost = logs.iter().filter(|log| log.survived.is_none()).count();
    let incomplete = logs.len() - complete - lost;
    let mut summary = counted(complete as u64, "complete log", "complete logs");
    if incomplete > 0 {
        summary += &format!(", {incomplete} incomplete");
    }
    if lost > 0 {
        summary += &format!(", {lost} lost");
    }
    summary
}
