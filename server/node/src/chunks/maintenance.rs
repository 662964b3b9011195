//! Keeps the chunks of this node equal to those that its checkpoints name.
//!
//! ```text
//!   the checkpoints of a log have changed ─┐          ┌▶ read the roots and lists
//!   a chunk is damaged, or has disappeared ┼▶ check ───┼▶ remove chunks that they do not name
//!   the log was deleted; the node starts ──┘ (one log)└▶ fetch missing and damaged ones
//! ```
//!
//! A check wakes no log, and only logs with checkpoints get one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, Level};
use quipu_protocol::{Digest, LogId, Offset, point};
use quipu_raft::RateLimiter;
use quipu_state::log::{ChunkOwners, LogView};
use quipu_storage::chunks::PinId;

use super::fetch::Fetcher;
use super::{ChunkError, ChunkReplication, Chunks, Room};
use crate::config::MIN_SCRUB_INTERVAL;

/// Interval at which the running replicas are checked for changes of their checkpoints.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// Pause before a failed check is repeated. It doubles with each failure, up to the second value.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// Time for which a check fetches chunks. Then other logs have their turn, and the next check has a newer state.
const FETCH_TIME: Duration = Duration::from_secs(10);
/// Pause between two counts of the files of all logs, after each log, and for each of its files.
const COUNT_PAUSES: [Duration; 3] = [Duration::from_secs(5), Duration::from_millis(50), Duration::from_micros(100)];
/// Number of chunks that one operation of the disk removes.
const REMOVALS_AT_ONCE: usize = 256;

/// Number of chunks that an upload to the object store usually changes at most.
const INDEX_CHUNKS: usize = 8;

/// Logs with checkpoints or chunks, and the order of their checks.
#[derive(Default)]
pub(super) struct Schedule {
    logs: BTreeMap<LogId, Tracked>,
    /// Times and logs of the checks that are due.
    due: BTreeSet<(Duration, LogId)>,
    /// The log whose check is running.
    current: Option<LogId>,
    /// Time at which the last check began. New checks come after those that were due by then.
    now: Duration,
}

#[derive(Default)]
struct Tracked {
    /// The state as this node last saw it.
    state: ChunkOwners,
    /// Checkpoints of which this node has fsynced every chunk that any replica has.
    checked: Vec<PinId>,
    /// Number of chunks that the last check has found missing, and has not fetched yet.
    missing: usize,
    /// Number of chunks that the checkpoints named in the last complete check.
    named: usize,
    /// End of the last archive of which this node has fsynced every chunk.
    archived_end: Offset,
    due_at: Option<Duration>,
    retry_delay: Duration,
}

impl Schedule {
    /// Schedules a check for a known log, unless it has an earlier one.
    fn add(&mut self, log: LogId, at: Duration) {
        let Some(tracked) = self.logs.get_mut(&log).filter(|tracked| tracked.due_at.is_none_or(|due| at < due)) else {
            return;
        };
        if let Some(later) = tracked.due_at.replace(at) {
            self.due.remove(&(later, log));
        }
        self.due.insert((at, log));
    }

    /// Begins the next check, or returns the time until one is due.
    fn take(&mut self, now: Duration) -> Result<(LogId, ChunkOwners), Option<Duration>> {
        self.now = now;
        self.current = None;
        let (at, log) = self.due.first().copied().ok_or(None)?;
        if at > now {
            return Err(at.checked_sub(now));
        }
        self.due.pop_first();
        let tracked = self.logs.entry(log).or_default();
        tracked.due_at = None;
        self.current = Some(log);
        Ok((log, tracked.state.clone()))
    }
}

/// Schedules a check when it is dropped, if its pin has ended by then. The check drops the pin.
pub(super) struct Pinning<'a> {
    chunks: &'a Chunks,
    log: LogId,
    pin: PinId,
}

impl Drop for Pinning<'_> {
    fn drop(&mut self) {
        // An unknown log may have been deleted.
        let is_late =
            self.chunks.schedule.lock().logs.get(&self.log).is_none_or(|tracked| tracked.state.has_ended(self.pin));
        if is_late {
            self.chunks.track(self.log);
        }
    }
}

