//! Changes the state: applies records and restores checkpoints, without blocking other tasks.
//!
//! # Invariant
//! A valid state includes exactly the records before its `next`. Reads and outputs see it only after
//! the state machine's `commit`.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use quipu_protocol::environment::Clock;
use quipu_protocol::{ClusterId, LogId, Offset, Timestamp, point};
use tokio::sync::mpsc;

use super::blocking::{self, PipeReader};
use super::state_lock::Locked;
use super::{Image, Shared, StateMachine, View};
use crate::{CheckpointDownload, CheckpointError, ReadRecord, ReplicaError, ResyncPosition};

/// Time after which a series of `apply` calls ends, so that reads and outputs get their turn.
const SERIES_TIME: Duration = Duration::from_millis(10);

/// Largest number of records that are applied without a switch of threads. With more, the runtime usually moves to
/// another thread meanwhile, and waking their proposers from outside costs more than the switch.
const FEW_RECORDS: usize = 16;

/// The only writer of a replica's state.
pub(super) struct Applier<M: StateMachine> {
    shared: Arc<Shared<M>>,
    /// Position of the state; `None` while it is empty.
    pub(super) position: Option<ResyncPosition>,
    /// Number of records between two comparisons, and the receiver of the fingerprints.
    comparisons: Option<(u64, mpsc::Sender<(Offset, Image)>)>,
    /// Number and size of the records since a checkpoint was restored or due.
    pub(super) since_checkpoint: (u64, u64),
    /// A state before this offset lacks records that key compaction has removed.
    gaps_end: Offset,
}

/// Result of a series of `apply` calls.
struct Series<O> {
    outputs: Vec<(Offset, Timestamp, O)>,
    /// Size of the keys and values.
    bytes: u64,
    /// Position after it; `None` if it is empty.
    position: Option<ResyncPosition>,
    /// Error of the record after it.
    undecodable: Option<ReplicaError>,
}

impl<M: StateMachine> Applier<M> {
    pub(super) const fn new(
        shared: Arc<Shared<M>>,
        position: Option<ResyncPosition>,
        comparisons: Option<(u64, mpsc::Sender<(Offset, Image)>)>,
    ) -> Self {
        Self { shared, position, comparisons, since_checkpoint: (0, 0), gaps_end: Offset::ZERO }
    }

    /// Offset of the next record to apply.
    pub(super) fn next(&self) -> Offset {
        self.position.map_or(Offset::ZERO, |position| position.next)
    }

    pub(super) fn allow_gaps(&mut self, end: Offset) {
        self.gaps_end = self.gaps_end.max(end);
    }

