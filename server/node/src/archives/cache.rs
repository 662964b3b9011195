//! A cache for values that take long to load, such as extents. Concurrent callers share one load, which runs in its own
//! task.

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

/// Maximum number of loads that run at the same time.
const MAX_RUNNING: usize = 8;
/// Maximum number of loads that run or wait. Further ones are refused.
const MAX_LOADS: usize = 256;

/// Bytes that are added to the size of each value, for the cache's bookkeeping.
const OVERHEAD_BYTES: u64 = 256;

type Key = (LogId, Digest);

/// Evicts the least recently used values when it exceeds its size. The newest value stays even if it is too large.
pub(super) struct Cache<T> {
    state: Arc<Mutex<Values<T>>>,
    /// One permit for each load that may run.
    turns: Arc<Semaphore>,
}

/// The outcome of a load, for all callers that wait for it.
type Load<T> = Shared<oneshot::Receiver<Result<T, ArchiveError>>>;

struct Cached<T> {
    value: T,
    bytes: u64,
    /// Key of this value in [`Values::by_use`]. A higher number means a more recent use.
    last_use: u64,
}

struct Values<T> {
    /// The loads that run or wait.
    loads: BTreeMap<Key, Load<T>>,
    values: BTreeMap<Key, Cached<T>>,
    /// The keys of the values, from the least recently used one on.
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
            if let Some(value) = state.get(key) {
                return Ok(value);
            }
            if !state.loads.contains_key(&key) {
                if state.loads.len() >= MAX_LOADS {
                    return Err(ReadError::Overloaded { bound: "max_archive_loads", limit: MAX_LOADS as u64 }.into());
                }
                state.loads.insert(key, self.start_load(context, key, load));
            }
            state.loads[&key].clone()
        };
        // The load's task sends no result only if it was dropped, which happens when the node ends.
        loaded.await.unwrap_or(Err(ArchiveError::Overtaken))
    }

    /// Starts a task that waits for its turn, runs `load`, and caches its value.
    fn start_load(
        &self,
        context: &NodeContext,
        key: Key,
        load: impl Future<Output = Result<(T, u64), ArchiveError>> + Send + 'static,
    ) -> Load<T> {
        let (sender, receiver) = oneshot::channel();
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
        receiver.shared()
    }
}

impl<T: Clone> Values<T> {
    /// Returns the value of `key`, and makes it the most recently used one.
    fn get(&mut self, key: Key) -> Option<T> {
        let Cached { value, bytes, .. } = self.remove(key)?;
        self.insert(key, value.clone(), bytes);
        Some(value)
    }

    fn insert(&mut self, key: Key, value: T, bytes: u64) {
        while self.bytes + bytes > self.max_bytes
            && let Some((_, &oldest)) = self.by_use.first_key_value()
        {
            self.remove(oldest);
        }
        let last_use = self.by_use.last_key_value().map_or(0, |(last, _)| last + 1);
        self.by_use.insert(last_use, key);
        self.values.insert(key, Cached { value, bytes, last_use });
        self.bytes += bytes;
        assert_eq!(self.values.len(), self.by_use.len(), "every value is in the order of uses once");
    }

    fn remove(&mut self, key: Key) -> Option<Cached<T>> {
        let cached = self.values.remove(&key)?;
        self.by_use.remove(&cached.last_use);
        self.bytes -= cached.bytes;
        Some(cached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_values_are_dropped_but_never_the_newest_one() {
        let key = |number| (LogId::new(number), Digest::of(b""));
        let cache = Cache::new(30);
        let mut values = cache.state.lock();
        for number in 1..=3 {
            values.insert(key(number), number, 10);
        }
        assert_eq!(values.get(key(1)), Some(1));
        values.insert(key(4), 4, 10);
        assert_eq!([1, 2, 3, 4].map(|number| values.get(key(number))), [Some(1), None, Some(3), Some(4)]);
        values.insert(key(5), 5, 100);
        assert_eq!([4, 5].map(|number| values.get(key(number))), [None, Some(5)]);
    }
}
