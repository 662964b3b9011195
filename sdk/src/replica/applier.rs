//! Changes the state: applies records and restores checkpoints, without blocking other tasks.
//!
//! # Invariant
//! A valid state includes exactly the records before its `next`. Reads and outputs see it only after
//! the state machine's `commit`.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use quipu_protocol::environment::Clock;
use quipu_protocol::{ClusterId, LogId, Offset, Timestamp, point};
use tokio::sync::mpsc;

use super::blocking::{self, PipeReader};
use super::comparison::{ComparisonPoints, Fingerprint};
use super::state_lock::Locked;
use super::voters::Standing;
use super::{BoxError, Shared, StateMachine, View};
use crate::{CheckpointDownload, CheckpointError, ReadRecord, ReplicaError, ResyncPosition};

/// Time after which a series of `apply` calls ends, so that reads and outputs get their turn.
const SERIES_TIME: Duration = Duration::from_millis(10);

/// Up to this many records are applied on the task's own thread. A longer series runs on a blocking thread: the runtime
/// would usually move to another thread meanwhile, and waking the proposers from outside the runtime costs more than
/// the switch.
const FEW_RECORDS: usize = 16;

/// The only writer of a replica's state.
pub(super) struct Applier<M: StateMachine> {
    shared: Arc<Shared<M>>,
    /// Id of the cluster in the positions of the state.
    pub(super) cluster: ClusterId,
    /// Position of the state; `None` while it is empty.
    pub(super) position: Option<ResyncPosition>,
    comparisons: Option<ComparisonPoints>,
    /// True once the replica follows the end of the log. While it catches up, the timestamps of old records advance
    /// much faster than real time, and would trigger comparisons too often.
    pub(super) is_live: bool,
    /// The records that were applied since a checkpoint was restored or due.
    pub(super) since_checkpoint: Volume,
    /// A state before this offset lacks records that key compaction has removed.
    gaps_end: Offset,
}

/// Number and size of some records.
#[derive(Clone, Copy)]
pub(super) struct Volume {
    pub(super) records: u64,
    pub(super) bytes: u64,
}

impl Volume {
    pub(super) const ZERO: Self = Self { records: 0, bytes: 0 };
}

/// Says whether a download waits or fails once the cluster has not answered for the client's `retry_timeout`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    IsAwaited,
    Fails,
}

/// Result of a series of `apply` calls.
struct Series<O> {
    outputs: Vec<(Offset, Timestamp, O)>,
    /// Size of the keys and values.
    bytes: u64,
    /// The position after the last applied record; `None` if no record was applied.
    position: Option<ResyncPosition>,
    /// The error of the record that ended the series because it could not be decoded.
    undecodable: Option<ReplicaError>,
}

impl<M: StateMachine> Applier<M> {
    pub(super) const fn new(
        shared: Arc<Shared<M>>,
        cluster: ClusterId,
        position: Option<ResyncPosition>,
        comparisons: Option<ComparisonPoints>,
    ) -> Self {
        Self {
            shared,
            cluster,
            position,
            comparisons,
            is_live: false,
            since_checkpoint: Volume::ZERO,
            gaps_end: Offset::ZERO,
        }
    }

    /// Offset of the next record to apply.
    pub(super) fn next(&self) -> Offset {
        self.position.map_or(Offset::ZERO, |position| position.next)
    }

    /// Records that key compaction may have removed records before `end`. The state is invalid until it reaches `end`.
    pub(super) fn allow_gaps(&mut self, end: Offset) {
        self.gaps_end = self.gaps_end.max(end);
    }

