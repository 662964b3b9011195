//! The copies of the logs in one run.
//!
//! Invariant: At any time, the parts of a log are a prefix that a reader could have received.

mod checkpoints;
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

pub(super) use tail::Cut;

/// Number of exports of one log after which a round gives up.
const MAX_EXPORTS: usize = 20;

pub(super) struct Copier<'a> {
    backups: &'a Backups,
    client: &'a Client,
    run: &'a str,
    is_fast: bool,
    logs: Mutex<BTreeMap<u64, SavedLog>>,
    /// Names of the logs that did not continue their copies.
    diverged: Mutex<BTreeSet<String>>,
    parts: AtomicU64,
    written_bytes: AtomicU64,
}

impl<'a> Copier<'a> {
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
            parts: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
        }
    }

    pub(super) fn logs(&self) -> Vec<SavedLog> {
        self.logs.lock().values().cloned().collect()
    }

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

    /// The present state of `log`. If the log was deleted, drops its copy and returns `None`.
    async fn state_of(
        &self,
        log: &LogSummary,
        request: v1::ExportLogRequest,
    ) -> Result<Option<v1::ExportLogResponse>, BackupError> {
        match BackupCalls::new(self.client).export_log(reference(log), request).await {
            // A node that lags behind may not know a new log.
            Err(ReadError::UnknownLog { .. }) if self.is_deleted(log).await? => {
                self.logs.lock().remove(&log.id.get());
                Ok(None)
            }
            state => Ok(Some(state?)),
        }
    }

    async fn is_deleted(&self, log: &LogSummary) -> Result<bool, BackupError> {
        let present = self.client.logs(Some(log.name.as_str().parse()?)).next().await?;
        Ok(present.is_none_or(|present| present.id != log.id))
    }

    async fn put_part(&self, data: Bytes) -> Result<Part, BackupError> {
        let name = format!("{}.{}", self.run, self.parts.fetch_add(1, Ordering::Relaxed));
        let bytes = data.len() as u64;
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        let hash = self.backups.store.put(&format!("{DATA}/{name}"), data).await?.to_bytes();
        Ok(Part { name, hash, bytes, ..Part::default() })
    }

    fn change<T>(&self, log: &LogSummary, change: impl FnOnce(&mut SavedLog) -> T) -> T {
        let new = || SavedLog { id: log.id.get(), name: log.name.to_string(), ..SavedLog::default() };
        change(self.logs.lock().entry(log.id.get()).or_insert_with(new))
    }
}

fn reference(log: &LogSummary) -> LogRef<'_> {
    LogRef::new(&log.name, log.id)
}

fn outrun(log: &LogSummary) -> BackupError {
    BackupError::Overtaken(format!("{} loses records or checkpoints faster than they are copied", log.name))
}