impl Chunks {
    /// Schedules a check if the checkpoints or uploads of `view` have changed.
    pub(crate) fn follow(&self, view: &LogView) {
        let log = view.key().group;
        let state = view.newest_chunk_owners();
        if !state.may_have_chunks() {
            return;
        }
        let before = std::mem::replace(&mut self.schedule.lock().logs.entry(log).or_default().state, state.clone());
        let archived_end = self.schedule.lock().logs.get(&log).map(|tracked| tracked.archived_end).unwrap_or_default();
        view.on_archive_stored(archived_end);
        if before != state {
            self.check_soon(log);
        }
    }

    /// Schedules a check if `log` has checkpoints or chunks.
    pub(crate) fn check_soon(&self, log: LogId) {
        let mut schedule = self.schedule.lock();
        if schedule.logs.contains_key(&log) {
            let now = schedule.now;
            schedule.add(log, now);
            self.is_due.notify_one();
        }
    }

    /// True if this node has fsynced the chunks of these checkpoints, apart from any that no replica has.
    pub(super) fn has_checked(&self, log: LogId, checkpoints: &[u64]) -> bool {
        let is_checked = |tracked: &Tracked, id: &u64| tracked.checked.contains(&PinId::new(*id));
        self.schedule.lock().logs.get(&log).is_some_and(|tracked| checkpoints.iter().all(|id| is_checked(tracked, id)))
    }

    /// Same as [`has_checked`](Self::has_checked) for all checkpoints that were [followed](Self::follow).
    pub(crate) fn has_checked_all(&self, log: LogId) -> bool {
        let is_checked = |tracked: &Tracked| tracked.state.roots().iter().all(|(id, _)| tracked.checked.contains(id));
        self.schedule.lock().logs.get(&log).is_none_or(is_checked)
    }

    pub(super) fn begin_pin(&self, log: LogId, pin: PinId) -> Pinning<'_> {
        Pinning { chunks: self, log, pin }
    }

    /// Numbers of missing chunks, and of logs whose checks are due or running.
    pub(super) fn backlog(&self) -> (u64, u64) {
        let schedule = self.schedule.lock();
        let logs: BTreeSet<LogId> = schedule.due.iter().map(|(_, log)| *log).chain(schedule.current).collect();
        let missing: usize = logs.iter().filter_map(|log| schedule.logs.get(log)).map(|tracked| tracked.missing).sum();
        (missing as u64, logs.len() as u64)
    }

    fn track(&self, log: LogId) {
        self.schedule.lock().logs.entry(log).or_default();
        self.check_soon(log);
    }

    fn update(&self, log: LogId, change: impl FnOnce(&mut Tracked)) {
        self.schedule.lock().logs.entry(log).and_modify(change);
    }
}

