//! Keeps the index complete when its key-value store fails.
//!
//! ```text
//!   an operation failed ─▶ recover the store ─▶ rows lost? ── no ──▶ go on
//!                                                   │ yes
//!                                                   ▼
//!                            full segments scanned, as at a start ──▶ go on
//! ```
//!
//! Runs on the background lane, like all writes to the index.
//!
//! # Invariants
//! - An incomplete index is never read: a segment without rows would seem to hold no live
//!   entries. Until it is complete, reads of full segments fail with [`KvError::Lost`],
//!   and no segment is reclaimed.
//! - Nothing but [`reopen_store`](Shared::reopen_store) recovers the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::Reindexed;
use crate::journal::Shared;
use crate::journal::error::OpenError;
use crate::journal::write::space::Need;
use crate::kv::{Batch, Kv, KvError, Space};

/// The key-value store as the index uses it.
pub(in crate::journal) struct IndexStore {
    kv: Arc<dyn Kv>,
    /// [`Kv::losses`] when the index was last complete.
    losses: AtomicU64,
}

impl IndexStore {
    /// A store that holds the complete index.
    pub(in crate::journal) fn new(kv: Arc<dyn Kv>) -> Self {
        let losses = AtomicU64::new(kv.losses());
        Self { kv, losses }
    }

    fn is_complete(&self) -> bool {
        self.kv.losses() == self.losses.load(Ordering::Acquire)
    }

    /// Returns the result of `read`, or [`KvError::Lost`] if the index lacks rows.
    fn read_if_complete<T>(&self, read: impl FnOnce(&dyn Kv) -> Result<T, KvError>) -> Result<T, KvError> {
        let losses = self.losses.load(Ordering::Acquire);
        let found = read(self.kv.as_ref())?;
        // The store counts a loss before it serves reads again.
        if self.kv.losses() == losses { Ok(found) } else { Err(KvError::Lost) }
    }
}

impl Kv for IndexStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        self.read_if_complete(|kv| kv.get(space, key))
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, KvError> {
        self.read_if_complete(|kv| kv.scan(space, start, end, limit))
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<(Bytes, Bytes)>, KvError> {
        self.read_if_complete(|kv| kv.last_before(space, lower, key))
    }

    fn write(&self, mut batch: Batch) -> Result<(), KvError> {
        batch.expect_losses(self.losses.load(Ordering::Acquire));
        self.kv.write(batch)
    }

    fn flush(&self) -> Result<(), KvError> {
        self.kv.flush()
    }

    fn bytes_written(&self) -> u64 {
        self.kv.bytes_written()
    }

    fn has_failed(&self) -> bool {
        self.kv.has_failed()
    }

    fn reopen(&self, on_progress: &dyn Fn()) -> Result<(), KvError> {
        self.kv.reopen(on_progress)
    }

    fn losses(&self) -> u64 {
        self.kv.losses()
    }

    fn close(&self) -> Result<(), KvError> {
        self.kv.close()
    }
}

impl Shared {
    /// Queues the recovery of the store if one of its operations has failed or the index lacks rows, unless a
    /// recovery is queued already.
    pub(in crate::journal) fn retry_store(self: &Arc<Self>) {
        if !self.store.has_failed() && self.store.is_complete() {
            return;
        }
        let mut state = self.lock();
        let submits = !state.is_closing() && !state.reopening_store;
        if submits {
            state.reopening_store = true;
        }
        drop(state);
        if submits {
            let recover = |shared: &Arc<Self>| {
                shared.reopen_store();
                shared.lock().reopening_store = false;
            };
            self.submit_task(recover, |shared, _| shared.lock().reopening_store = false);
        }
    }

    fn reopen_store(self: &Arc<Self>) {
        let recovered = self.store.reopen(&|| self.prepare_if_waiting());
        let recovered = recovered.map_err(OpenError::from).and_then(|()| self.reindex());
        if let Err(error) = recovered {
            let error: &(dyn std::error::Error + 'static) = &error;
            tracing::warn!(error, "the metadata store has failed and cannot be recovered yet; retrying later");
        }
    }

    /// Prepares a segment now if the task for that is queued behind the recovery. Appends may be waiting for the
    /// segment, and the recovery can take long.
    fn prepare_if_waiting(self: &Arc<Self>) {
        if self.lock().preparing {
            self.prepare_for(Need::Ahead);
        }
    }

    /// Adds the rows that the store has lost.
    fn reindex(self: &Arc<Self>) -> Result<(), OpenError> {
        if self.store.is_complete() {
            return Ok(());
        }
        let losses = self.store.losses();
        // The scan ends before the first segment that was never indexed: those segments are added later, in order.
        // That bound comes from memory, because the manifest may not say which segments are full: its write may
        // have failed before the last start.
        let state = self.lock();
        let until =
            state.unindexed.iter().map(|sealed| sealed.indexed.segment).chain(state.writable.keys().copied()).next();
        drop(state);
        let manifest = self.background().manifest.clone();
        let goes_on = || {
            self.prepare_if_waiting();
            !self.lock().is_closing()
        };
        let reindexed = super::reindex(&self.disk, self.store.kv.as_ref(), &manifest, until, goes_on)?;
        let Some(Reindexed { scanned, live_bytes, damage }) = reindexed else { return Ok(()) };
        self.background().gc.live_bytes = live_bytes;
        self.store.losses.store(losses, Ordering::Release);
        tracing::info!(scanned, "the metadata store was recovered, and segments were scanned for lost rows");
        for (key, damage) in damage {
            self.record_damage(key, damage);
        }
        Ok(())
    }
}
