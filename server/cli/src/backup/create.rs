//! `quipu backup create`.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::{Failure, with_causes};
use quipu_backup::{Backup, BackupError, Backups, CreateOptions, Created};
use quipu_objects::Cloud;
use quipu_output as output;
use quipu_sdk::{BackupReport, ByteCount, Client, Environment, LogPattern, NodeState};

use super::inventory::{content, to_json};
use super::store::StoreArguments;

/// Time between the starts of two backups with `--follow`.
const INTERVAL: Duration = Duration::from_secs(20);

/// Length of the periods into which `--follow` divides its backups. The present period and the previous one keep all
/// their backups. Each older period keeps only its newest.
const KEPT_INTERVAL: Duration = Duration::from_secs(3_600);

/// Make a backup. It copies only what the last one lacks, and continues an interrupted one.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quipu backup create --store /mnt/backups\n  quipu backup create 'orders*' --store s3://bucket/quipu --key-file backup.key --follow"
)]
pub(super) struct CreateArguments {
    /// Pattern of the logs and topics. Default: all of them, and the users.
    pattern: Option<LogPattern>,
    /// Make a backup every 20 seconds. Backups older than an hour are thinned out to one per hour.
    #[arg(long)]
    follow: bool,
    /// Copy everything again, and share no object with earlier backups.
    #[arg(long)]
    full: bool,
    /// Use an empty store, although the cluster has made a backup in it before. Check first that the store is not a
    /// share that has failed to mount.
    #[arg(long)]
    new_store: bool,
    /// Read faster from busy nodes, at the cost of their latency. Implied by --follow.
    #[arg(long)]
    fast: bool,
    /// Longest time for which the commits of transactions may wait. A slow or widely spread cluster needs more.
    #[arg(long, value_name = "MS", env = "QUIPU_BACKUP_MAX_PAUSE_MS", default_value_t = 50, value_parser = quipu_sdk::units::milliseconds_in(1..=800))]
    max_pause_ms: u64,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// The ids of the backups that `--follow` has made in its last two periods, the oldest first.
struct Thinning {
    previous: Vec<String>,
    present: Vec<String>,
    /// Monotonic time at which the present period has begun.
    began: Duration,
}

impl CreateArguments {
    /// Makes one backup. With `--follow`, makes backups without end, and retries after temporary failures of the store
    /// or the cluster.
    pub(super) async fn run(
        self,
        store: &StoreArguments,
        cloud: Cloud,
        client: &Client,
        environment: &Environment,
    ) -> Result<(), Failure> {
        let clock = &environment.clock;
        let is_fast = self.fast || self.follow;
        let mut options =
            CreateOptions { pattern: self.pattern, is_full: self.full, is_fast, max_pause_ms: self.max_pause_ms };
        let mut thinning = Thinning { previous: Vec::new(), present: Vec::new(), began: clock.monotonic() };
        let mut is_first = true;
        let mut has_succeeded = false;
        loop {
            let next_start = clock.monotonic() + INTERVAL;
            // The store is opened for each backup, because the key file may have changed.
            let opened = if is_first { store.create(cloud, environment) } else { store.open(cloud, environment) };
            let (backups, bar) = match opened {
                Ok(opened) => opened,
                Err(failure) if is_first => return Err(failure),
                Err(failure) => {
                    crate::report(&format!("{}; retrying", failure.message().unwrap_or_default()));
                    clock.sleep(INTERVAL).await;
                    continue;
                }
            };
            // A store that has become empty is probably a share that is no longer mounted. Writing to it would fill the
            // local disk below the mount point.
            if has_succeeded && let Err(error) = backups.check_is_in_use().await {
                bar.finish_and_clear();
                crate::report(&format!("{}; retrying", with_causes(&error)));
                clock.sleep(INTERVAL).await;
                continue;
            }
            if is_first && !self.new_store {
                check_has_not_vanished(&backups, &store.store, client).await?;
            }
            let created = backups.create(client, &options).await;
            bar.finish_and_clear();
            is_first = false;
            // A pattern that has matched before may match again, because a deleted log may be created again.
            let is_temporary = |error: &BackupError| {
                error.is_retryable() || (has_succeeded && matches!(error, BackupError::NoMatch(_)))
            };
            match created {
                Ok(created) => {
                    print(&created, self.json)?;
                    report(&created.backup, &store.store, client).await;
                    thinning.present.push(created.backup.id);
                    options.is_full = false;
                    has_succeeded = true;
                }
                Err(error) if self.follow && is_temporary(&error) => {
                    crate::report(&format!("{}; retrying", with_causes(&error)));
                }
                Err(error) => return Err(error.into()),
            }
            if !self.follow {
                return Ok(());
            }
            if let Err(error) = thinning.end_period_if_due(&backups, clock.monotonic()).await {
                crate::report(&format!("cannot delete older backups: {}", with_causes(&error)));
            }
            clock.sleep(next_start.saturating_sub(clock.monotonic())).await;
        }
    }
}

/// Fails if the store is empty, although a backup in it was reported to the cluster.
async fn check_has_not_vanished(backups: &Backups, store: &str, client: &Client) -> Result<(), Failure> {
    if !matches!(backups.check_is_in_use().await, Err(BackupError::Invalid(_))) {
        return Ok(());
    }
    let store = reported_name(store);
    let nodes = client.status().await?.nodes;
    let Some(node) = nodes.iter().find(|node| node.state != NodeState::Down) else { return Ok(()) };
    // A user who may not read the reports has not made any.
    let Ok(facts) = client.inspect_node(node.id).await else { return Ok(()) };
    match facts.backups.iter().rfind(|report| report.store == store) {
        Some(last) => Err(Failure::Refused(format!(
            "{store} is empty, although it has had the backup {}: mount its share, or begin again with --new-store",
            last.id
        ))),
        None => Ok(()),
    }
}

/// Returns the name under which the cluster knows `store`: the canonical path of a directory, or else the address as
/// given.
fn reported_name(store: &str) -> String {
    std::fs::canonicalize(store).map_or_else(|_| store.to_owned(), |path| path.display().to_string())
}

/// Reports a backup to the cluster, for its console and its doctor. Only an administrator may.
async fn report(backup: &Backup, store: &str, client: &Client) {
    let Backup { id, created_at, pattern, logs, bytes, .. } = backup.clone();
    let store = reported_name(store);
    let report = BackupReport::default()
        .id(id)
        .store(store)
        .pattern(pattern.unwrap_or_default())
        .created_at(created_at)
        .logs(logs)
        .bytes(bytes);
    if let Err(error) = client.report_backup(report).await
        && !crate::is_denied(&error)
    {
        crate::report(&format!("the backup is complete, but quipu doctor may not know of it: {error}"));
    }
}

impl Thinning {
    /// Once the present period is over, deletes all backups of the previous one but its newest.
    async fn end_period_if_due(&mut self, backups: &Backups, now: Duration) -> Result<(), BackupError> {
        if now < self.began + KEPT_INTERVAL {
            return Ok(());
        }
        self.began = now;
        let ended = std::mem::take(&mut self.present);
        let mut expired = std::mem::replace(&mut self.previous, ended);
        // The newest backup of the period stays.
        expired.pop();
        for id in &expired {
            backups.forget(id).await?;
        }
        Ok(())
    }
}

fn print(
    Created { backup, written_bytes, deleted, diverged, without_groups }: &Created,
    json: bool,
) -> std::io::Result<()> {
    if !deleted.is_empty() {
        crate::report(&format!("deleted during the backup, and therefore not in it: {}", some_of(deleted)));
    }
    if !diverged.is_empty() {
        crate::report(&format!(
            "copied again, because they no longer have the records of the last backup, as after a rollback of the nodes or an accepted loss: {}",
            some_of(diverged)
        ));
    }
    if !without_groups.is_empty() {
        crate::report(&format!(
            "the backup lacks the offsets of groups that this user may not see, in {}: grant it monitor on '*'",
            some_of(without_groups)
        ));
    }
    if json {
        let mut json = to_json(backup);
        json["written_bytes"] = (*written_bytes).into();
        json["deleted"] = deleted.iter().cloned().collect();
        json["diverged"] = diverged.iter().cloned().collect();
        json["without_groups"] = without_groups.iter().cloned().collect();
        return output::print_json(&json);
    }
    let written = ByteCount(*written_bytes);
    writeln!(output::for_people(), "created backup {}: {}; wrote {written}", backup.id, content(backup))
}

/// The first few of `logs`, and the number of the others.
fn some_of(logs: &BTreeSet<String>) -> String {
    const NAMED: usize = 5;
    let named = Vec::from_iter(logs.iter().take(NAMED).map(String::as_str)).join(", ");
    match logs.len().saturating_sub(NAMED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