impl ChunkReplication {
    /// Follows the checkpoints of the running replicas. Those of sleeping ones come from their checks.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            self.context.clock().sleep(WATCH_INTERVAL).await;
            let running: Vec<_> =
                self.table.lock().active().values().filter_map(|here| here.state.log().cloned()).collect();
            for replica in &running {
                self.chunks.follow(replica);
            }
        }
    }

    /// Makes the checks that are due, one at a time.
    pub(super) async fn run_checks(self: Arc<Self>) {
        let chunks = &self.chunks;
        let clock = self.context.clock();
        match chunks.on_disk(|store| store.logs()).await {
            Ok(logs) => {
                for log in logs {
                    chunks.track(log);
                }
            }
            Err(error) => tracing::warn!(%error, "cannot list the directories of chunks"),
        }
        loop {
            let next = chunks.schedule.lock().take(clock.monotonic());
            match next {
                Ok((log, state)) => match self.measured_check(log, &state).await {
                    Ok(()) => chunks.update(log, |tracked| tracked.retry_delay = Duration::ZERO),
                    Err(error) => {
                        let mut delay = Duration::ZERO;
                        chunks.update(log, |tracked| {
                            delay = (tracked.retry_delay * 2).clamp(RETRY_DELAY.0, RETRY_DELAY.1);
                            tracked.retry_delay = delay;
                        });
                        // At first, the usual reason is a state that is behind.
                        if delay == RETRY_DELAY.1 {
                            tracing::warn!(log = self.catalog.log_name(log), %error, "cannot complete the chunks of a log");
                        }
                        chunks.schedule.lock().add(log, clock.monotonic() + delay);
                    }
                },
                Err(Some(left)) => drop(clock.timeout(left, chunks.is_due.notified()).await),
                Err(None) => chunks.is_due.notified().await,
            }
        }
    }

    async fn measured_check(&self, log: LogId, state: &ChunkOwners) -> Result<(), ChunkError> {
        let checked = self.check(log, state).await;
        self.chunks.measure(log).await?;
        checked
    }

    async fn check(&self, log: LogId, state: &ChunkOwners) -> Result<(), ChunkError> {
        let chunks = &self.chunks;
        if self.catalog.view(|catalog| catalog.is_deleted(log)) == Some(true) || self.catalog.is_elsewhere(log) {
            // The log may be moved back.
            chunks.update(log, |tracked| {
                tracked.checked = Vec::new();
                tracked.archived_end = Offset::ZERO;
            });
            while !chunks.on_disk(move |store| store.remove_log(log)).await? {}
            let mut schedule = chunks.schedule.lock();
            if schedule.logs.get(&log).is_some_and(|tracked| tracked.due_at.is_none()) {
                schedule.logs.remove(&log);
            }
            return Ok(());
        }
        let last = state.last_pin();
        let running = state.running().to_vec();
        let ids = state.root_ids();
        let newest = ids.iter().copied().max().unwrap_or_default();
        let may_remove = chunks.on_disk(move |store| store.begin_collection(log, last, &running, newest)).await?;
        let mut check =
            Check { fetcher: Fetcher { owner: self, log, source: None }, named: BTreeSet::new(), lost: Vec::new() };
        check.read_lists(state).await?;
        let (stored, damaged) = chunks.on_disk(move |store| Ok((store.list(log)?, store.damaged(log)))).await?;
        // A list that is lost may name any chunk.
        if may_remove && check.lost.is_empty() {
            check.remove_others(&stored).await?;
        }
        let is_missing = |hash: &&Digest| stored.binary_search(hash).is_err() || damaged.contains(hash);
        let missing: Vec<Digest> = check.named.iter().filter(is_missing).copied().collect();
        let frees_space = state.archive().stored_bytes > 0 && missing.len() <= INDEX_CHUNKS;
        let deadline = self.context.clock().monotonic() + FETCH_TIME;
        for (done, hash) in missing.iter().enumerate() {
            chunks.update(log, |tracked| tracked.missing = missing.len() - done + check.lost.len());
            let now = self.context.clock().monotonic();
            if now >= deadline {
                chunks.schedule.lock().add(log, now);
                return Ok(());
            }
            check.restore(*hash, Room::of(frees_space)).await?;
        }
        chunks.on_disk(move |store| store.sync(log)).await?;
        chunks.update(log, |tracked| {
            tracked.checked = ids;
            tracked.missing = check.lost.len();
            tracked.named = check.named.len();
        });
        if check.lost.is_empty() && state.archive().root().is_some() {
            chunks.update(log, |tracked| tracked.archived_end = state.archive().end());
            self.table.lock().schedule_check(log, self.context.clock().monotonic());
        }
        if let Some(hash) = check.lost.first() {
            return Err(ChunkError::Missing(*hash));
        }
        Ok(())
    }

    /// Counts the files of each log again and again, to notice chunks that were removed from outside.
    pub(super) async fn count_files(self: Arc<Self>) {
        let chunks = &self.chunks;
        let clock = self.context.clock();
        let [after_all, after_log, for_file] = COUNT_PAUSES;
        // A log whose check is due has its own delay between retries.
        let expected = |log| {
            chunks
                .schedule
                .lock()
                .logs
                .get(&log)
                .filter(|tracked| tracked.due_at.is_none())
                .map_or(0, |tracked| tracked.named)
        };
        loop {
            clock.sleep(after_all).await;
            let logs: Vec<LogId> = chunks.schedule.lock().logs.keys().copied().collect();
            for log in logs.into_iter().filter(|log| expected(*log) > 0) {
                let files = chunks.on_disk(move |store| store.list(log)).await.map_or(0, |files| files.len());
                if files < expected(log) {
                    chunks.check_soon(log);
                }
                clock.sleep(after_log + for_file * u32::try_from(files).unwrap_or(u32::MAX)).await;
            }
        }
    }

    /// Reads all chunks again and again, at the rate and the interval of the journal's scrub.
    pub(crate) async fn scrub(self: Arc<Self>) {
        let rate = self.context.config().storage.scrub_bytes_per_second;
        let clock = self.context.clock();
        if rate == 0 {
            return;
        }
        let mut limiter = RateLimiter::default();
        loop {
            let due = clock.monotonic() + self.context.config().storage.scrub_interval.max(MIN_SCRUB_INTERVAL);
            for log in self.chunks.on_disk(|store| store.logs()).await.unwrap_or_default() {
                let fetcher = Fetcher { owner: &self, log, source: None };
                for hash in self.chunks.on_disk(move |store| store.list(log)).await.unwrap_or_default() {
                    let bytes = fetcher.read_here(hash).await.ok().flatten().map_or(0, |data| data.len() as u64);
                    limiter.pace(clock, bytes, rate).await;
                }
                // Finds a directory that a late request has left.
                self.chunks.track(log);
            }
            clock.sleep(due.saturating_sub(clock.monotonic())).await;
        }
    }
}

