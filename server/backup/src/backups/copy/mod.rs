//! Copies the logs of a cluster into the store, during one run.
//!
//! The *copy* of a log is its entry in the future manifest, a [`SavedLog`]. An *export* asks the cluster for the log's
//! state: its start, its end and its checkpoints. The records of that state are then read and stored as parts. The log
//! keeps changing meanwhile: a trim, for example, can remove records before they are read. The exported state is then
//! *outdated*, and the log is exported again.
//!
//! Invariant: At any time, the parts of a log are a prefix that a reader could have received.

mod checkpoints;
mod continuation;
mod parts;
mod stable;
mod tail;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::v1;
use quipu_sdk::backups::BackupCalls;
use quipu_sdk::{Client, LogRef, LogSummary, ReadError};

use super::Backups;
use crate::error::BackupError;
use crate::manifest::{Part, SavedLog};
use crate::names::DATA;

pub(super) use tail::{Cut, Tail};

/// Number of exports of one log after which a round gives up.
const MAX_EXPORTS: usize = 20;

/// The copies of all logs in one run.
pub(super) struct Copier<'a> {
    backups: &'a Backups,
    client: &'a Client,
    /// Id of the run. The name of each new part begins with it.
    run: &'a str,
    /// See [`CreateOptions::is_fast`](crate::CreateOptions::is_fast).
    is_fast: bool,
    /// The copies, by the ids of their logs.
    logs: Mutex<BTreeMap<u64, SavedLog>>,
    /// Names of the logs whose records differ from the parts that were copied earlier.
    diverged: Mutex<BTreeSet<String>>,
    /// Number in the name of the next part that this run stores.
    next_part_number: AtomicU64,
    /// Total size of the parts that this run has stored or is storing.
    written_bytes: AtomicU64,
}

/// Outcome of an attempt to copy the records or the checkpoints of an exported state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    Complete,
    /// The state cannot be copied any more. The log has to be exported again.
    Outdated,
}

impl<'a> Copier<'a> {
    /// Starts with `base`, the copies that the run reuses from an earlier run.
    pub(super) fn new(
        backups: &'a Backups,
        client: &'a Client,
        run: &'a str,
        base: Vec<SavedLog>,
        is_fast: bool,
    ) -> Self {
        Self {
            backups,
            client,
            run,
            is_fast,
            logs: Mutex::new(base.into_iter().map(|log| (log.id, log)).collect()),
            diverged: Mutex::default(),
            next_part_number: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
        }
    }

    pub(super) fn logs(&self) -> Vec<SavedLog> {
        self.logs.lock().values().cloned().collect()
    }

    /// Drops the copies of all logs except `logs`.
    pub(super) fn keep_only(&self, logs: &[LogSummary]) {
        let ids: BTreeSet<u64> = logs.iter().map(|log| log.id.get()).collect();
        self.logs.lock().retain(|id, _| ids.contains(id));
    }

    pub(super) fn diverged(&self) -> BTreeSet<String> {
        self.diverged.lock().clone()
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Returns the present state of `log`. If the log was deleted, drops its copy and returns `None`.
    async fn state_of(
        &self,
        log: &LogSummary,
        request: v1::ExportLogRequest,
    ) -> Result<Option<v1::ExportLogResponse>, BackupError> {
        match BackupCalls::new(self.client).export_log(log_ref(log), request).await {
            Ok(state) => Ok(Some(state)),
            // A node that lags behind may not know a new log, so the catalog has to confirm the deletion.
            Err(ReadError::UnknownLog { .. }) if self.is_deleted(log).await? => {
                self.logs.lock().remove(&log.id.get());
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns true if the catalog no longer has `log`. A new log with the same name does not count.
    async fn is_deleted(&self, log: &LogSummary) -> Result<bool, BackupError> {
        let present = self.client.logs(Some(log.name.as_str().parse()?)).next().await?;
        Ok(present.is_none_or(|present| present.id != log.id))
    }

    /// Stores `data` as the next part of this run.
    async fn put_part(&self, data: Bytes) -> Result<Part, BackupError> {
        let number = self.next_part_number.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}.{number}", self.run);
        let bytes = data.len() as u64;
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        let hash = self.backups.store.put(&format!("{DATA}/{name}"), data).await?.to_bytes();
        Ok(Part { name, hash, bytes, ..Part::default() })
    }

    /// Calls `action` with the copy of `log`, under the lock. A log that has no copy gets an empty one.
    fn with_copy<T>(&self, log: &LogSummary, action: impl FnOnce(&mut SavedLog) -> T) -> T {
        let empty = || SavedLog { id: log.id.get(), name: log.name.to_string(), ..SavedLog::default() };
        let mut logs = self.logs.lock();
        let saved = logs.entry(log.id.get()).or_insert_with(empty);
        action(saved)
    }
}

fn log_ref(log: &LogSummary) -> LogRef<'_> {
    LogRef::new(&log.name, log.id)
}

/// Returns the error for a log whose state was outdated after each of [`MAX_EXPORTS`] exports.
fn log_changed_too_fast(log: &LogSummary) -> BackupError {
    BackupError::Overtaken(format!("{} loses records or checkpoints faster than they are copied", log.name))
}
