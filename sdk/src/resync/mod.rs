//! Resync sessions: bring a state from any position to the end of its log, and keep it there.
//!
//! ```text
//!   position, or none ─▶ plan ─▶ checkpoint, if needed ─▶ records to the planned end ─▶ live
//!                         ▲            │ not read to its end      │ trimmed meanwhile    │
//!                         └────────────┴──────────────────────────┴──────────────────────┘
//! ```
//!
//! The client has all state of a session. Up to the planned end, it makes background reads from
//! followers. Then it follows the leader like any reader, so that it catches up with any rate of appends.

mod listing;
mod plan;
mod position;
mod speed;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_protocol::{CheckpointId, LogName, Offset, OffsetRange, SessionName, point, v1};

use crate::checkpoints::Transfer;
use crate::options::setters;
use crate::reader::CallerState;
use crate::{
    Barrier, CheckpointDownload, Client, Consistency, LogRef, ReadError, ReadFrom, ReadRecord, Reader, ReaderConfig,
    ResyncError,
};
use plan::Origin;
use speed::Speed;

pub use listing::SessionDescription;
pub use plan::ResyncPlan;
pub use position::ResyncPosition;

/// Configuration of a resync session.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ResyncConfig {
    /// Name of the client, which operators see in `quipu resync list` and in metrics.
    pub name: SessionName,
    /// Follows the log after the planned end, instead of ending there. Default: true.
    pub follow: bool,
}

setters!(ResyncConfig { follow: bool });

impl ResyncConfig {
    /// The defaults, for a client with this name.
    pub const fn new(name: SessionName) -> Self {
        Self { name, follow: true }
    }
}

/// The next step of a state.
#[derive(Debug)]
pub enum ResyncEvent {
    /// Replace the state by this checkpoint. If the download is dropped before its end, the next event
    /// is a checkpoint again: after [`ChunkMissing`](crate::CheckpointError::ChunkMissing) an older one,
    /// which may also be older than the state.
    Checkpoint(Box<CheckpointDownload>),
    /// Apply this record. It follows the last one, or the checkpoint, without a gap other than those of key compaction
    /// and transactions.
    Record(ReadRecord),
    /// The state includes everything that was acknowledged before the plan was made.
    CaughtUp,
}

/// Phase of a resync session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResyncPhase {
    /// It reads a checkpoint.
    Checkpoint,
    /// It reads the records up to the planned end.
    Records,
    /// It has caught up.
    Live,
    /// A phase of a later release, which this client does not know.
    Unknown,
}

/// Progress of a session in its present plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResyncProgress {
    /// Its phase.
    pub phase: ResyncPhase,
    /// Bytes that were received.
    pub done_bytes: u64,
    /// Bytes that were received, and bytes that remain. Reused parts of a checkpoint do not count.
    pub total_bytes: u64,
    /// Average speed of the last 5 to 10 s; `None` in the first 50 ms.
    pub bytes_per_second: Option<u64>,
    /// Time until it has caught up, at that speed or else at the plan's.
    pub remaining_time: Duration,
}

/// A resync session; see [`Client::resync`].
#[derive(derive_more::Debug)]
#[debug("ResyncSession {{ log: {log:?}, config: {config:?}, .. }}")]
pub struct ResyncSession {
    client: Client,
    log: LogName,
    config: ResyncConfig,
    id: u64,
    plan: ResyncPlan,
    step: Step,
    /// The caller's state as it was before the present reader returned its first record.
    origin: Origin,
    /// The last record that the present reader has returned.
    last: Option<ReadRecord>,
    /// Checkpoints with a chunk that no replica has, and those that the caller avoids.
    damaged: Vec<CheckpointId>,
    /// Records that the last plan has found lost.
    lost: Option<OffsetRange>,
    /// Bytes of the plan's checkpoint that were received.
    checkpoint_bytes: u64,
    /// Time of the first request for data of the plan.
    began: Option<Duration>,
    speed: Speed,
    gaps_end: Offset,
}

