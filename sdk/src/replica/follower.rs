//! Feeds a replica's state with the records of its log.
//!
//! ```text
//!   catch up (a resync session) ─▶ follow ─┬─ records from a reader
//!        ▲                           │     └─ own commands, once they are acknowledged
//!        └─ the next one is trimmed ─┘
//! ```
//!
//! While a replica is the only writer, reading its commands back would double the traffic. It then
//! closes its reader, until an acknowledgement leaves a gap, a read needs more, or its proposals pause.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Offset, point};

use super::applier::{Applier, Outage, Volume, size};
use super::{CheckpointPolicy, Shared, StateMachine};
use crate::checkpoints::Listed;
use crate::reader::{CallerState, Step};
use crate::{
    CheckpointError, Consistency, ReadError, ReadFrom, ReadRecord, Reader, ReaderConfig, ReplicaError, ResyncError,
    ResyncEvent, ResyncPosition, ResyncSession,
};

/// Largest number and size of the records that are passed to the state machine together.
const MAX_RECORDS: usize = 4_096;
const MAX_BYTES: usize = 4 << 20;
/// Pause of its own commands after which the only writer opens its reader again. It is noticed within
/// twice this time.
const OWN_PAUSE: Duration = Duration::from_millis(50);
/// Time after which a reader is replaced that does not deliver records which are known to exist: its
/// node may be silent. It doubles, since the records may be large.
const FIRST_PATIENCE: Duration = Duration::from_millis(250);
/// Number of times that damaged checkpoints are tried again, if the log has no other one. An upload
/// may restore their chunks.
const MAX_RETRIES_OF_DAMAGED: u32 = 5;

/// The task that keeps a state up to date.
pub(super) struct Follower<M: StateMachine> {
    pub(super) shared: Arc<Shared<M>>,
    pub(super) applier: Applier<M>,
    pub(super) checkpoints: Option<CheckpointPolicy>,
}

/// Records that are applied together.
#[derive(Default)]
struct Records {
    records: VecDeque<ReadRecord>,
    bytes: usize,
}

impl Records {
    fn push(&mut self, record: ReadRecord) {
        self.bytes += size(&record);
        self.records.push_back(record);
    }

    fn is_full(&self) -> bool {
        self.records.len() >= MAX_RECORDS || self.bytes >= MAX_BYTES
    }
}

impl<M: StateMachine> Follower<M> {
    /// Runs until the replica stops. The first `session`, if there is one, was begun at the time `began`.
    pub(super) async fn run(mut self, session: Option<ResyncSession>, began: Duration) {
        let Err(error) = self.keep_up(session, began).await;
        if !matches!(error, ReplicaError::Closed) {
            tracing::error!(log = %self.shared.log, error = &error as &dyn std::error::Error, "a replica has stopped");
        }
        self.shared.stop(error);
    }

    /// Repeats two steps until one fails:
    ///
    /// 1. A resync session brings the state to the log's end, from a checkpoint if necessary.
    /// 2. The replica follows the log, until the next record is trimmed or lost, or the state is in doubt.
    async fn keep_up(
        &mut self,
        mut first: Option<ResyncSession>,
        mut began: Duration,
    ) -> Result<std::convert::Infallible, ReplicaError> {
        let mut has_uncounted_records = self.checkpoints.is_some() && self.applier.position.is_some();
        loop {
            let session = match first.take().filter(|_| !self.shared.must_rebuild.load(Ordering::SeqCst)) {
                Some(session) => session,
                None => {
                    began = self.shared.now();
                    self.next_session().await?
                }
            };
            self.applier.is_live = false;
            self.catch_up(session).await?;
            if self.shared.must_rebuild.load(Ordering::SeqCst) {
                continue;
            }
            if std::mem::take(&mut has_uncounted_records) {
                Box::pin(self.count_records_since_checkpoint()).await;
            }
            self.applier.is_live = true;
            self.shared.on_caught_up(began);
            self.follow().await?;
            point!("replica-fell-behind");
        }
    }