/// The work of one check.
struct Check<'a> {
    fetcher: Fetcher<'a>,
    /// Chunks that the checkpoints name, as far as their lists were read.
    named: BTreeSet<Digest>,
    /// Chunks that no replica has.
    lost: Vec<Digest>,
}

impl Check<'_> {
    async fn read_lists(&mut self, state: &ChunkOwners) -> Result<(), ChunkError> {
        let mut lists = BTreeSet::new();
        for &(_, root) in state.roots() {
            lists.extend(self.entries(root, Level::Root).await?);
        }
        for list in lists {
            let entries = self.entries(list, Level::List).await?;
            self.named.extend(entries.iter().map(|entry| entry.hash));
        }
        Ok(())
    }

    /// The entries of a list; none if it is lost.
    async fn entries(&mut self, list: ChunkRef, level: Level) -> Result<Vec<ChunkRef>, ChunkError> {
        let chunk = match self.fetcher.read_quietly(list.hash).await? {
            // Not stored yet: a full disk needs the lists to find the chunks that it may remove.
            None => self.fetch(list.hash).await?,
            found => found,
        };
        let Some(chunk) = chunk else { return Ok(Vec::new()) };
        self.named.insert(list.hash);
        Ok(ChunkList::decode(&chunk, level, list.bytes)?.entries)
    }

    /// Fetches a chunk; `None` if it is lost.
    async fn fetch(&mut self, hash: Digest) -> Result<Option<Bytes>, ChunkError> {
        let data = match self.fetcher.fetch(hash).await {
            // The only copy may be this one, and its last read may have been wrong.
            Err(ChunkError::Missing(_)) => self.fetcher.read_quietly(hash).await?,
            fetched => Some(fetched?),
        };
        if data.is_none() {
            self.lost.push(hash);
        }
        let context = &self.fetcher.owner.context;
        let bytes = data.as_ref().map_or(0, Bytes::len) as u64;
        context.peers().copy_pace().admit(&*context.environment().clock, bytes, || Some(false)).await;
        Ok(data)
    }

    /// Fetches and stores a chunk, unless it is lost.
    async fn restore(&mut self, hash: Digest, room: Room) -> Result<(), ChunkError> {
        let Fetcher { owner, log, .. } = self.fetcher;
        owner.chunks.check_space(room).await?;
        if let Some(data) = self.fetch(hash).await? {
            owner.chunks.on_disk(move |store| store.restore(log, hash, &data)).await?;
            point!("chunk-restored");
        }
        Ok(())
    }

    async fn remove_others(&self, stored: &[Digest]) -> Result<(), ChunkError> {
        let Fetcher { owner, log, .. } = self.fetcher;
        let others: Vec<Digest> = stored.iter().copied().filter(|hash| !self.named.contains(hash)).collect();
        for some in others.chunks(REMOVALS_AT_ONCE).map(<[Digest]>::to_vec) {
            let removed = owner.chunks.on_disk(move |store| store.remove(log, &some)).await?;
            if removed > 0 {
                point!("chunks-removed");
            }
            owner.chunks.removed.fetch_add(removed as u64, Ordering::Relaxed);
        }
        Ok(())
    }
}