enum Step {
    /// The plan is outdated.
    Plan,
    Begin,
    Checkpoint(Arc<Transfer>),
    Records(Reader),
    Live(Reader),
    Done,
}

impl Client {
    /// Begins a session that brings a state up to date. `position` is that of the state; `None` for an
    /// empty one.
    ///
    /// ```no_run
    /// # use quipu_sdk::{CheckpointError, Client, LogName, ResyncConfig, ResyncEvent, ResyncPosition};
    /// # async fn example(client: &Client, log: &LogName, saved: Option<ResyncPosition>) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut state = Vec::new();
    /// let mut session = client.resync(log, saved, ResyncConfig::new("cache-1".parse()?)).await?;
    /// while let Some(event) = session.next().await? {
    ///     match event {
    ///         ResyncEvent::Checkpoint(mut download) => {
    ///             state.clear();
    ///             match download.write_to(&mut state).await {
    ///                 // The next event is another checkpoint.
    ///                 Err(CheckpointError::Gone { .. } | CheckpointError::ChunkMissing { .. }) => {}
    ///                 written => written?,
    ///             }
    ///         }
    ///         ResyncEvent::Record(record) => state.extend(record.value.unwrap_or_default()),
    ///         ResyncEvent::CaughtUp => println!("live at {:?}", session.position()),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// At once if the state has diverged from the log, or cannot catch up.
    pub async fn resync(
        &self,
        log: impl Into<LogRef<'_>>,
        position: Option<ResyncPosition>,
        config: ResyncConfig,
    ) -> Result<ResyncSession, ResyncError> {
        let log = log.into();
        let origin = position.map_or(Origin::Empty, Origin::At);
        Ok(ResyncSession {
            plan: plan::make(self, log, origin, &[], None).await?,
            client: self.clone(),
            log: log.name().clone(),
            config,
            id: self.cluster().environment.random.next(),
            step: Step::Begin,
            origin,
            last: None,
            damaged: Vec::new(),
            lost: None,
            checkpoint_bytes: 0,
            began: None,
            speed: Speed::default(),
            gaps_end: Offset::ZERO,
        })
    }
}

impl ResyncSession {
    /// The present plan. The session makes another one if the records or the checkpoint that it needs
    /// are deleted.
    pub const fn plan(&self) -> &ResyncPlan {
        &self.plan
    }

    /// Position of the state after all events so far; `None` while it is empty, or while its checkpoint
    /// was not read to the end. Hashes the last record.
    pub fn position(&self) -> Option<ResyncPosition> {
        let last = self.after_last_event();
        match &self.step {
            // The reader may have passed markers of transactions, which may be trimmed next.
            Step::Records(reader) | Step::Live(reader) => {
                let next = reader.next_offset().filter(|next| *next > last.map_or(Offset::ZERO, |last| last.next));
                next.map(|next| ResyncPosition { next, ..self.first() }).or(last)
            }
            _ => last,
        }
    }

    /// Remembers the position before the reader is dropped.
    fn leave_reader(&mut self) {
        self.origin = self.position().map_or(self.origin, Origin::At);
        self.last = None;
        self.step = Step::Plan;
    }

    fn after_last_event(&self) -> Option<ResyncPosition> {
        match (&self.last, &self.step, self.origin) {
            (Some(record), ..) => Some(ResyncPosition::after(self.plan.cluster, self.plan.log, record)),
            (_, Step::Checkpoint(transfer), _) => transfer.is_complete.load(Ordering::Relaxed).then(|| self.first()),
            // The position may stem from a cluster before a recovery. The plan has checked that it is valid in this
            // one.
            (.., Origin::At(position)) => Some(ResyncPosition { cluster: self.plan.cluster, ..position }),
            (.., Origin::Empty | Origin::Unknown) => None,
        }
    }

    /// Returns the highest [`Reader::gaps_end`] of its readers. A state before this offset may lack keys.
    pub const fn gaps_end(&self) -> Offset {
        self.gaps_end
    }

