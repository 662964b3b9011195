//! Reads from a local replica while its log falls asleep and wakes up.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{LogId, Offset, Timestamp, point};
use quipu_raft::group::{BarrierError, Staleness, StopReason};
use quipu_state::catalog::CatalogLog;
use quipu_state::log::{Isolation, KeepAwake, LogReplica, LogView, ReadError, ReadResult, SeekResult};
use quipu_storage::journal::ReplicaKey;

use super::{Replicas, START_TIMEOUT};
use crate::table::{AssignedReplica, RunState, SleepId};

/// Reads a local replica for any length of time. A [`LogView`] is valid only until its replica falls asleep or wakes
/// up, and this type then gets a new one. It neither wakes its log nor keeps it awake, unless a method says so.
pub struct LogReader {
    replicas: Arc<Replicas>,
    source: Source,
    /// Set by [`keep_awake`](Self::keep_awake).
    awake: Option<KeepAwake>,
    /// Applies to [`read`](Self::read). Default: committed records.
    pub isolation: Isolation,
}

enum Source {
    Running(LogReplica),
    Asleep(SleepId, LogView),
}

impl Replicas {
    /// Loads the view of a sleeping replica; `None` if the replica has to run for that.
    pub(crate) async fn load_view(&self, key: ReplicaKey, log: &CatalogLog) -> Option<LogView> {
        let journal = self.context.journal().clone();
        let kv = Arc::clone(self.context.kv());
        let clock = self.context.peers().clock().clone();
        match LogView::load(key, self.context.blank_log(log), journal, kv, clock, self.archives.access()).await {
            Ok(view) => Some(view),
            Err(error) => {
                tracing::debug!(%key, %error, "cannot load the state of a sleeping replica");
                None
            }
        }
    }

    /// Like [`load_view`](Self::load_view), but shared by all readers. Also `None` if `sleep` has
    /// ended.
    pub(crate) async fn sleeping_view(&self, key: ReplicaKey, sleep: SleepId) -> Option<LogView> {
        let cached = self.table.lock().cached_view(key.group);
        let view = match cached.filter(|view| !view.lacks_rows()) {
            Some(view) => view,
            None => self.load_view(key, &self.catalog.log(key.group)?).await?,
        };
        let mut logs = self.table.lock();
        if !logs.still_sleeps(key.group, sleep) {
            return None;
        }
        logs.cache_view(view.clone());
        Some(view)
    }

    /// Waits until `sleep` has ended. Wakes the replica itself if that is known to lack entries.
    async fn wait_for_wake_up(self: &Arc<Self>, key: ReplicaKey, sleep: SleepId) {
        // Yields true if the replica sleeps and is behind, false if the sleep has ended, and `None` to keep waiting.
        let is_behind = |here: Option<AssignedReplica>| match here.map(|here| here.state) {
            Some(RunState::Asleep(current)) if current == sleep => {
                self.table.lock().sleeper(key.group).is_some_and(|sleeper| sleeper.is_behind).then_some(true)
            }
            _ => Some(false),
        };
        while self.table.wait_for(key.group, is_behind).await {
            // After a timeout in the queue of wake-ups, the loop joins that queue again.
            let _ = Box::pin(self.wake_in_turn(key, sleep, None)).await;
        }
    }
}

impl LogReader {
    pub(crate) fn of(replicas: &Arc<Replicas>, replica: LogReplica) -> Self {
        Self {
            replicas: Arc::clone(replicas),
            source: Source::Running(replica),
            awake: None,
            isolation: Isolation::Committed,
        }
    }

