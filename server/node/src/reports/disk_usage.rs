//! The use of this node's disk, and the logs that take the most space on it, for its operator.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quipu_formats::peer::LogSize;
use quipu_protocol::v1::DiskAccount;
use quipu_protocol::{DiskHold, DiskUsage, LogId, LogName};
use quipu_raft::group::Role;
use quipu_state::log::LogReplica;
use quipu_storage::Disk;
use quipu_storage::journal::{Journal, JournalBytes};

use super::Reports;

/// Number of logs that are reported.
const REPORTED: usize = 3;

/// Shortest time between two computations of the largest logs.
const INTERVAL: Duration = Duration::from_secs(1);

/// Largest number of logs whose rows are read for one computation.
const MAX_READ: usize = 1_000;

/// Longest wait for a measurement of the disk. After that, the previous measurement is reported.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(100);

/// The largest logs, and the monotonic time at which they were computed.
pub(super) type LargestLogs = Option<(Duration, Vec<DiskUsage>)>;

impl Reports {
    /// Returns the bytes that the journal and the chunks use, which is an upper bound of any
    /// [`stored_bytes`](Self::stored_bytes). Also returns the space that is left for more, if that is known.
    pub fn used_and_spare_bytes(&self) -> (u64, Option<u64>) {
        let (journal, spare) = self.context.journal().used_and_spare_bytes();
        (journal + self.chunks.sizes().values().sum::<u64>(), spare)
    }

    /// Size of the records and checkpoints on this node, summed over the logs for which `counts` returns true. Visits
    /// every log that has any.
    pub fn stored_bytes(&self, counts: impl Fn(&LogName) -> bool) -> u64 {
        let is_counted = |size: &LogSize| self.catalog.log(LogId::new(size.log)).is_some_and(|log| counts(&log.name));
        self.sizes().into_iter().filter(is_counted).map(|size| size.bytes).sum()
    }

    /// Size of the records and checkpoints of each log on this node.
    pub fn sizes(&self) -> Vec<LogSize> {
        let (asleep, active): (Vec<_>, _) = {
            let logs = self.table.lock();
            (logs.sleeping_sizes().collect(), logs.active().clone())
        };
        let awake = active.iter().filter_map(|(id, here)| Some((*id, here.state.log()?.record_bytes())));
        let mut sizes = self.chunks.sizes().clone();
        for (log, bytes) in asleep.into_iter().chain(awake) {
            *sizes.entry(log).or_default() += bytes;
        }
        sizes.into_iter().map(|(log, bytes)| LogSize { log: log.get(), bytes }).collect()
    }

    /// Returns up to three logs that take the most space on this node's disk, the largest first. The result is cached
    /// for a second, because every refused append asks for it.
    pub fn largest_logs(&self) -> Vec<DiskUsage> {
        let now = self.context.clock().monotonic();
        let mut cached = self.largest_logs.lock();
        match &*cached {
            Some((at, logs)) if now.saturating_sub(*at) < INTERVAL => logs.clone(),
            _ => {
                let logs = self.find_largest_logs();
                *cached = Some((now, logs.clone()));
                logs
            }
        }
    }

    /// Returns the size of the node's file system and its free space, in bytes; `None` if they are unknown.
    pub async fn total_and_free_bytes(&self) -> Option<(u64, u64)> {
        let account = self.disk_account().await?;
        let free = account.free?;
        let DiskAccount { records, checkpoints, reclaimable, reserved, metadata, other_files, .. } = account;
        Some((records + checkpoints + reclaimable + reserved + metadata + other_files + free, free))
    }

    /// Use of the file system. `None` if the disk has never answered.
    pub(super) async fn disk_account(&self) -> Option<DiskAccount> {
        let (asleep, active) = {
            let logs = self.table.lock();
            (logs.sleeping_record_bytes(), logs.active().clone())
        };
        let awake: u64 = active.values().filter_map(|here| here.state.log()).map(|log| log.record_bytes()).sum();
        let logs_only = DiskAccount {
            records: asleep + awake,
            checkpoints: self.chunks.sizes().values().sum(),
            needed_for_uploads: self.context.config().storage.journal.free_bytes_for_other_files(),
            ..DiskAccount::default()
        };
        let disk = Arc::clone(self.context.disk());
        let journal = self.context.journal().clone();
        let last = Arc::clone(&self.disk_account);
        let measured = self.chunks.on_disk(move |_| {
            let account = measure(&*disk, &journal, logs_only)?;
            *last.lock() = Some(account);
            Ok(())
        });
        if let Ok(Err(error)) = self.context.clock().timeout(MEASURE_TIMEOUT, measured).await {
            tracing::warn!(%error, "the use of the disk cannot be determined");
        }
        *self.disk_account.lock()
    }

