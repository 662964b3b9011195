//! Brings the copy of each log up to an exported state.
//!
//! A backup holds nothing on the nodes. If a trim or key compaction overtakes it, it exports the log again.
//!
//! Invariant: At any time, the parts of a log are a prefix that a reader could have received.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::v1;
use quipu_sdk::{Checkpoint, CheckpointError, Client, Digest, LogRef, LogSummary, Offset, OffsetRange, ReadError};

use super::{Backups, DATA, Progress};
use crate::error::BackupError;
use crate::manifest::{Part, SavedCheckpoint, SavedLog, size};

/// Number of exports of one log after which a run gives up.
const MAX_EXPORTS: usize = 20;

/// Number of small parts at the end of a log that are copied again, as one.
const SMALL_PARTS: usize = 16;

pub(super) struct Copier<'a> {
    backups: &'a Backups,
    client: &'a Client,
    run: &'a str,
    is_fast: bool,
    logs: Mutex<BTreeMap<u64, SavedLog>>,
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
        let logs = Mutex::new(base.into_iter().map(|log| (log.id, log)).collect());
        Self { backups, client, run, is_fast, logs, parts: 0.into(), written_bytes: 0.into() }
    }

    pub(super) fn logs(&self) -> Vec<SavedLog> {
        self.logs.lock().values().cloned().collect()
    }

    pub(super) fn keep_only(&self, logs: &[LogSummary]) {
        let ids: BTreeSet<u64> = logs.iter().map(|log| log.id.get()).collect();
        self.logs.lock().retain(|id, _| ids.contains(id));
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    pub(super) async fn put(&self, name: &str, data: Bytes) -> Result<Digest, BackupError> {
        self.written_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        Ok(self.backups.store.put(name, data).await?)
    }

    /// Takes the present state of `log`. Returns the bytes that its copy lacks, about; `None` if it was deleted.
    pub(super) async fn export(&self, log: &LogSummary) -> Result<Option<u64>, BackupError> {
        let state = match self.client.backup_calls().export_log(LogRef::new(&log.name, log.id)).await {
            // A node that lags behind may not know a new log.
            Err(ReadError::UnknownLog { .. }) if self.is_deleted(log).await? => {
                self.logs.lock().remove(&log.id.get());
                return Ok(None);
            }
            state => state?,
        };
        Ok(Some(self.change(log, |saved| {
            (saved.name, saved.id, saved.config, saved.state) = (log.name.to_string(), log.id.get(), log.config, state);
            drop_useless_parts(saved, self.backups.part_bytes as u64);
            let is_new = |it: &&v1::Checkpoint| saved.checkpoints.iter().all(|known| known.root != it.root);
            lacking_bytes(saved) + saved.state.checkpoints.iter().filter(is_new).map(|it| it.bytes).sum::<u64>()
        })))
    }

    pub(super) async fn copy(&self, log: &LogSummary) -> Result<(), BackupError> {
        for _ in 0..MAX_EXPORTS {
            if (self.copy_records(log).await? && self.copy_checkpoints(log).await?) || self.export(log).await?.is_none()
            {
                return Ok(());
            }
        }
        Err(BackupError::Overtaken(format!("{} loses records or checkpoints faster than they are copied", log.name)))
    }

    async fn is_deleted(&self, log: &LogSummary) -> Result<bool, BackupError> {
        Ok(self.client.logs(Some(log.name.as_str().parse()?)).next().await?.is_none_or(|present| present.id != log.id))
    }

    /// Returns false if the exported state is outdated.
    async fn copy_records(&self, log: &LogSummary) -> Result<bool, BackupError> {
        let (next, end, bytes, has_earlier) =
            self.change(log, |it| (it.next(), it.state.end, lacking_bytes(it), !it.parts.is_empty()));
        let offsets = OffsetRange::new(Offset::new(next), Offset::new(end));
        let mut reader = self.client.backup_calls().batches(
            LogRef::new(&log.name, log.id),
            offsets,
            bytes,
            has_earlier,
            !self.is_fast,
        );
        let (mut data, mut part) = (Vec::new(), Part { end: next, newest: i64::MIN, ..Part::default() });
        while part.end < end {
            let (header, batch) = match reader.next().await {
                Ok(Some(batch)) => batch,
                Ok(None) | Err(ReadError::BelowStart { .. } | ReadError::UnknownLog { .. }) => break,
                Err(error) => return Err(error.into()),
            };
            // A replica that lags behind has more of a batch, which key compaction has removed since.
            if header.base_offset.get() < part.end && (has_earlier || part.end > next) {
                continue;
            }
            if data.len() + batch.len() > self.backups.part_bytes {
                self.add_records(log, &part, std::mem::take(&mut data), reader.gaps_end()).await?;
                part.newest = i64::MIN;
            }
            data.extend_from_slice(&batch);
            (part.end, part.newest) = (header.end().get(), part.newest.max(header.max_timestamp.get()));
        }
        self.add_records(log, &part, data, reader.gaps_end()).await?;
        Ok(self.change(log, |saved| saved.next() == end && saved.gaps_end <= end))
    }

    async fn add_records(
        &self,
        log: &LogSummary,
        part: &Part,
        data: Vec<u8>,
        gaps_end: Offset,
    ) -> Result<(), BackupError> {
        if !data.is_empty() {
            let part = Part { end: part.end, newest: part.newest, ..self.put_part(data.into()).await? };
            (self.backups.report)(Progress::Bytes(part.bytes));
            self.change(log, |saved| {
                saved.parts.push(part);
                saved.gaps_end = saved.gaps_end.max(gaps_end.get());
            });
        }
        Ok(())
    }

    /// Returns false if the exported state is outdated.
    async fn copy_checkpoints(&self, log: &LogSummary) -> Result<bool, BackupError> {
        let (wanted, known) = self.change(log, |saved| (saved.state.checkpoints.clone(), saved.checkpoints.clone()));
        let mut chunks: BTreeMap<Bytes, Part> =
            known.iter().flat_map(|it| &it.parts).map(|part| (part.hash.clone(), part.clone())).collect();
        let mut copies = Vec::new();
        for checkpoint in wanted {
            let mut copy =
                SavedCheckpoint { offset: checkpoint.offset, root: checkpoint.root.clone(), parts: Vec::new() };
            if let Some(known) = known.iter().find(|known| known.root == copy.root) {
                copies.push(SavedCheckpoint { parts: known.parts.clone(), ..copy });
                continue;
            }
            let checkpoint =
                Checkpoint::try_from(checkpoint).map_err(|error| BackupError::Invalid(error.to_string()))?;
            let mut download = self.client.checkpoints(LogRef::new(&log.name, log.id)).download(checkpoint);
            // Without a root, it only keeps the new chunks for a later run.
            self.change(log, |saved| saved.checkpoints.push(SavedCheckpoint::default()));
            loop {
                let chunk = match download.next().await {
                    Err(CheckpointError::Gone { .. } | CheckpointError::UnknownLog { .. }) => return Ok(false),
                    chunk => chunk?,
                };
                let Some(chunk) = chunk else { break };
                let hash = Digest::of(&chunk).to_bytes();
                if !chunks.contains_key(&hash) {
                    let part = self.put_part(chunk).await?;
                    self.change(log, |saved| saved.checkpoints.last_mut().map(|new| new.parts.push(part.clone())));
                    chunks.insert(hash.clone(), part);
                }
                (self.backups.report)(Progress::Bytes(chunks[&hash].bytes));
                copy.parts.push(chunks[&hash].clone());
            }
            copies.push(copy);
        }
        self.change(log, |saved| saved.checkpoints = copies);
        Ok(true)
    }

    async fn put_part(&self, data: Bytes) -> Result<Part, BackupError> {
        let (name, bytes) = (format!("{}.{}", self.run, self.parts.fetch_add(1, Ordering::Relaxed)), data.len() as u64);
        let hash = self.put(&format!("{DATA}/{name}"), data).await?.to_bytes();
        Ok(Part { name, hash, bytes, ..Part::default() })
    }

    fn change<T>(&self, log: &LogSummary, change: impl FnOnce(&mut SavedLog) -> T) -> T {
        change(self.logs.lock().entry(log.id.get()).or_default())
    }
}

fn lacking_bytes(log: &SavedLog) -> u64 {
    if log.next() == log.state.end { 0 } else { log.state.bytes.saturating_sub(size(&log.parts)) }
}

/// Drops the parts that are trimmed, that cannot be continued, or that a new copy would make much smaller.
fn drop_useless_parts(log: &mut SavedLog, part_bytes: u64) {
    let (start, compaction) = (log.state.start, log.state.compaction.unwrap_or_default());
    log.parts.retain(|part| part.end > start);
    let is_bloated = compaction.gaps_end > start && size(&log.parts) / 2 > log.state.bytes + part_bytes;
    if is_bloated || !(compaction.tombstones_from..=log.state.end).contains(&log.next()) {
        log.parts.clear();
    }
    if let Some(kept) = log.parts.len().checked_sub(SMALL_PARTS)
        && size(&log.parts[kept..]) < part_bytes / 2
        && log.parts[..kept].last().is_none_or(|last| last.end >= compaction.tombstones_from)
    {
        log.parts.truncate(kept);
    }
    if log.parts.is_empty() {
        log.gaps_end = 0;
    }
}
