//! Copies all logs as of one cut: each transaction is in the backup with all its records and offsets, or with none.
//!
//! A round has three steps:
//!
//! 1. Copy each log up to its last stable offset. Repeat that until little is new. All transactions before these
//!    offsets have ended, so that they are in any later cut.
//! 2. Let the cluster make a cut. It says which transactions are committed, and which offsets the groups have.
//! 3. Copy the *tail* of each log, up to an end after the cut. It has all records of the transactions in the cut, and
//!    all records that these have read. Markers replace the batches of other transactions.
//!
//! A backup holds no records. If a trim, a rewrite of the archive or a deletion takes some that the third step needs, the round is
//! repeated. It keeps what the first step has copied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_protocol::v1;
use quipu_sdk::backups::BackupCalls;
use quipu_sdk::{Client, LogPattern, LogSummary};

use super::copy::{Copier, Cut};
use super::listing::Listing;
use super::{AT_ONCE, Backups, Progress};
use crate::error::BackupError;
use crate::manifest::Manifest;

/// Number of rounds after which a run gives up.
const MAX_ROUNDS: u32 = 20;

/// The pause before a round grows by this much. All pauses together outlast the time for which the nodes refuse to
/// delay the rewrites of a log again.
const PAUSE_PER_ROUND: Duration = Duration::from_millis(50);

/// Number of logs whose states are requested at a time.
const EXPORTS_AT_ONCE: usize = 64;

/// The first step ends once it has written no more than so many parts would have.
const FEW_PARTS: u64 = 2;

pub(super) struct Rounds<'a> {
    pub(super) backups: &'a Backups,
    pub(super) client: &'a Client,
    pub(super) copier: &'a Copier<'a>,
    pub(super) pattern: Option<&'a LogPattern>,
    pub(super) max_pause_ms: u64,
}

impl Rounds<'_> {
    /// Returns the content of the backup, and the ids and names of the logs that existed at its start.
    pub(super) async fn run(&self) -> Result<(Manifest, BTreeMap<u64, String>), BackupError> {
        let mut first_logs = None;
        let mut rounds = 0;
        loop {
            rounds += 1;
            match self.round(&mut first_logs).await {
                Err(BackupError::Overtaken(_)) if rounds < MAX_ROUNDS => {
                    self.backups.environment.clock.sleep(PAUSE_PER_ROUND * (rounds - 1)).await;
                }
                content => return Ok((content?, first_logs.unwrap_or_default())),
            }
        }
    }

    async fn round(&self, first_logs: &mut Option<BTreeMap<u64, String>>) -> Result<Manifest, BackupError> {
        let before = Listing::read(self.client, self.pattern).await?;
        let is_first = first_logs.is_none();
        first_logs.get_or_insert_with(|| before.logs.iter().map(|log| (log.id.get(), log.name.to_string())).collect());
        self.copier.keep_only(&before.logs);
        self.catch_up(&before.logs, is_first).await?;

        let request = v1::CutTransactionsRequest { max_pause_ms: self.max_pause_ms };
        let v1::CutTransactionsResponse { time, cut, groups, logs_with_hidden_groups } =
            BackupCalls::new(self.client).cut_transactions(request).await?;
        let cut = Cut::new(cut.unwrap_or_default(), &groups);

        // Listed again: a transaction in the cut may have written to a new log.
        let Listing { logs, topics } = Listing::read(self.client, self.pattern).await?;
        self.copier.keep_only(&logs);
        self.copy_tails(logs, &cut).await?;

        let logs = self.copier.logs();
        let ids = logs.iter().map(|log| log.id).collect();
        let groups = with_offsets_in(groups, &ids);
        Ok(Manifest {
            created_at: time,
            cut: cut.transactions,
            topics,
            groups,
            logs,
            logs_with_hidden_groups,
            ..Manifest::default()
        })
    }

    /// The first step.
    async fn catch_up(&self, logs: &[LogSummary], shows_progress: bool) -> Result<(), BackupError> {
        let few_bytes = FEW_PARTS * self.backups.part_bytes as u64;
        let mut previous_bytes = None;
        loop {
            let export = |log: LogSummary| async move {
                let lacking_bytes = self.copier.export(&log).await.map_err(|error| error.of_log(&log.name))?;
                Ok::<_, BackupError>(lacking_bytes.map(|bytes| (log, bytes)))
            };
            let exports = stream::iter(logs.to_vec()).map(export).buffer_unordered(EXPORTS_AT_ONCE);
            let exported: Vec<_> = exports.try_collect().await?;
            let (existing, sizes): (Vec<LogSummary>, Vec<u64>) = exported.into_iter().flatten().unzip();
            if shows_progress && previous_bytes.is_none() {
                (self.backups.report)(Progress::Phase("copying", sizes.into_iter().sum()));
            }

            let written_before = self.copier.written_bytes();
            let copy = |log: LogSummary| async move {
                self.copier.copy_stable(&log).await.map_err(|error| error.of_log(&log.name))
            };
            stream::iter(existing).map(copy).buffer_unordered(AT_ONCE).try_collect::<()>().await?;

            let bytes = self.copier.written_bytes() - written_before;
            let is_gaining = previous_bytes.is_none_or(|previous| bytes < previous / 2);
            if bytes <= few_bytes || !is_gaining {
                return Ok(());
            }
            previous_bytes = Some(bytes);
        }
    }

    /// The third step.
    async fn copy_tails(&self, logs: Vec<LogSummary>, cut: &Cut) -> Result<(), BackupError> {
        let export = |log: LogSummary| async move {
            let tail = self.copier.begin_tail(&log).await.map_err(|error| error.of_log(&log.name))?;
            Ok::<_, BackupError>(tail.map(|tail| (log.id, (log, tail))))
        };
        let tails: Vec<_> = stream::iter(logs).map(export).buffer_unordered(EXPORTS_AT_ONCE).try_collect().await?;
        let tails: BTreeMap<_, _> = tails.into_iter().flatten().collect();
        let copy = |(log, tail): (LogSummary, _)| async move {
            self.copier.copy_tail(&log, tail, cut).await.map_err(|error| error.of_log(&log.name))
        };
        stream::iter(tails.into_values()).map(copy).buffer_unordered(AT_ONCE).try_collect().await
    }
}

/// The `groups` that have offsets in the logs with these `ids`, with only these offsets.
fn with_offsets_in(mut groups: Vec<v1::GroupOffsets>, ids: &BTreeSet<u64>) -> Vec<v1::GroupOffsets> {
    for group in &mut groups {
        group.offsets.retain(|offset| ids.contains(&offset.log_id));
    }
    groups.retain(|group| !group.offsets.is_empty());
    groups
}