    /// A state on disk includes records that earlier processes have applied. Without those, a program that restarts often
    /// would never write a checkpoint. They are the records that a new replica would need.
    async fn count_records_since_checkpoint(&mut self) {
        let shared = &self.shared;
        let Ok(session) = shared.client.resync(shared.log(), None, shared.resync.clone()).await else { return };
        let plan = session.plan();
        self.applier.since_checkpoint = Volume { records: plan.records.count(), bytes: plan.record_bytes };
        shared.checkpointed.store(plan.records.start().get(), Ordering::Relaxed);
    }

    async fn next_session(&mut self) -> Result<ResyncSession, ReplicaError> {
        // The position is checked even before a rebuild, since a state of another history must not be replaced.
        let mut session = self.resync(self.applier.position).await?;
        self.applier.cluster = session.plan().cluster;
        if self.shared.must_rebuild.swap(false, Ordering::SeqCst) {
            self.begin_again(&mut session).await?;
        }
        Ok(session)
    }

    async fn resync(&self, position: Option<ResyncPosition>) -> Result<ResyncSession, ResyncError> {
        loop {
            match self.shared.client.resync(self.shared.log(), position, self.shared.resync.clone()).await {
                Err(error) if error.is_retryable() => {}
                begun => return begun,
            }
            self.shared.client.cluster().back_off().await;
        }
    }

    /// Lets `session` build the state from nothing. Empties the state, unless the session begins with a checkpoint.
    async fn begin_again(&mut self, session: &mut ResyncSession) -> Result<(), ReplicaError> {
        while let Err(error) = session.restart_at(None).await {
            if !error.is_retryable() {
                return Err(error.into());
            }
            self.shared.client.cluster().back_off().await;
        }
        if session.plan().checkpoint.is_none() {
            self.applier.reset().await?;
        }
        Ok(())
    }

    /// Continues with an older checkpoint, or with the first record, after the planned checkpoint has failed with `error`.
    async fn fall_back(&mut self, session: &mut ResyncSession, error: ReplicaError) -> Result<(), ReplicaError> {
        self.warn_of_fallback(&error);
        session.avoid_checkpoint();
        self.begin_again(session).await.map_err(|_| error)
    }

    /// Builds an empty state from what one node has, without a majority. All of that is committed.
    pub(super) async fn catch_up_locally(&mut self, listed: &Listed) -> Result<(), ReplicaError> {
        let shared = Arc::clone(&self.shared);
        self.restore_locally(listed).await?;
        let next = self.applier.next();
        let config =
            ReaderConfig { from: ReadFrom::Offset(next), consistency: Consistency::Local, ..ReaderConfig::default() };
        let mut reader = shared.client.reader(shared.log(), config)?.for_state(CallerState::at(next));
        let mut is_at_end = false;
        while !is_at_end {
            let mut records = Records::default();
            while !is_at_end && !records.is_full() {
                match reader.next().await.map_err(ResyncError::from)? {
                    Some(record) => records.push(record),
                    None => is_at_end = true,
                }
            }
            self.applier.allow_gaps(reader.gaps_end());
            self.applier.apply(records.records).await?;
        }
        shared.report_waiting();
        Ok(())
    }

    /// Restores the newest of the `listed` checkpoints that the state machine can read. If it reads none, the state begins
    /// empty, provided that the log still has its first record.
    async fn restore_locally(&mut self, listed: &Listed) -> Result<(), ReplicaError> {
        let checkpoints = self.shared.client.checkpoints(self.shared.log());
        let usable = listed.checkpoints.iter().rev().filter(|checkpoint| checkpoint.offset >= listed.range.start());
        let mut first_failure = None;
        for checkpoint in usable {
            match self.applier.restore(&mut checkpoints.download(*checkpoint), Outage::Fails, || {}).await {
                Err(error @ ReplicaError::Restore { .. }) => {
                    self.warn_of_fallback(&error);
                    first_failure.get_or_insert(error);
                }
                outcome => return outcome,
            }
        }
        match first_failure {
            None => Ok(()),
            Some(_) if listed.range.start() == Offset::ZERO => self.applier.reset().await,
            Some(error) => Err(error),
        }
    }

