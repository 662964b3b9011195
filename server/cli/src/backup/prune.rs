//! `quipu backup prune`.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_backup::{Backups, Retention};
use quipu_output::{self as output, counted};
use quipu_sdk::Timestamp;

/// Delete backups, and the objects that no backup needs. Without flags, all backups stay.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quipu backup prune --keep 3 --keep-for 30d")]
pub(super) struct PruneArguments {
    /// Keep the newest N backups of each cluster and pattern. Backups with a known problem do not
    /// count.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    keep: Option<u64>,
    /// Keep the backups that are at most this much older than the newest one.
    #[arg(long, value_name = "DURATION", value_parser = quipu_sdk::units::parse_duration)]
    keep_for: Option<Duration>,
    /// Delete this backup, even if it is damaged or incomplete.
    #[arg(long, conflicts_with_all = ["keep", "keep_for"])]
    id: Option<String>,
    /// Only name the backups that would be deleted.
    #[arg(long)]
    dry_run: bool,
}

impl PruneArguments {
    pub(super) async fn run(self, backups: &Backups, now: Timestamp) -> Result<(), Failure> {
        backups.check_is_in_use().await?;
        if let Some(id) = &self.id {
            backups.check_may_delete(id).await?;
        }
        let mut ids = Vec::from_iter(self.id);
        if self.keep.is_some() || self.keep_for.is_some() {
            let retention = Retention { count: self.keep.unwrap_or(1), age: self.keep_for };
            ids = retention.expired(&backups.list(None).await?, now);
        }
        let count = counted(ids.len() as u64, "backup", "backups");
        let mut screen = output::for_people();
        if self.dry_run {
            writeln!(screen, "would delete {count}")?;
            for id in &ids {
                writeln!(screen, "  {id}")?;
            }
            let entries = backups.list(None).await?.into_iter();
            let unreadable = entries.filter(|entry| entry.backup.is_none() && !ids.contains(&entry.id));
            return check_none_is_unreadable(backups, &unreadable.map(|entry| entry.id).collect()).await;
        }
        let pruned = backups.prune(&ids).await?;
        writeln!(screen, "deleted {count} and {}", counted(pruned.objects, "object", "objects"))?;
        for id in pruned.unfinished.difference(&pruned.unreadable) {
            crate::report(&format!(
                "the run {id} has not ended, and keeps the objects that it builds on for up to six hours. If it was \
                 killed, run `quipu backup prune --id {id}`"
            ));
        }
        check_none_is_unreadable(backups, &pruned.unreadable).await
    }
}

/// Fails if `ids`, the unreadable backups, is not empty. Pruning keeps the objects that an unreadable backup may need,
/// and those may contain values that the operator wants erased.
async fn check_none_is_unreadable(backups: &Backups, ids: &BTreeSet<String>) -> Result<(), Failure> {
    let mut lines = Vec::new();
    for id in ids {
        let advice = if backups.is_of_a_later_release(id).await? {
            "it is of a later release of Quipu. Prune the store with that release".to_owned()
        } else if backups.needs_other_keys(id).await? {
            "it may be intact. Name the key file with which it was written, as --key-file".to_owned()
        } else {
            format!("to delete it, run `quipu backup prune --id {id}`")
        };
        lines.push(format!("backup {id} cannot be read, so its objects and all older ones stay: {advice}"));
    }
    if lines.is_empty() { Ok(()) } else { Err(Failure::Refused(lines.join("\n"))) }
}
