//! Values that take long to load. Each is loaded once, by a task of its own, for all callers.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::Shared;
use parking_lot::Mutex;
use quipu_protocol::{Digest, LogId};
use quipu_state::log::ReadError;
use tokio::sync::{Semaphore, oneshot};

use super::error::ArchiveError;
use crate::context::NodeContext;

/// Maximum numbers of loads that run, and of those that run or wait.
const MAX_RUNNING: usize = 8;
const MAX_LOADS: usize = 256;

/// Size that is counted for a value beside its own.
const OVERHEAD_BYTES: u64 = 256;

type Key = (LogId, Digest);

/// Drops the least recently used values beyond its size, but never the newest one.
pub(super) struct Cache<T> {
    state: Arc<Mutex<Values<T>>>,
    turns: Arc<Semaphore>,
}

struct Values<T> {
    loads: BTreeMap<Key, Shared<oneshot::Receiver<Result<T, ArchiveError>>>>,
    /// Each with its size and the number of its last use.
    values: BTreeMap<Key, (T, u64, u64)>,
    by_use: BTreeMap<u64, Key>,
    bytes: u64,
    max_bytes: u64,
}

impl<T: Clone + Send + Sync + 'static> Cache<T> {
    pub(super) fn new(max_bytes: u64) -> Self {
        let values =
            Values { loads: BTreeMap::new(), values: BTreeMap::new(), by_use: BTreeMap::new(), bytes: 0, max_bytes };
        Self { state: Arc::new(Mutex::new(values)), turns: Arc::new(Semaphore::new(MAX_RUNNING)) }
    }

    /// Returns true if another load would begin at once.
    pub(super) fn has_capacity(&self) -> bool {
        self.state.lock().loads.len() < MAX_RUNNING
    }

    /// Returns the value of `key`. `load` yields it with its size, and continues if the caller stops waiting.
    pub(super) async fn get(
        &self,
        context: &NodeContext,
        key: Key,
        load: impl Future<Output = Result<(T, u64), ArchiveError>> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let loaded = {
            let mut state = self.state.lock();
            if let Some((value, bytes)) = state.remove(key) {
                state.insert(key, value.clone(), bytes);
                return Ok(value);
            }
            if !state.loads.contains_key(&key) {
                if state.loads.len() >= MAX_LOADS {
                    return Err(ReadError::Overloaded { bound: "max_archive_loads", limit: MAX_LOADS as u64 }.into());
                }
                let (sender, loaded) = oneshot::channel();
                state.loads.insert(key, loaded.shared());
                let state = Arc::clone(&self.state);
                let turns = Arc::clone(&self.turns);
                context.spawn("archive-load", async move {
                    let _turn = turns.acquire().await;
                    let loaded = load.await;
                    let mut state = state.lock();
                    state.loads.remove(&key);
                    if let Ok((value, bytes)) = &loaded {
                        state.insert(key, value.clone(), bytes + OVERHEAD_BYTES);
                    }
                    let _ = sender.send(loaded.map(|(value, _)| value));
                });
            }
            state.loads[&key].clone()
        };
        loaded.await.unwrap_or(Err(ArchiveError::Overtaken))
    }
}

impl<T> Values<T> {
    fn insert(&mut self, key: Key, value: T, bytes: u64) {
        while self.bytes + bytes > self.max_bytes
            && let Some((_, &oldest)) = self.by_use.first_key_value()
        {
            self.remove(oldest);
        }
        let number = self.by_use.last_key_value().map_or(0, |(last, _)| last + 1);
        self.by_use.insert(number, key);
        self.values.insert(key, (value, bytes, number));
        self.bytes += bytes;
    }

    fn remove(&mut self, key: Key) -> Option<(T, u64)> {
        let (value, bytes, number) = self.values.remove(&key)?;
        self.by_use.remove(&number);
        self.bytes -= bytes;
        Some((value, bytes))
    }
}
