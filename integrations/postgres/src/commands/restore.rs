//! The command `restore`.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quipu_connection::ConnectionFlags;
use quipu_sdk::{CheckpointId, Client, Environment};

use super::arguments::LogArgument;
use super::exit::{Exit, Failure};
use super::invocation::program;
use crate::backup::recovery_hold;
use crate::log::WalLog;
use crate::restore::{Recovery, RestoreConfig, RestoreError, Target, TargetTime, restore};
use crate::wal::{Lsn, TimelineId};

/// Arguments of `restore`.
#[derive(Args, derive_more::Debug)]
// Omits `--standby`, which may contain a password.
#[debug("RestoreArguments {{ log: {:?}, .. }}", self.log)]
pub struct RestoreArguments {
    #[command(flatten)]
    log: LogArgument,
    /// New data directory. It must be empty or missing.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: PathBuf,
    /// Backup to start from. Default: the newest one before the target; with --to-name, the oldest one.
    #[arg(long, value_name = "ID")]
    backup: Option<u64>,
    /// Recover the commits up to this time, such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "RFC3339", group = "target")]
    to_time: Option<TargetTime>,
    /// Recover up to and including the WAL record at this LSN.
    #[arg(long, value_name = "X/X", group = "target")]
    to_lsn: Option<Lsn>,
    /// Recover up to this point of pg_create_restore_point.
    #[arg(long, value_name = "NAME", group = "target", value_parser = restore_point)]
    to_name: Option<String>,
    /// Recover along this timeline, including commits that a later one has abandoned. Default: the newest.
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<TimelineId>,
    /// Keep the WAL for this time, unless the server's recovery ends earlier. 0s: do not keep it.
    #[arg(long, value_name = "DURATION", default_value = "1day", value_parser = quipu_sdk::units::parse_duration)]
    hold: Duration,
    /// Become a standby that streams from this address of `serve`. With a target, it pauses there.
    #[arg(long, value_name = "CONNINFO")]
    standby: Option<String>,
    /// Restore the tablespace that was in OLD to the empty directory NEW. Required for each tablespace.
    #[arg(long = "tablespace", value_name = "OLD=NEW", value_parser = mapping)]
    tablespaces: Vec<(String, PathBuf)>,
}

impl RestoreArguments {
    pub(super) async fn run(
        self,
        connection: &ConnectionFlags,
        client: &Client,
        environment: &Environment,
    ) -> Result<(), Failure> {
        let program = program(connection).map_err(|error| Failure::new(Exit::Failed, &error))?;
        let target = self.to_time.map(Target::Time).or(self.to_lsn.map(Target::Lsn)).or(self.to_name.map(Target::Name));
        let config = RestoreConfig {
            data_directory: self.data_dir,
            tablespaces: self.tablespaces.into_iter().collect(),
            backup: self.backup.map(CheckpointId::new),
            recovery: Recovery {
                program,
                log: self.log.log_name.to_string(),
                target: target.unwrap_or(Target::End),
                timeline: self.timeline,
                standby: self.standby,
                hold: recovery_hold(environment),
            },
            hold: self.hold,
        };
        let backup = restore(&WalLog::open(client, &self.log.log_name).await?, environment, &config).await?;
        let directory = config.data_directory.display();
        let major = backup.server_version / 10_000;
        tracing::info!("restored backup {} to {directory}: start PostgreSQL {major} there", backup.id);
        advise(&config.recovery);
        Ok(())
    }
}

/// Reports the steps that are left to the operator.
fn advise(recovery: &Recovery) {
    let has_flag = |flag: &str| recovery.program.iter().any(|word| word.starts_with(flag));
    if !has_flag("--secret-file=") && env::var_os("QUIPU_SECRET").is_some() {
        tracing::warn!("restore_command contains no secret: set QUIPU_SECRET for the server, or add --secret-file");
    }
    if recovery.standby.is_none() {
        tracing::info!(
            "archiving and subscriptions are off (max_logical_replication_workers = 0): a primary may need them"
        );
    }
    match (&recovery.standby, &recovery.target) {
        (Some(_), _) => tracing::info!("the server will be a standby: `takeover` makes it the primary"),
        (None, Target::End) => tracing::warn!(
            "the server will promote itself at the log's end, without a fence. If the old primary may still run, its \
             later commits would be lost: restore with --standby instead, and run `takeover`. Otherwise run \
             `takeover` once it has started; its synchronous commits wait until then"
        ),
        (None, _) => tracing::warn!(
            "the server will promote itself at the target, and fork the history. Run `receive` for it with a new \
             log, and take a backup; or with this log and --force, which abandons all commits after the target. Its \
             synchronous commits wait until then"
        ),
    }
}

fn restore_point(name: &str) -> Result<String, &'static str> {
    if (1..=63).contains(&name.len()) { Ok(name.to_owned()) } else { Err("expected 1 to 63 bytes") }
}

fn mapping(text: &str) -> Result<(String, PathBuf), &'static str> {
    // Split at the last "=". The user can avoid that character in the new path, but not in the old one.
    let (old, new) = text.rsplit_once('=').filter(|(_, new)| !new.is_empty()).ok_or("expected OLD=NEW")?;
    Ok((old.trim_end_matches('/').to_owned(), new.into()))
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Backup(error) => error.into(),
            error => Self::new(Exit::Failed, &error),
        }
    }
}