    /// Returns the running logs with the most bytes, each with its size and the hold that keeps most of it.
    fn largest_running(&self) -> Vec<(u64, Option<DiskHold>, LogReplica)> {
        let mut logs: Vec<(u64, LogReplica)> = {
            let logs = self.table.lock().active().clone();
            let running = logs.values().filter_map(|here| here.state.log());
            running.map(|log| (log.appended_bytes(), log.clone())).collect()
        };
        // No log has more bytes than were ever appended to it. In this order, the search can stop at the first log that
        // cannot be among the largest.
        logs.sort_by_key(|(appended, _)| Reverse(*appended));
        let mut largest: Vec<(u64, Option<DiskHold>, LogReplica)> = Vec::new();
        for (appended, log) in logs.into_iter().take(MAX_READ) {
            if largest.len() == REPORTED && largest.last().is_some_and(|(bytes, ..)| *bytes >= appended) {
                break;
            }
            match log.disk_usage() {
                Ok((bytes, hold)) => largest.push((bytes, hold, log)),
                Err(error) => {
                    tracing::warn!(key = %log.group().key(), %error, "the size of a log cannot be determined");
                }
            }
            largest.sort_by_key(|(bytes, ..)| Reverse(*bytes));
            largest.truncate(REPORTED);
        }
        largest
    }

    /// Takes the largest running logs, the largest sleeping ones, and those with the largest checkpoints. Returns the
    /// largest of all these.
    fn find_largest_logs(&self) -> Vec<DiskUsage> {
        let running = self.largest_running();
        let chunks = self.chunks.sizes().clone();
        let usage = |id: LogId, bytes, hold, delay| {
            let checkpoint_bytes = chunks.get(&id).copied().unwrap_or_default();
            DiskUsage { log: self.catalog.log_name(id), bytes, checkpoint_bytes, hold, delay }
        };
        let mut largest = BTreeMap::new();
        for (bytes, hold, log) in running {
            let id = log.group().key().group;
            let leads = log.group().status().role == Role::Leader;
            let delay = if leads { log.retention_delay(&log.settings()).ok().flatten() } else { None };
            largest.insert(id, usage(id, bytes, hold, delay));
        }
        let asleep: Vec<_> = self.table.lock().largest_sleeping().take(REPORTED).collect();
        for (log, bytes, hold) in asleep {
            largest.insert(log, usage(log, bytes, hold, None));
        }
        let mut by_chunks: Vec<LogId> = chunks.keys().copied().collect();
        by_chunks.sort_by_key(|log| Reverse(chunks[log]));
        for log in by_chunks.into_iter().take(REPORTED) {
            largest.entry(log).or_insert_with(|| usage(log, self.record_bytes(log), None, None));
        }
        let total = |usage: &DiskUsage| usage.bytes + usage.checkpoint_bytes;
        let mut largest: Vec<DiskUsage> = largest.into_values().filter(|usage| total(usage) > 0).collect();
        largest.sort_by_key(|usage| Reverse(total(usage)));
        largest.truncate(REPORTED);
        largest
    }

    fn record_bytes(&self, log: LogId) -> u64 {
        let mut logs = self.table.lock();
        if let Some(sleeper) = logs.sleeper(log) {
            return sleeper.record_bytes;
        }
        let running = logs.get(log).and_then(|here| here.state.log().cloned());
        drop(logs);
        running.map_or(0, |log| log.record_bytes())
    }
}

/// Completes the account `logs_only`, which has only the records and checkpoints, with the rest of the disk.
fn measure(disk: &dyn Disk, journal: &Journal, logs_only: DiskAccount) -> io::Result<DiskAccount> {
    let JournalBytes { written, reserved } = journal.bytes()?;
    // Includes a damaged store that was moved aside.
    let stores = disk.list("")?.into_iter().filter(|name| name.starts_with("metadata"));
    let metadata = stores.map(|name| disk.bytes_below(&name)).sum::<io::Result<u64>>()?;
    let total = disk.total_bytes()?;
    let free = disk.free_bytes()?;
    let own = written + reserved + metadata + logs_only.checkpoints;
    Ok(DiskAccount {
        reclaimable: written.saturating_sub(logs_only.records),
        reserved,
        metadata,
        other_files: total.map_or(0, |total| total.saturating_sub(free).saturating_sub(own)),
        free: total.map(|_| free),
        ..logs_only
    })
}