    /// Applies `records`, which are the next ones. For each series of them:
    ///
    /// 1. Finds the next point of a comparison, at which the series has to end.
    /// 2. Applies and commits the series, under the lock of the state.
    /// 3. Publishes the new offset, and passes the outputs to the proposers that wait for them.
    pub(super) async fn apply(&mut self, mut records: VecDeque<ReadRecord>) -> Result<(), ReplicaError> {
        while let Some(first) = records.front().map(|record| record.offset) {
            let is_in_gaps = first < self.gaps_end;
            let point = if is_in_gaps { None } else { self.next_point(first, &records) };
            let (series, remaining) = self.apply_series(records, point).await?;
            records = remaining;

            self.position = series.position.or(self.position);
            self.since_checkpoint.records += series.outputs.len() as u64;
            self.since_checkpoint.bytes += series.bytes;
            let next = self.next();
            if let (Some(points), Some((_, timestamp, _))) = (&mut self.comparisons, series.outputs.last()) {
                points.on_applied(*timestamp, point == Some(next));
            }
            self.shared.on_applied(next);
            if is_in_gaps {
                // Key compaction has removed earlier records, so these outputs were computed from an incomplete state.
                // Proposers must not get them.
                self.shared.waiters.lock().skip_to(next);
            } else {
                self.shared.waiters.lock().on_applied(series.outputs);
            }
            if let Some(error) = series.undecodable {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns the next offset at which the state is compared.
    fn next_point(&self, first: Offset, records: &VecDeque<ReadRecord>) -> Option<Offset> {
        let points = self.comparisons.as_ref()?;
        let interval = self.is_live.then(|| self.shared.hashes.lock().interval);
        Some(points.next(first, records, interval))
    }

    /// Applies one series from the front of `records`, which ends at the latest at `point`, the offset of the next
    /// comparison. Returns the series and the remaining records.
    async fn apply_series(
        &self,
        mut records: VecDeque<ReadRecord>,
        point: Option<Offset>,
    ) -> Result<(Series<M::Output>, VecDeque<ReadRecord>), ReplicaError> {
        let environment = self.shared.environment();
        let clock = Arc::clone(&environment.clock);
        let log = (self.cluster, self.shared.log_id);
        let gaps_end = self.gaps_end;
        let is_in_gaps = records.front().is_some_and(|first| first.offset < gaps_end);
        let until = if is_in_gaps { Some(gaps_end) } else { point };
        let fingerprints = self.comparisons.as_ref().map(|points| points.fingerprints.clone());
        let generation = self.shared.generation.load(Ordering::SeqCst);
        let is_few = records.len() <= FEW_RECORDS;

        let _changing = Changing::begin(&self.shared);
        let mut view = self.lock().await?;
        let job = move || {
            let series = view.apply(&mut records, log, until, &*clock)?;
            view.is_valid &= view.next >= gaps_end;
            // If the hashing task is behind, its queue is full, and this comparison is skipped.
            if point == Some(view.next)
                && let Some(Ok(place)) = fingerprints.as_ref().map(mpsc::Sender::try_reserve)
            {
                place.send(Fingerprint { offset: view.next, generation, image: view.machine.fingerprint() });
            }
            Ok((series, records))
        };
        let applied =
            if is_few { blocking::in_place(environment, job).await } else { blocking::start(environment, job).await };
        match applied {
            Some(applied) => applied,
            None => Err(self.panicked().await),
        }
    }

    /// Moves the state over the markers and aborted records before `next`, if there are any.
    pub(super) async fn skip_to(&mut self, next: Option<Offset>) -> Result<(), ReplicaError> {
        let Some(next) = next else { return Ok(()) };
        if next <= self.next() || next < self.gaps_end {
            return Ok(());
        }
        let position = self.position_at(next);
        let _changing = Changing::begin(&self.shared);
        let mut view = self.lock().await?;
        let Some(committed) = blocking::in_place(self.shared.environment(), move || view.commit(position)).await else {
            return Err(self.panicked().await);
        };
        committed?;
        self.position = Some(position);
        self.shared.waiters.lock().skip_to(next);
        self.shared.on_applied(next);
        Ok(())
    }

    /// Replaces the state by a checkpoint. Calls `on_chunk` during the download.
    ///
    /// # Errors
    /// After [`ReplicaError::Checkpoint`], the state is invalid until another call succeeds.
    pub(super) async fn restore(
        &mut self,
        download: &mut CheckpointDownload,
        outage: Outage,
        on_chunk: impl FnMut(),
    ) -> Result<(), ReplicaError> {
        let environment = self.shared.environment();
        let checkpoint = *download.checkpoint();
        let position = self.position_at(checkpoint.offset);
        let (chunks, input) = blocking::pipe(environment);
        let mut view = self.lock().await?;
        self.begin_generation();
        let job = move || {
            let failed = |source: BoxError| ReplicaError::Restore { checkpoint: checkpoint.id, source: source.into() };
            let mut input = PipeReader::new(input);
            view.is_valid = false;
            view.machine.restore(&mut input).map_err(failed)?;
            // The state machine may have stopped before the end, or have ignored an error.
            io::copy(&mut input, &mut io::sink()).map_err(|error| failed(error.into()))?;
            view.commit(position)
        };
        let downloading = self.download(download, chunks, outage, on_chunk);
        let (downloaded, restored) = if environment.tasks.has_threads() {
            join(downloading, blocking::start(environment, job)).await
        } else {
            (downloading.await, blocking::start(environment, job).await)
        };
        downloaded?;
        let panicked = || ReplicaError::Restore {
            checkpoint: checkpoint.id,
            source: BoxError::from("restore has panicked").into(),
        };
        restored.ok_or_else(panicked)??;
        point!("replica-restored");
        environment.states.count(|totals| totals.restores += 1);
        self.shared.on_checkpoint_at(position.next);
        self.on_replaced(position);
        Ok(())
    }

    /// Replaces the state by the one before the log's first record.
    pub(super) async fn reset(&mut self) -> Result<(), ReplicaError> {
        let position = self.position_at(Offset::ZERO);
        let mut view = self.lock().await?;
        self.begin_generation();
        let job = move || {
            view.is_valid = false;
            restore_empty(&mut view.machine).map_err(|source| ReplicaError::Reset { source: source.into() })?;
            view.commit(position)
        };
        let Some(reset) = blocking::start(self.shared.environment(), job).await else {
            return Err(self.panicked().await);
        };
        reset?;
        point!("replica-reset");
        self.on_replaced(position);
        Ok(())
    }

    /// Discards the hashes of a state that is about to be replaced. They say nothing about the new one.
    fn begin_generation(&self) {
        let mut hashes = self.shared.hashes.lock();
        self.shared.generation.fetch_add(1, Ordering::SeqCst);
        hashes.clear();
        *self.shared.changed_at.lock() = None;
        *self.shared.standing.lock() = Standing::Open;
    }

    fn on_replaced(&mut self, position: ResyncPosition) {
        self.position = Some(position);
        self.since_checkpoint = Volume::ZERO;
        self.gaps_end = Offset::ZERO;
        self.shared.waiters.lock().skip_to(position.next);
        self.shared.on_applied(position.next);
    }

    fn position_at(&self, next: Offset) -> ResyncPosition {
        ResyncPosition { cluster: self.cluster, log: self.shared.log_id, next, last_record: None }
    }

    /// Sends the chunks of a checkpoint to a [`PipeReader`], while that exists.
    async fn download(
        &self,
        download: &mut CheckpointDownload,
        chunks: mpsc::Sender<Bytes>,
        outage: Outage,
        mut on_chunk: impl FnMut(),
    ) -> Result<(), CheckpointError> {
        loop {
            on_chunk();
            let chunk = match download.next().await {
                Ok(Some(chunk)) if chunk.is_empty() => continue,
                Ok(chunk) => chunk.unwrap_or_default(),
                Err(error) if error.is_retryable() && outage == Outage::IsAwaited => {
                    self.shared.client.cluster().back_off().await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let is_end = chunk.is_empty();
            if chunks.send(chunk).await.is_err() || is_end {
                return Ok(());
            }
        }
    }

    /// Locks the state for a change, unless the replica has stopped. An abort of the task is not enough:
    /// it may apply several series without yielding.
    async fn lock(&self) -> Result<Locked<View<M>>, ReplicaError> {
        let view = self.shared.view.write(&*self.shared.environment().clock).await;
        match self.shared.stopped.get() {
            Some(reason) => Err(reason.clone()),
            None => Ok(view),
        }
    }

    async fn panicked(&self) -> ReplicaError {
        ReplicaError::Panicked { offset: self.shared.view.read().await.next }
    }
}

/// A change of the state, from the wait for its lock to its end. One that lasts too long is a stall.
struct Changing<M: StateMachine>(Arc<Shared<M>>);

impl<M: StateMachine> Changing<M> {
    fn begin(shared: &Arc<Shared<M>>) -> Self {
        *shared.changing_since.lock() = Some(shared.now());
        Self(Arc::clone(shared))
    }
}

impl<M: StateMachine> Drop for Changing<M> {
    fn drop(&mut self) {
        *self.0.changing_since.lock() = None;
    }
}

fn restore_empty<M: StateMachine>(machine: &mut M) -> Result<(), BoxError> {
    let mut bytes = Vec::new();
    machine.empty()?.image().write_to(&mut bytes)?;
    machine.restore(&mut &bytes[..])
}

impl<M: StateMachine> View<M> {
    /// Applies records from the front of `records`, and commits them. Stops before the offset `until`, before a record
    /// that cannot be decoded, or after [`SERIES_TIME`].
    fn apply(
        &mut self,
        records: &mut VecDeque<ReadRecord>,
        (cluster, log): (ClusterId, LogId),
        until: Option<Offset>,
        clock: &dyn Clock,
    ) -> Result<Series<M::Output>, ReplicaError> {
        let mut series =
            Series { outputs: Vec::with_capacity(records.len()), bytes: 0, position: None, undecodable: None };
        let deadline = clock.monotonic() + SERIES_TIME;
        let mut last = None;
        while records.front().is_some_and(|record| until.is_none_or(|until| record.offset < until))
            && let Some(record) = records.pop_front()
        {
            assert!(record.offset >= self.next, "a record does not follow the state");
            let command = match M::decode(&record) {
                Ok(command) => command,
                Err(source) => {
                    series.undecodable =
                        Some(ReplicaError::Undecodable { offset: record.offset, source: source.into() });
                    break;
                }
            };
            self.is_valid = false;
            let output = self.machine.apply(command);
            series.outputs.push((record.offset, record.timestamp, output));
            series.bytes += size(&record) as u64;
            self.next = record.offset.next();
            last = Some(record);
            if clock.monotonic() >= deadline {
                break;
            }
        }
        series.position = last.map(|last| ResyncPosition::after(cluster, log, &last));
        if let Some(position) = series.position {
            self.commit(position)?;
        }
        Ok(series)
    }

    fn commit(&mut self, position: ResyncPosition) -> Result<(), ReplicaError> {
        let committed = self.machine.commit(position);
        committed.map_err(|source| ReplicaError::Commit { next: position.next, source: source.into() })?;
        self.next = position.next;
        self.is_valid = true;
        Ok(())
    }
}

/// Size of a record's key and value.
pub(super) fn size(record: &ReadRecord) -> usize {
    [&record.key, &record.value].into_iter().flatten().map(Bytes::len).sum()
}