    /// Returns the next event; `None` after [`CaughtUp`](ResyncEvent::CaughtUp) if `follow` is false.
    ///
    /// Continues after failures of nodes. Dropping the future loses nothing. After a
    /// [retryable](ResyncError::is_retryable) error, call it again. While the session is
    /// [live](ResyncPhase::Live), it retries without a time limit and returns no such error.
    pub async fn next(&mut self) -> Result<Option<ResyncEvent>, ResyncError> {
        loop {
            match &mut self.step {
                Step::Plan => self.plan_again().await?,
                Step::Begin => match self.download() {
                    Some(download) => return Ok(Some(ResyncEvent::Checkpoint(Box::new(download)))),
                    None => self.begin_records(),
                },
                Step::Checkpoint(transfer) if transfer.is_complete.load(Ordering::Relaxed) => {
                    self.checkpoint_bytes = transfer.received.load(Ordering::Relaxed);
                    self.began = began(transfer);
                    self.origin = Origin::At(self.first());
                    self.begin_records();
                }
                Step::Checkpoint(_) => self.end_plan(),
                Step::Records(reader) | Step::Live(reader) => match reader.next().await {
                    Ok(Some(record)) => {
                        self.last = Some(record.clone());
                        self.gaps_end = self.gaps_end.max(reader.gaps_end());
                        return Ok(Some(ResyncEvent::Record(record)));
                    }
                    Ok(None) => {
                        let next = reader.next_offset().unwrap_or(self.plan.records.end());
                        self.leave_reader();
                        self.begin_following(next);
                        return Ok(Some(ResyncEvent::CaughtUp));
                    }
                    Err(ReadError::BelowStart { .. }) => self.leave_reader(),
                    Err(ReadError::Lost { offsets }) => {
                        self.lost = Some(offsets);
                        self.leave_reader();
                    }
                    Err(error) => return Err(error.into()),
                },
                Step::Done => return Ok(None),
            }
        }
    }

    /// Makes a new plan for a state at `position`. Call it after a failed download that has left the state
    /// as it was: the session can then use records instead of a checkpoint.
    pub async fn restart_at(&mut self, position: Option<ResyncPosition>) -> Result<(), ResyncError> {
        self.end_plan();
        self.origin = position.map_or(Origin::Empty, Origin::At);
        self.last = None;
        self.plan_again().await
    }

    /// Makes later plans avoid the checkpoint of this one, for example because the state cannot restore it.
    pub fn avoid_checkpoint(&mut self) {
        if let Some(checkpoint) = self.plan.checkpoint {
            self.damaged.push(checkpoint.id);
        }
    }

    /// Returns the progress, and takes a sample for the speed. Call it between events, and between the
    /// chunks of a checkpoint.
    pub fn progress(&mut self) -> ResyncProgress {
        let plan = &self.plan;
        let received = self.checkpoint_bytes;
        let (phase, done_bytes, remaining_bytes) = match &self.step {
            Step::Plan | Step::Begin if plan.checkpoint.is_some() => (ResyncPhase::Checkpoint, 0, plan.bytes()),
            Step::Plan | Step::Begin => (ResyncPhase::Records, 0, plan.bytes()),
            Step::Checkpoint(transfer) => {
                self.began = began(transfer);
                let received = transfer.received.load(Ordering::Relaxed);
                let remaining = transfer.remaining.load(Ordering::Relaxed);
                (ResyncPhase::Checkpoint, received, remaining.saturating_add(plan.record_bytes))
            }
            Step::Records(reader) => {
                let read = reader.bytes().min(plan.record_bytes);
                (ResyncPhase::Records, received + read, plan.record_bytes - read)
            }
            Step::Live(_) | Step::Done => (ResyncPhase::Live, received.saturating_add(plan.record_bytes), 0),
        };
        let now = self.client.cluster().now();
        let bytes_per_second = match self.began {
            Some(began) => self.speed.sample(began, now, done_bytes),
            None => None,
        };
        let remaining_time = plan::time_for(
            remaining_bytes,
            bytes_per_second.filter(|speed| *speed > 0).unwrap_or(plan.bytes_per_second),
        );
        ResyncProgress {
            phase,
            done_bytes,
            total_bytes: done_bytes.saturating_add(remaining_bytes),
            bytes_per_second,
            remaining_time,
        }
    }