    fn warn_of_fallback(&self, error: &ReplicaError) {
        let error = error as &(dyn std::error::Error + Sync + Send);
        tracing::warn!(log = %self.shared.log, error, "a replica tries an older checkpoint, or the records");
    }

    /// Applies the events of `session` until the state has caught up. Records that have arrived together are applied
    /// together, before the event that follows them.
    async fn catch_up(&mut self, mut session: ResyncSession) -> Result<(), ReplicaError> {
        let mut retries = 0;
        loop {
            self.shared.report_resync(&mut session);
            let mut records = Records::default();
            let mut event = Some(session.next().await);
            while let Some(Ok(Some(ResyncEvent::Record(record)))) = event {
                records.push(record);
                event = if records.is_full() { None } else { session.next().now_or_never() };
            }
            self.applier.allow_gaps(session.gaps_end());
            self.applier.apply(records.records).await?;
            match event {
                None | Some(Ok(Some(ResyncEvent::Record(_)))) => continue,
                Some(Ok(None | Some(ResyncEvent::CaughtUp))) => {
                    return self.applier.skip_to(session.position().map(|position| position.next)).await;
                }
                Some(Ok(Some(ResyncEvent::Checkpoint(mut download)))) => {
                    let report = || self.shared.report_resync(&mut session);
                    match self.applier.restore(&mut download, Outage::IsAwaited, report).await {
                        Ok(()) => continue,
                        Err(ReplicaError::Checkpoint(CheckpointError::Gone { .. })) => retries = 0,
                        // The session continues with another checkpoint.
                        Err(ReplicaError::Checkpoint(CheckpointError::ChunkMissing { .. })) => {}
                        Err(error @ ReplicaError::Restore { .. }) => {
                            self.fall_back(&mut session, error).await?;
                            continue;
                        }
                        Err(error) => return Err(error),
                    }
                }
                Some(Err(ResyncError::CheckpointDamaged { .. })) if retries < MAX_RETRIES_OF_DAMAGED => retries += 1,
                Some(Err(error)) if error.is_retryable() => {}
                Some(Err(error)) => return Err(error.into()),
            }
            self.shared.client.cluster().back_off().await;
        }
    }

    /// Applies records as they are appended. Returns if the next one was trimmed or lost, or if the state is in doubt.
    async fn follow(&mut self) -> Result<(), ReplicaError> {
        let mut source = Source { reader: Some(self.reader()?), check: None, patience: FIRST_PATIENCE };
        loop {
            if self.shared.must_rebuild.load(Ordering::SeqCst) || self.shared.must_resync.swap(false, Ordering::SeqCst)
            {
                return Ok(());
            }
            self.request_checkpoint();
            let (own, is_sole_writer) = {
                let waiters = self.shared.waiters.lock();
                (waiters.own_records(), waiters.is_sole_writer())
            };
            if own.is_empty() {
                match self.receive(&mut source).await {
                    Err(ReplicaError::Resync(ResyncError::Read(
                        ReadError::BelowStart { .. } | ReadError::Lost { .. },
                    ))) => return Ok(()),
                    received => received?,
                }
                continue;
            }
            if is_sole_writer && source.reader.is_some() {
                source.reader = None;
                point!("replica-sole-writer");
                source.check = None;
            }
            self.applier.apply(own).await?;
        }
    }

