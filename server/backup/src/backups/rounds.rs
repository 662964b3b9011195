//! Copies all logs as of one cut: each transaction is in the backup with all its records and offsets, or with none.
//!
//! A round has three steps:
//!
//! 1. Copy each log up to its last stable offset. Repeat that until little is new. All transactions before these
//!    offsets have ended, so that they are in any later cut.
//! 2. Let the cluster make a cut. It says which transactions are committed, and which offsets the groups have.
//! 3. Copy the *tail* of each log, up to an end after the cut. It has all records of the transactions in the cut, and
//!    all records that these have read. Placeholders replace the batches of other transactions.
//!
//! A backup does not keep the cluster from removing records. If a trim, a rewrite of the archive or a deletion removes
//! some that the third step needs, the round is repeated. It keeps what the first step has copied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_protocol::v1;
use quipu_sdk::backups::BackupCalls;
use quipu_sdk::{Client, LogPattern, LogSummary};

use super::copy::{Copier, Cut, Tail};
use super::listing::Listing;
use super::{AT_ONCE, Backups, Progress};
use crate::error::BackupError;
use crate::manifest::Manifest;

/// Number of rounds after which a run gives up.
const MAX_ROUNDS: u32 = 20;

/// Increase of the pause from one round to the next. An export asks the nodes to delay the rewrites of a log's archive,
/// and they refuse to do so again for a while. The sum of all pauses is longer than that.
const PAUSE_PER_ROUND: Duration = Duration::from_millis(50);

/// Number of logs whose states are requested at a time.
const EXPORTS_AT_ONCE: usize = 64;

/// The first step ends once a repetition has written no more bytes than this number of full parts.
const FEW_PARTS: u64 = 2;

/// The inputs of the rounds of one run.
pub(super) struct Rounds<'a> {
    pub(super) backups: &'a Backups,
    pub(super) client: &'a Client,
    pub(super) copier: &'a Copier<'a>,
    pub(super) pattern: Option<&'a LogPattern>,
    pub(super) max_pause_ms: u64,
}

/// Ids and names of logs.
type LogNames = BTreeMap<u64, String>;

/// The result of the rounds.
pub(super) struct Copied {
    /// The content of the backup.
    pub(super) manifest: Manifest,
    /// The logs that existed at the start.
    pub(super) logs_at_start: LogNames,
}

impl Rounds<'_> {
    /// Runs rounds until one is not disturbed by a change in the cluster. Gives up after [`MAX_ROUNDS`].
    pub(super) async fn run(&self) -> Result<Copied, BackupError> {
        let mut logs_at_start = None;
        let mut rounds = 0;
        loop {
            rounds += 1;
            match self.round(&mut logs_at_start).await {
                Ok(manifest) => return Ok(Copied { manifest, logs_at_start: logs_at_start.unwrap_or_default() }),
                Err(BackupError::Overtaken(_)) if rounds < MAX_ROUNDS => {
                    self.backups.environment.clock.sleep(PAUSE_PER_ROUND * (rounds - 1)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Runs the three steps once. The first round that can list the logs notes them in `logs_at_start`.
    async fn round(&self, logs_at_start: &mut Option<LogNames>) -> Result<Manifest, BackupError> {
        let before = Listing::read(self.client, self.pattern).await?;
        let is_first_round = logs_at_start.is_none();
        if is_first_round {
            let names = before.logs.iter().map(|log| (log.id.get(), log.name.to_string()));
            *logs_at_start = Some(names.collect());
        }
        self.copier.keep_only(&before.logs);
        self.catch_up(&before.logs, is_first_round).await?;

        let request = v1::CutTransactionsRequest { max_pause_ms: self.max_pause_ms };
        let v1::CutTransactionsResponse { time, cut, groups, logs_with_hidden_groups } =
            BackupCalls::new(self.client).cut_transactions(request).await?;
        let cut = Cut::new(cut.unwrap_or_default(), &groups);

        // A transaction in the cut may have written to a new log, so the logs are listed again.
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

    /// Copies the stable records of `logs`, and then the records that were appended meanwhile, and so on. Stops once a
    /// repetition copies at most [`FEW_PARTS`] parts, or at least half as much as the one before.
    async fn catch_up(&self, logs: &[LogSummary], is_first_round: bool) -> Result<(), BackupError> {
        let few_bytes = FEW_PARTS * self.backups.part_bytes as u64;
        let mut previous_bytes = None;
        loop {
            let (existing, lacking_bytes) = self.export_all(logs).await?;
            if is_first_round && previous_bytes.is_none() {
                (self.backups.report)(Progress::Phase("copying", lacking_bytes));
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

    /// Exports `logs`. Returns those that still exist, and an estimate of the bytes that their copies lack.
    async fn export_all(&self, logs: &[LogSummary]) -> Result<(Vec<LogSummary>, u64), BackupError> {
        let export = |log: LogSummary| async move {
            let lacking_bytes = self.copier.export(&log).await.map_err(|error| error.of_log(&log.name))?;
            Ok::<_, BackupError>((log, lacking_bytes))
        };
        let mut exports = stream::iter(logs.to_vec()).map(export).buffer_unordered(EXPORTS_AT_ONCE);
        let mut existing = Vec::new();
        let mut all_lacking_bytes = 0_u64;
        while let Some((log, lacking_bytes)) = exports.try_next().await? {
            if let Some(bytes) = lacking_bytes {
                existing.push(log);
                all_lacking_bytes = all_lacking_bytes.saturating_add(bytes);
            }
        }
        Ok((existing, all_lacking_bytes))
    }

    /// Exports all `logs` right after the cut, and then copies their tails in the order of their ids.
    async fn copy_tails(&self, logs: Vec<LogSummary>, cut: &Cut) -> Result<(), BackupError> {
        let export = |log: LogSummary| async move {
            let tail = self.copier.begin_tail(&log).await.map_err(|error| error.of_log(&log.name))?;
            Ok::<_, BackupError>((log, tail))
        };
        let mut exports = stream::iter(logs).map(export).buffer_unordered(EXPORTS_AT_ONCE);
        let mut tails = BTreeMap::new();
        while let Some((log, tail)) = exports.try_next().await? {
            if let Some(tail) = tail {
                tails.insert(log.id, (log, tail));
            }
        }

        let copy = |(log, tail): (LogSummary, Tail)| async move {
            self.copier.copy_tail(&log, tail, cut).await.map_err(|error| error.of_log(&log.name))
        };
        stream::iter(tails.into_values()).map(copy).buffer_unordered(AT_ONCE).try_collect().await
    }
}

/// Keeps only the offsets in the logs with these `ids`, and drops the groups that have none left.
fn with_offsets_in(mut groups: Vec<v1::GroupOffsets>, ids: &BTreeSet<u64>) -> Vec<v1::GroupOffsets> {
    for group in &mut groups {
        group.offsets.retain(|offset| ids.contains(&offset.log_id));
    }
    groups.retain(|group| !group.offsets.is_empty());
    groups
}