    /// Leaves the plan. Later ones avoid its checkpoint if that is damaged.
    fn end_plan(&mut self) {
        if let (Step::Checkpoint(transfer), Some(checkpoint)) = (&self.step, self.plan.checkpoint)
            && transfer.is_damaged.load(Ordering::Relaxed)
        {
            tracing::warn!(log = %self.log, checkpoint = checkpoint.id.get(), "a checkpoint is damaged on all replicas");
            self.damaged.push(checkpoint.id);
        }
        self.step = Step::Plan;
    }

    async fn plan_again(&mut self) -> Result<(), ResyncError> {
        point!("resync-planned-again");
        let origin = self.position().map_or(self.origin, Origin::At);
        // The lost records count for one plan only, since they may be refilled before the next one.
        let lost = self.lost.take();
        let planned = plan::make(&self.client, self.log(), origin, &self.damaged, lost).await;
        if matches!(planned, Err(ResyncError::CheckpointDamaged { .. })) {
            self.damaged.clear();
        }
        self.plan = planned?;
        self.step = Step::Begin;
        self.checkpoint_bytes = 0;
        self.began = None;
        self.speed = Speed::default();
        Ok(())
    }

    /// Begins the download of the plan's checkpoint, if it has one.
    fn download(&mut self) -> Option<CheckpointDownload> {
        let download =
            CheckpointDownload::new(self.client.checkpoints(self.log()), self.plan.checkpoint?, Some(self.report(0)));
        self.step = Step::Checkpoint(download.transfer());
        self.origin = Origin::Unknown;
        self.last = None;
        Some(download)
    }

    fn begin_records(&mut self) {
        let ResyncPlan { log, records, .. } = self.plan;
        self.began.get_or_insert(self.client.cluster().now());
        let config = ReaderConfig {
            max_records: Some(records.count()),
            consistency: Consistency::Local,
            after: Some(Barrier { log, end: records.end() }),
            ..ReaderConfig::default()
        };
        self.step = Step::Records(self.reader(records.start(), config, 0));
    }

    fn begin_following(&mut self, next: Offset) {
        let config = ReaderConfig { follow: true, ..ReaderConfig::default() };
        self.step =
            if self.config.follow { Step::Live(self.reader(next, config, self.plan.record_bytes)) } else { Step::Done };
    }

    fn reader(&self, from: Offset, config: ReaderConfig, record_bytes: u64) -> Reader {
        let config = ReaderConfig { from: ReadFrom::Offset(from), ..config };
        Reader::new(Arc::clone(self.client.cluster()), self.log(), config)
            .in_session(self.report(record_bytes))
            .for_state(CallerState::at(from))
    }

    /// Returns the progress to report to nodes, once `record_bytes` of the plan's records have been read.
    fn report(&self, record_bytes: u64) -> v1::SessionReport {
        let done_bytes = record_bytes.saturating_add(self.checkpoint_bytes);
        let total_bytes = self.plan.record_bytes.saturating_add(self.checkpoint_bytes);
        v1::SessionReport { id: self.id, name: self.config.name.to_string(), done_bytes, total_bytes, yields: false }
    }

    /// The position before the plan's records.
    fn first(&self) -> ResyncPosition {
        let ResyncPlan { cluster, log, records, .. } = self.plan;
        ResyncPosition { cluster, log, next: records.start(), last_record: None }
    }

    fn log(&self) -> LogRef<'_> {
        LogRef::new(&self.log, self.plan.log)
    }
}

/// Returns the time at which `transfer` began; `None` if it has not, which it stores as 0.
fn began(transfer: &Transfer) -> Option<Duration> {
    Some(transfer.began_micros.load(Ordering::Relaxed)).filter(|micros| *micros > 0).map(Duration::from_micros)
}