    /// Waits for records of the reader and applies them, or waits for another reason to continue.
    ///
    /// 1. Opens a reader if records are missing that cannot be this replica's own.
    /// 2. Waits for the reader, for an acknowledgement, or for the end of a pause. If the state has not moved during the
    ///    pause, it opens a new reader.
    /// 3. Applies all that the reader has at once.
    async fn receive(&mut self, source: &mut Source) -> Result<(), ReplicaError> {
        let next = self.applier.next();
        let is_behind = self.shared.known_end() > next;
        if source.reader.is_none() && is_behind && !self.shared.waiters.lock().may_own_next() {
            // An acknowledgement may have arrived just now.
            if !self.shared.waiters.lock().own_records().is_empty() {
                return Ok(());
            }
            self.open(source)?;
        }
        if source.check.is_none() && (is_behind || source.reader.is_none()) {
            let pause = if source.reader.is_some() { source.patience } else { OWN_PAUSE };
            source.check = Some(ProgressCheck { pause: self.shared.environment().clock.sleep(pause), next });
        }

        let Source { reader, check, .. } = source;
        let mut read = tokio::select! {
            biased;
            read = step_of(reader) => Some(read),
            () = self.shared.news.notified() => return Ok(()),
            () = end_of_pause(check) => {
                let has_not_moved = check.take().is_some_and(|check| check.next == next);
                if has_not_moved {
                    if reader.is_some() {
                        source.patience = source.patience.saturating_mul(2);
                    }
                    self.open(source)?;
                }
                return Ok(());
            }
        };

        let mut records = Records::default();
        while let Some(Ok(Some(step))) = read {
            // Own commands may be applied already.
            if let Step::Record(record) = step
                && record.offset >= next
            {
                records.push(record);
            }
            read = match reader {
                Some(reader) if !records.is_full() => reader.step().now_or_never(),
                _ => None,
            };
        }
        self.shared.raise_known_end(reader.as_ref().and_then(Reader::end).unwrap_or_default());
        source.patience = FIRST_PATIENCE;
        self.applier.allow_gaps(reader.as_ref().map(Reader::gaps_end).unwrap_or_default());
        self.applier.apply(records.records).await?;
        self.applier.skip_to(reader.as_ref().and_then(Reader::next_offset)).await?;
        match read {
            Some(Err(error)) => Err(ResyncError::from(error).into()),
            _ => Ok(()),
        }
    }

    fn open(&self, source: &mut Source) -> Result<(), ReplicaError> {
        self.shared.waiters.lock().expect_other_writers();
        source.reader = Some(self.reader()?);
        source.check = None;
        Ok(())
    }

    fn reader(&self) -> Result<Reader, ReplicaError> {
        let config =
            ReaderConfig { from: ReadFrom::Offset(self.applier.next()), follow: true, ..ReaderConfig::default() };
        Ok(self.shared.client.reader(self.shared.log(), config)?.for_state(CallerState::at(self.applier.next())))
    }

    fn request_checkpoint(&mut self) {
        let Volume { records, bytes } = self.applier.since_checkpoint;
        if self.checkpoints.is_some_and(|policy| records >= policy.records || bytes >= policy.bytes) {
            self.applier.since_checkpoint = Volume::ZERO;
            self.shared.checkpoint_due.notify_one();
        }
    }
}

/// Source of the records of other writers.
struct Source {
    /// `None` while this replica is the only writer.
    reader: Option<Reader>,
    check: Option<ProgressCheck>,
    /// Pause of the next check, if there is a reader.
    patience: Duration,
}

/// A new reader is opened if the state is still at the offset `next` after the `pause`.
struct ProgressCheck {
    pause: BoxFuture<'static, ()>,
    next: Offset,
}

/// Waits for the next step of `reader`; for ever if there is none.
async fn step_of(reader: &mut Option<Reader>) -> Result<Option<Step>, ReadError> {
    match reader {
        Some(reader) => reader.step().await,
        None => pending().await,
    }
}

/// Waits for the end of the pause of `check`; for ever if there is none.
async fn end_of_pause(check: &mut Option<ProgressCheck>) {
    match check {
        Some(check) => check.pause.as_mut().await,
        None => pending().await,
    }
}
