//! `quipu restore`.

use std::io::Write as _;

use clap::Args;
use quipu_backup::{Point, RestoreOptions, Restored};
use quipu_objects::Cloud;
use quipu_output as output;
use quipu_sdk::{Client, Environment, LogPattern, Offset};

use super::store::StoreArguments;
use crate::failure::Failure;
use crate::since::Since;

/// Restore a backup into a running cluster, as new logs.
///
/// Every object is checked before anything is created, and no log is overwritten. The logs serve no clients until
/// the end. After an interruption, the same command continues.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quipu restore --store /mnt/backups\n  quipu restore orders --prefix old- --until-time 2026-11-25T12:00:00Z"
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
    /// End each log before this offset.
    #[arg(long, value_name = "OFFSET", requires = "pattern")]
    until_offset: Option<u64>,
    /// End each log before its first record with a later timestamp.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "until_offset")]
    until_time: Option<Since>,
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
        let (backups, bar) = self.store.open(false, cloud, environment)?;
        let id = match self.id {
            Some(id) => Some(id),
            None => {
                let mut all = backups.list().await?;
                if all.iter().any(|it| (it.cluster, &it.pattern) != (all[0].cluster, &all[0].pattern)) {
                    let reason = "the store has backups of several clusters or patterns: choose one of `quipu backup list` with --id";
                    return Err(Failure::Refused(reason.to_owned()));
                }
                all.pop()
                    .map(|newest| newest.id)
                    .inspect(|id| crate::report(&format!("using the newest backup: --id {id}")))
            }
        };
        let time = self.until_time.map(|time| Point::Time(time.timestamp(environment.clock.wall())));
        let until = self.until_offset.map(|offset| Point::Offset(Offset::new(offset))).or(time).unwrap_or_default();
        let options = RestoreOptions {
            id,
            pattern: self.pattern,
            prefix: self.prefix.unwrap_or_default(),
            until,
            replicas: self.replicas,
        };
        let Restored { backup, notes } = backups.restore(client, &options).await?;
        bar.finish_and_clear();
        notes.iter().for_each(|note| crate::report(note));
        if self.json {
            return Ok(output::print_json(&super::to_json(&backup))?);
        }
        Ok(writeln!(output::for_people(), "restored backup {}: {}", backup.id, super::content(&backup))?)
    }
}