    /// Opens this node's replica of `group`.
    ///
    /// # Errors
    /// The state of a replica that cannot be read, or `None` if it has not become readable within [`START_TIMEOUT`].
    pub(crate) async fn open(replicas: &Arc<Replicas>, group: LogId) -> Result<Self, Option<RunState>> {
        let source = async {
            loop {
                let here = replicas.table.wait_for(group, |here| here.filter(|here| !here.state.is_changing())).await;
                let key = ReplicaKey { group, replica: here.replica };
                match here.state {
                    RunState::Running(replica) => {
                        replica.group().readers().on_read();
                        return Ok(Source::Running(replica));
                    }
                    RunState::Asleep(sleep) => match Box::pin(replicas.sleeping_view(key, sleep)).await {
                        Some(view) => return Ok(Source::Asleep(sleep, view)),
                        // The timeout around this loop ends the attempts.
                        None => _ = Box::pin(replicas.wake_in_turn(key, sleep, None)).await,
                    },
                    other => return Err(other),
                }
            }
        };
        let source = match replicas.context.clock().timeout(START_TIMEOUT, source).await {
            Ok(Ok(source)) => source,
            Ok(Err(state)) => return Err(Some(state)),
            Err(_) => return Err(None),
        };
        Ok(Self { replicas: Arc::clone(replicas), source, awake: None, isolation: Isolation::Committed })
    }

    /// The state that was last read from. The other methods bring it up to date.
    pub fn view(&self) -> &LogView {
        match &self.source {
            Source::Running(replica) => replica,
            Source::Asleep(_, view) => view,
        }
    }

    /// Staleness of what this reader returns from now on. A sleeping replica does not know its age.
    pub fn staleness(&self) -> Staleness {
        match &self.source {
            Source::Running(replica) => replica.staleness(),
            Source::Asleep(_, view) => Staleness { reach: view.range().end().get(), as_of: None },
        }
    }

    /// True if the replica has started or stopped since [`view`](Self::view) was taken from it.
    pub fn is_outdated(&self) -> bool {
        match &self.source {
            Source::Running(replica) => replica.group().is_stopped(),
            Source::Asleep(sleep, view) => {
                view.lacks_rows() || !self.replicas.table.lock().still_sleeps(view.key().group, *sleep)
            }
        }
    }

    /// Switches to a new view if the replica has fallen asleep or woken up. Returns true if it has switched. It does
    /// not if the replica was replaced, or now ends earlier.
    pub(crate) async fn renew(&mut self) -> bool {
        let key = self.view().key();
        if !self.is_outdated() || self.replicas.table.state(key).is_none() {
            return false;
        }
        let Ok(newer) = Self::open(&self.replicas, key.group).await else { return false };
        // After a failure, a replica may have applied less than before.
        let continues = newer.view().key() == key && newer.view().range().end() >= self.view().range().end();
        if !continues || newer.is_outdated() {
            return false;
        }
        *self = Self { isolation: self.isolation, ..newer };
        true
    }

    /// Reads like [`LogView::read_as`], and tries again if the replica has fallen asleep or woken up.
    ///
    /// # Errors
    /// If the offset is out of range, or the records cannot be read.
    pub async fn read(&mut self, from: Offset, max_bytes: u64) -> Result<ReadResult, ReadError> {
        self.renew().await;
        if matches!(self.source, Source::Asleep(..)) {
            point!("read-while-asleep");
        }
        loop {
            let read = self.view().read_as(self.isolation, from, max_bytes).await;
            if read.is_ok() || !self.renew().await {
                return read;
            }
        }
    }

    /// Seeks like [`LogView::seek`], and tries again if the replica has fallen asleep or woken up.
    ///
    /// # Errors
    /// If the records cannot be read.
    pub async fn seek(&mut self, at: Timestamp, max_decompressed_bytes: usize) -> Result<SeekResult, ReadError> {
        loop {
            let position = self.view().seek(at, max_decompressed_bytes).await;
            if position.is_ok() || !self.renew().await {
                return position;
            }
        }
    }

    /// Waits until the record at `offset` can be read here. Wakes the log only if this replica is
    /// known to lack entries.
    ///
    /// # Errors
    /// If the replica has failed or was removed.
    pub async fn wait_past(&mut self, offset: Offset) -> Result<(), StopReason> {
        loop {
            let waited = match &self.source {
                Source::Running(replica) => replica.wait_past(offset).await,
                Source::Asleep(_, view) if view.log_range().stable_end > offset => Ok(()),
                Source::Asleep(sleep, view) => {
                    self.replicas.wait_for_wake_up(view.key(), *sleep).await;
                    Err(StopReason::Shutdown)
                }
            };
            if waited.is_ok() || !self.renew().await {
                return waited;
            }
        }
    }

