//! `quipu backup` and `quipu restore`.

mod create;
mod restore;
mod store;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use quipu_backup::{Backup, Backups};
use quipu_objects::Cloud;
use quipu_output::{self as output, Table, counted};
use quipu_sdk::{ByteCount, Environment, Timestamp};
use serde_json::{Value, json};

use crate::connection::ConnectionArguments;
use crate::failure::Failure;

pub(crate) use restore::RestoreArguments;

/// Back a running cluster up to a directory or an object store, and manage the backups.
#[derive(Debug, Args)]
pub(crate) struct BackupArguments {
    #[command(subcommand)]
    command: BackupCommand,
    #[command(flatten)]
    store: store::StoreArguments,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    Create(create::CreateArguments),
    /// List the complete backups, the oldest first.
    List {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Read every object of a backup, and check its hash.
    Verify {
        /// Id of the backup. Default: the newest one.
        #[arg(long)]
        id: Option<String>,
    },
    Prune(PruneArguments),
    /// Encrypt all objects of the store with the first key of the key file. Do not prune meanwhile.
    Rekey,
}

/// Delete backups, and the objects that no backup needs. Without flags, all backups stay.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quipu backup prune --keep 3 --keep-for 30d")]
struct PruneArguments {
    /// Keep the newest N backups of each cluster and pattern.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    keep: Option<u64>,
    /// Keep the backups that are younger than this, and always the newest one.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    keep_for: Option<Duration>,
    /// Delete this backup, even if it is damaged or incomplete.
    #[arg(long, conflicts_with_all = ["keep", "keep_for"])]
    id: Option<String>,
    /// Only name the backups that would be deleted.
    #[arg(long)]
    dry_run: bool,
}

impl BackupArguments {
    pub(crate) async fn run(
        self,
        connection: &ConnectionArguments,
        environment: &Environment,
        cloud: Cloud,
    ) -> Result<(), Failure> {
        let (backups, bar) = self.store.open(matches!(self.command, BackupCommand::Create(_)), cloud, environment)?;
        let line = match self.command {
            BackupCommand::Create(arguments) => {
                return arguments
                    .run(&backups, &self.store.store, &bar, &connection.client(environment)?, environment)
                    .await;
            }
            BackupCommand::List { json } => return list(&backups.list().await?, json),
            BackupCommand::Verify { id } => {
                let backup = backups.verify(id.as_deref()).await?;
                format!("backup {} is intact: {}", backup.id, content(&backup))
            }
            BackupCommand::Prune(arguments) => arguments.run(&backups, environment.clock.wall()).await?,
            BackupCommand::Rekey if self.store.key_file.is_none() => {
                return Err(Failure::Usage("rekey needs --key-file".to_owned()));
            }
            BackupCommand::Rekey => {
                format!("encrypted {} with the first key", counted(backups.rekey().await?, "object", "objects"))
            }
        };
        bar.finish_and_clear();
        Ok(writeln!(output::for_people(), "{line}")?)
    }
}

impl PruneArguments {
    async fn run(self, backups: &Backups, now: Timestamp) -> Result<String, Failure> {
        let (mut ids, mut counts) = (Vec::from_iter(self.id), BTreeMap::new());
        let candidates =
            if self.keep.is_some() || self.keep_for.is_some() { backups.list().await? } else { Vec::new() };
        for backup in candidates.into_iter().rev() {
            let rank = *counts.entry((backup.cluster, backup.pattern)).and_modify(|count| *count += 1).or_insert(1);
            let age = Duration::from_millis(now.get().saturating_sub(backup.created_at.get()).try_into().unwrap_or(0));
            ids.extend(
                (rank > self.keep.unwrap_or(1) && self.keep_for.is_none_or(|limit| age > limit)).then_some(backup.id),
            );
        }
        let count = counted(ids.len() as u64, "backup", "backups");
        if self.dry_run {
            return Ok(ids.into_iter().fold(format!("would delete {count}"), |text, id| format!("{text}\n  {id}")));
        }
        for id in &ids {
            backups.forget(id).await?;
        }
        Ok(format!("deleted {count} and {}", counted(backups.prune().await?.objects, "object", "objects")))
    }
}

fn list(backups: &[Backup], json: bool) -> Result<(), Failure> {
    if json {
        return Ok(output::print_json(&Value::from_iter(backups.iter().map(to_json)))?);
    }
    let mut table = Table::new(["id", "time", "cluster", "pattern", " logs", " size"]);
    for Backup { id, cluster, created_at, pattern, logs, bytes } in backups {
        table.row([
            id,
            &crate::hold::utc(*created_at).unwrap_or_default(),
            cluster,
            &pattern.as_deref().unwrap_or("(all)"),
            logs,
            &ByteCount(*bytes),
        ]);
    }
    Ok(table.write(&mut output::for_people(), "")?)
}

fn content(backup: &Backup) -> String {
    format!("{}, {}", counted(backup.logs, "log", "logs"), ByteCount(backup.bytes))
}

fn to_json(backup: &Backup) -> Value {
    json!({
        "id": backup.id,
        "cluster": backup.cluster.to_string(),
        "created_at_ms": backup.created_at.get(),
        "pattern": backup.pattern,
        "logs": backup.logs,
        "bytes": backup.bytes,
    })
}
