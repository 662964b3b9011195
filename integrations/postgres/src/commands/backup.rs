//! The command `backup`, with `list`, `delete`, `trim` and `release`.

use std::io::{self, Write as _};
use std::time::Duration;

use clap::{Args, Subcommand};
use quipu_sdk::{CheckpointId, Client, CursorName, Environment, Timestamp};
use serde_json::{Value, json};

use super::arguments::{LogArgument, SourceArgument};
use super::exit::{Exit, Failure};
use crate::backup::{self, BackupError, BackupInfo, Trimmed};
use crate::log::WalLog;
use crate::restore::TargetTime;

/// Arguments of `backup`.
#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub struct BackupArguments {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    log: Option<LogArgument>,
    #[command(flatten)]
    source: Option<SourceArgument>,
    /// Text that describes the backup.
    #[arg(long, value_name = "TEXT", default_value = "quipu")]
    label: String,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the backups, oldest first.
    List {
        #[command(flatten)]
        log: LogArgument,
        /// Print one JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Delete a backup. Its WAL stays until the log is trimmed.
    Delete {
        #[command(flatten)]
        log: LogArgument,
        /// Id of the backup.
        id: u64,
    },
    /// Delete the WAL before the oldest backup, unless a restore holds it. A standby that is further behind
    /// needs a new restore.
    Trim {
        #[command(flatten)]
        log: LogArgument,
        /// First delete the backups that no restore to a time within this period needs, such as 7d.
        #[arg(long, value_name = "DURATION", value_parser = quipu_sdk::units::parse_duration)]
        keep: Option<Duration>,
    },
    /// End the hold of a restore on its WAL. A restored server runs this at the end of its recovery.
    Release {
        #[command(flatten)]
        log: LogArgument,
        /// Name of the hold.
        hold: CursorName,
    },
}

impl BackupArguments {
    pub(super) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        let open = async |log: LogArgument| WalLog::open(client, &log.log_name).await;
        match (self.action, self.log.zip(self.source)) {
            (Some(Action::List { log, json }), _) => {
                let backups = backup::list(&open(log).await?).await?;
                print(&if json { Value::from_iter(backups.iter().map(to_json)).to_string() } else { table(&backups) })
            }
            (Some(Action::Delete { log, id }), _) => {
                Ok(backup::delete(&open(log).await?, CheckpointId::new(id)).await?)
            }
            (Some(Action::Trim { log, keep }), _) => trim(&open(log).await?, keep, environment).await,
            (Some(Action::Release { log, hold }), _) => Ok(backup::release(&open(log).await?, &hold).await?),
            (None, Some((log, source))) => {
                let source = source.conninfo()?;
                let backup = backup::take(&open(log).await?, environment, &source, &self.label).await?;
                tracing::info!("stored {} bytes, consistent from {}", backup.bytes, backup.end);
                print(&backup.id.to_string())
            }
            (None, None) => Err(Failure { exit: Exit::Usage, message: "pass --log and --source".to_owned() }),
        }
    }
}

async fn trim(log: &WalLog, keep: Option<Duration>, environment: &Environment) -> Result<(), Failure> {
    if let Some(keep) = keep {
        let millis = i64::try_from(keep.as_millis()).unwrap_or(i64::MAX);
        let earliest_target = Timestamp::new(environment.clock.wall().get().saturating_sub(millis));
        for id in backup::delete_before(log, earliest_target).await? {
            tracing::info!("deleted backup {id}");
        }
    }
    let Trimmed { oldest, held_by, range } = backup::trim(log).await?;
    match held_by {
        Some(hold) => tracing::info!("the log begins at offset {}, which {hold} holds", range.start()),
        None => tracing::info!("the log begins at offset {}, with the WAL of backup {}", range.start(), oldest.id),
    }
    Ok(())
}

fn table(backups: &[BackupInfo]) -> String {
    let row = |[id, finished, timeline, start, end, bytes, label]: [String; 7]| {
        format!("{id:<6} {finished:<27} {timeline:<8} {start:<14} {end:<14} {bytes:>14}  {label}")
    };
    let header = ["ID", "FINISHED", "TIMELINE", "START", "END", "BYTES", "LABEL"].map(str::to_owned);
    let rows = backups.iter().map(|backup| {
        [
            backup.id.to_string(),
            backup.finished_at.and_then(time).unwrap_or_default(),
            backup.end.timeline.to_string(),
            backup.start.lsn.to_string(),
            backup.end.lsn.to_string(),
            backup.bytes.to_string(),
            backup.label.replace(char::is_control, " "),
        ]
    });
    [header].into_iter().chain(rows).map(row).collect::<Vec<_>>().join("\n")
}

fn to_json(backup: &BackupInfo) -> Value {
    json!({
        "id": backup.id.get(),
        "label": backup.label,
        // A string, since many parsers round numbers of this size.
        "system": backup.system.to_string(),
        "server_version": backup.server_version,
        "start_timeline": backup.start.timeline.get(),
        "start_lsn": backup.start.lsn.to_string(),
        "end_timeline": backup.end.timeline.get(),
        "end_lsn": backup.end.lsn.to_string(),
        "started_at": time(backup.started_at),
        "finished_at": backup.finished_at.and_then(time),
        "bytes": backup.bytes,
        "tablespaces": backup.tablespaces,
    })
}

fn time(timestamp: Timestamp) -> Option<String> {
    TargetTime::of(timestamp).map(TargetTime::rfc3339)
}

fn print(text: &str) -> Result<(), Failure> {
    writeln!(io::stdout(), "{text}").map_err(|error| Failure::new(Exit::Failed, &error))
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        let exit = match error {
            BackupError::Label(_) => Exit::Usage,
            BackupError::Foreign { .. } | BackupError::Diverged { .. } => Exit::Refused,
            _ if error.is_retryable() => Exit::Unavailable,
            _ => Exit::Failed,
        };
        Self::new(exit, &error)
    }
}