    /// Applies `records`, which are the next ones.
    pub(super) async fn apply(&mut self, mut records: VecDeque<ReadRecord>) -> Result<(), ReplicaError> {
        while let Some(first) = records.front().map(|record| record.offset) {
            let (log, clock) =
                ((self.shared.cluster_id, self.shared.log_id), Arc::clone(&self.shared.environment().clock));
            let until = self.comparisons.as_ref().map(|(every, _)| first.advance(every - first.get() % every));
            let (gaps_end, is_in_gaps) = (self.gaps_end, first < self.gaps_end);
            let until = if is_in_gaps { Some(gaps_end) } else { until };
            let fingerprints =
                self.comparisons.as_ref().filter(|_| !is_in_gaps).map(|(_, fingerprints)| fingerprints.clone());
            let mut view = self.lock().await?;
            let is_few = records.len() <= FEW_RECORDS;
            let job = move || {
                let series = view.apply(&mut records, log, until, &*clock)?;
                view.is_valid &= view.next >= gaps_end;
                // A replica that hashes too slowly leaves offsets out.
                if let Some(Ok(place)) =
                    fingerprints.as_ref().filter(|_| until == Some(view.next)).map(mpsc::Sender::try_reserve)
                {
                    place.send((view.next, view.machine.fingerprint()));
                }
                Ok::<_, ReplicaError>((series, records))
            };
            let environment = self.shared.environment();
            let applied = if is_few {
                blocking::in_place(environment, job).await
            } else {
                blocking::start(environment, job).await
            };
            let Some(applied) = applied else { return Err(self.panicked().await) };
            let series;
            (series, records) = applied?;
            self.position = series.position.or(self.position);
            self.since_checkpoint.0 += series.outputs.len() as u64;
            self.since_checkpoint.1 += series.bytes;
            self.shared.on_applied(self.next());
            match is_in_gaps {
                // These outputs stem from a state that the log never had.
                true => self.shared.waiters.lock().skip_to(self.next()),
                false => self.shared.waiters.lock().on_applied(series.outputs),
            }
            series.undecodable.map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    /// Moves the state over the markers and aborted records before `next`, if there are any.
    pub(super) async fn skip_to(&mut self, next: Option<Offset>) -> Result<(), ReplicaError> {
        let Some(next) = next.filter(|next| *next > self.next() && *next >= self.gaps_end) else { return Ok(()) };
        let position =
            ResyncPosition { cluster: self.shared.cluster_id, log: self.shared.log_id, next, last_record: None };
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
        on_chunk: impl FnMut(),
    ) -> Result<(), ReplicaError> {
        let (environment, checkpoint) = (self.shared.environment(), *download.checkpoint());
        let (cluster, log) = (self.shared.cluster_id, self.shared.log_id);
        let position = ResyncPosition { cluster, log, next: checkpoint.offset, last_record: None };
        let (chunks, input) = blocking::pipe(environment);
        let mut view = self.lock().await?;
        let job = move || {
            let failed =
                |source: super::BoxError| ReplicaError::Restore { checkpoint: checkpoint.id, source: source.into() };
            let mut input = PipeReader::new(input);
            view.is_valid = false;
            view.machine.restore(&mut input).map_err(failed)?;
            // The state machine may have stopped before the end, or have ignored an error.
            io::copy(&mut input, &mut io::sink()).map_err(|error| failed(error.into()))?;
            view.commit(position)
        };
        let downloading = self.download(download, chunks, on_chunk);
        let (downloaded, restored) = if environment.tasks.has_threads() {
            join(downloading, blocking::start(environment, job)).await
        } else {
            (downloading.await, blocking::start(environment, job).await)
        };
        downloaded?;
        let Some(restored) = restored else { return Err(self.panicked().await) };
        restored?;
        point!("replica-restored");
        (self.position, self.since_checkpoint) = (Some(position), (0, 0));
        self.gaps_end = Offset::ZERO;
        self.shared.on_checkpoint_at(position.next);
        self.shared.waiters.lock().skip_to(position.next);
        self.shared.on_applied(position.next);
        Ok(())
    }

    /// Sends the chunks of a checkpoint to a [`PipeReader`], while that exists.
    async fn download(
        &self,
        download: &mut CheckpointDownload,
        chunks: mpsc::Sender<Bytes>,
        mut on_chunk: impl FnMut(),
    ) -> Result<(), CheckpointError> {
        loop {
            on_chunk();
            let chunk = match download.next().await {
                Ok(Some(chunk)) if chunk.is_empty() => continue,
                Ok(chunk) => chunk.unwrap_or_default(),
                Err(error) if error.is_retryable() => {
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
        self.shared.stopped.get().cloned().map_or(Ok(view), Err)
    }

    async fn panicked(&self) -> ReplicaError {
        ReplicaError::Panicked { offset: self.shared.view.read().await.next }
    }
}

impl<M: StateMachine> View<M> {
    /// Applies and commits the first of `records`, at most `until` that offset.
    fn apply(
        &mut self,
        records: &mut VecDeque<ReadRecord>,
        (cluster, log): (ClusterId, LogId),
        until: Option<Offset>,
        clock: &dyn Clock,
    ) -> Result<Series<M::Output>, ReplicaError> {
        let mut series =
            Series { outputs: Vec::with_capacity(records.len()), bytes: 0, position: None, undecodable: None };
        let (deadline, mut last) = (clock.monotonic() + SERIES_TIME, None);
        while records.front().is_some_and(|it| until.is_none_or(|until| it.offset < until))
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
            series.outputs.push((record.offset, record.timestamp, self.machine.apply(command)));
            series.bytes += size(&record) as u64;
            (self.next, last) = (record.offset.next(), Some(record));
            if clock.monotonic() >= deadline {
                break;
            }
        }
        series.position = last.map(|last| ResyncPosition::after(cluster, log, &last));
        series.position.map_or(Ok(()), |position| self.commit(position))?;
        Ok(series)
    }

    fn commit(&mut self, position: ResyncPosition) -> Result<(), ReplicaError> {
        let committed = self.machine.commit(position);
        committed.map_err(|source| ReplicaError::Commit { next: position.next, source: source.into() })?;
        (self.next, self.is_valid) = (position.next, true);
        Ok(())
    }
}

/// Size of a record's key and value.
pub(super) fn size(record: &ReadRecord) -> usize {
    [&record.key, &record.value].into_iter().flatten().map(Bytes::len).sum()
}
