//! `quipu restore`.

use std::collections::BTreeSet;
use std::io::Write as _;

use clap::Args;
use quipu_admin::Since;
use quipu_admin::failure::Failure;
use quipu_backup::{BackupError, Backups, Entry, Plan, Point, RestoreOptions};
use quipu_objects::Cloud;
use quipu_output::{self as output, Table, grouped};
use quipu_sdk::{ByteCount, Client, Environment, LogPattern, Offset};

use super::inventory::{content, with_logs_to_json};
use super::store::StoreArguments;

/// Restore a backup into a running cluster, as new logs.
///
/// Every object is checked before anything is created, and no log is overwritten. The logs serve no clients until
/// the end. After an interruption, the same command continues.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quipu restore --store /mnt/backups\n  quipu restore orders --prefix old- --until-time 2026-11-25T12:00:00Z --dry-run"
)]
pub(crate) struct RestoreArguments {
    /// Pattern of the logs and topics. Default: all of them, and the users.
    pattern: Option<LogPattern>,
    /// Id of the backup. Default: the newest one, if the store has backups of only one cluster and pattern.
    #[arg(long)]
    id: Option<String>,
    /// Put this text before the name of each log, topic and consumer group, and restore no users.
    #[arg(long)]
    prefix: Option<String>,
    /// End each log before this offset. An offset inside an append restores only its first records.
    #[arg(long, value_name = "OFFSET", requires = "pattern")]
    until_offset: Option<u64>,
    /// Restore what the cluster had at this time, by the clocks of its nodes.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "until_offset")]
    until_time: Option<Since>,
    /// Leave out whatever the backup does not have as of that point. Default: fail, and name them.
    #[arg(long)]
    omit_unknown: bool,
    /// Only show the offsets and the size of each log, and check that the cluster can take them.
    #[arg(long)]
    dry_run: bool,
    /// Number of replicas of each log. Default: as in the backup.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    replicas: Option<u32>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArguments,
}

impl RestoreArguments {
    pub(crate) async fn run(self, client: &Client, environment: &Environment, cloud: Cloud) -> Result<(), Failure> {
        let (backups, bar) = self.store.open(cloud, environment)?;
        let id = match self.id {
            Some(id) => Some(id),
            None => newest(&backups).await?,
        };
        let until = match (self.until_offset, self.until_time) {
            (Some(offset), _) => Point::Offset(Offset::new(offset)),
            (None, Some(time)) => Point::Time(time.timestamp(environment.clock.wall())),
            (None, None) => Point::End,
        };
        let options = RestoreOptions {
            id,
            pattern: self.pattern,
            prefix: self.prefix.unwrap_or_default(),
            until,
            omits_unknown: self.omit_unknown,
            replicas: self.replicas,
        };
        let outcome =
            if self.dry_run { backups.plan(client, &options).await } else { backups.restore(client, &options).await };
        bar.finish_and_clear();
        let plan = outcome.map_err(|error| explain(error, self.omit_unknown))?;
        for note in &plan.notes {
            crate::report(note);
        }
        if let Some(offset) = self.until_offset {
            crate::report(&format!(
                "if offset {offset} is inside an append of several records, only its first ones are restored"
            ));
        }
        if self.json {
            return Ok(output::print_json(&with_logs_to_json(&plan.backup, &plan.logs))?);
        }
        let verb = if self.dry_run { "would restore" } else { "restored" };
        writeln!(output::for_people(), "{verb} backup {}: {}", plan.backup.id, content(&plan.backup))?;
        let has_point = self.until_offset.is_some() || self.until_time.is_some();
        if self.dry_run || has_point {
            print_logs(&plan)?;
        }
        Ok(())
    }
}

/// Returns the id of the newest backup, or `None` if the store has none. Fails if the store has backups of several
/// clusters or patterns. Also fails if the newest backup is unreadable, rather than restore an older one unasked.
async fn newest(backups: &Backups) -> Result<Option<String>, Failure> {
    let mut entries = backups.list(None).await?;
    let readable = entries.iter().filter_map(|entry| entry.backup.as_ref());
    let series: BTreeSet<_> = readable.map(|backup| (backup.cluster, &backup.pattern)).collect();
    let choose = "choose one of `quipu backup list` with --id";
    if series.len() > 1 {
        return Err(Failure::Refused(format!("the store has backups of several clusters or patterns: {choose}")));
    }
    match entries.pop() {
        Some(Entry { id, backup: None, problem: Some(problem) }) => Err(Failure::Refused(format!(
            "the newest backup, {id}, cannot be read: {problem}. To restore another, {choose}"
        ))),
        Some(Entry { id, .. }) => {
            crate::report(&format!("using the newest backup: --id {id}"));
            Ok(Some(id))
        }
        None => Ok(None),
    }
}

/// Converts `error`, and adds advice if the backup does not cover the requested point.
fn explain(error: BackupError, omits_unknown: bool) -> Failure {
    match error {
        BackupError::NotOfThatPoint(_) if omits_unknown => Failure::Refused(format!(
            "{error}\nNo log would be left. Choose another point, or an earlier backup with --id"
        )),
        BackupError::NotOfThatPoint(_) => Failure::Refused(format!(
            "{error}\nChoose another point, restore a backup from before it, or leave these out with --omit-unknown"
        )),
        other => other.into(),
    }
}

fn print_logs(Plan { logs, .. }: &Plan) -> Result<(), Failure> {
    let mut table = Table::new(["log", "offsets", " size to read", " checkpoints", " offsets cut"]);
    for log in logs {
        table.row([&log.name, &log.offsets, &ByteCount(log.bytes), &log.checkpoints, &grouped(log.cut_offsets)]);
    }
    Ok(table.write(&mut output::for_people(), "  ")?)
}