    /// Waits until `is_ready` returns true for the state of this replica, while it leads or sleeps. Wakes the log only if
    /// this replica is known to lack entries.
    ///
    /// # Errors
    /// If the replica runs and does not lead, or if it has failed or was removed.
    pub async fn wait_as_leader(&mut self, is_ready: &(dyn Fn(&LogView) -> bool + Sync)) -> Result<(), BarrierError> {
        self.renew().await;
        loop {
            let waited = match &self.source {
                Source::Running(replica) => replica.wait_as_leader(is_ready).await,
                Source::Asleep(_, view) if is_ready(view) => Ok(()),
                Source::Asleep(sleep, view) => {
                    self.replicas.wait_for_wake_up(view.key(), *sleep).await;
                    Err(BarrierError::Stopped(StopReason::Shutdown))
                }
            };
            if waited.is_ok() || !self.renew().await {
                return waited;
            }
        }
    }

    /// Completes once another replica leads, if this one leads now. Otherwise never completes.
    pub fn is_succeeded(&self) -> impl Future<Output = ()> + Send + use<> {
        let succeeded = match &self.source {
            Source::Running(replica) => Some(replica.group().is_succeeded()),
            Source::Asleep(..) => None,
        };
        async move {
            match succeeded {
                Some(succeeded) => succeeded.await,
                None => std::future::pending().await,
            }
        }
    }

    /// Wakes the log, and keeps it awake while this reader exists, so that the replica knows its
    /// age. After a wake-up, waits for the first heartbeats.
    pub async fn keep_awake(&mut self) {
        if self.awake.is_some() && !self.is_outdated() {
            return;
        }
        let Some(replica) = self.wake().await else { return };
        self.awake = Some(replica.activity().keep_awake());
        let clock = self.replicas.context.clock();
        let timing = &self.replicas.context.config().group;
        let deadline = replica.activity().started() + timing.election_max;
        let _ = clock.timeout(deadline.saturating_sub(clock.monotonic()), replica.group().wait_for_age()).await;
    }

    /// If the replica is staler than `max_age` only because it has had no readers, waits for the heartbeats that
    /// confirm it.
    pub async fn catch_up(&self, max_age: Duration) {
        if let Source::Running(replica) = &self.source {
            Box::pin(replica.group().catch_up_for_first_reader(max_age)).await;
        }
    }

    /// Wakes the log, and returns its running replica; `None` if that fails.
    async fn wake(&mut self) -> Option<LogReplica> {
        let key = self.view().key();
        // A replica that was removed cannot wake up.
        self.replicas.table.state(key)?;
        let Ok(Some(_)) = self.replicas.awake(key.group, None).await else { return None };
        self.renew().await;
        match &self.source {
            Source::Running(replica) => Some(replica.clone()),
            Source::Asleep(..) => None,
        }
    }

    /// Checks that a reader misses nothing by waiting here: this replica leads, or the log sleeps
    /// and a majority has no newer entries. Wakes the log only if that is in doubt.
    ///
    /// # Errors
    /// If another replica leads, or no majority answers.
    pub async fn confirm_newest(&mut self) -> Result<(), BarrierError> {
        loop {
            let replica = match &self.source {
                Source::Running(replica) => replica.clone(),
                Source::Asleep(_, view) if self.replicas.comparisons.has_newest_entries(view).await => {
                    return Ok(());
                }
                Source::Asleep(..) => self.wake().await.ok_or(BarrierError::Unavailable)?,
            };
            replica.group().wait_for_leader().await;
            let confirmed = replica.group().barrier().await;
            if confirmed.is_ok() || !self.renew().await {
                return confirmed;
            }
        }
    }
}
