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

use super::applier::{Applier, Volume, size};
use super::{CheckpointPolicy, Shared, StateMachine};
use crate::reader::{CallerState, Step};
use crate::{ReadError, ReadFrom, ReadRecord, Reader, ReaderConfig, ReplicaError, ResyncError, ResyncSession};

/// Largest number and size of the records that are passed to the state machine together.
const MAX_RECORDS: usize = 4_096;
const MAX_BYTES: usize = 4 << 20;
/// The only writer opens its reader again once it has proposed nothing for this long. It notices such a pause within
/// twice this time.
const OWN_PAUSE: Duration = Duration::from_millis(50);
/// If a reader does not deliver records that are known to exist within this time, it is replaced: its node may be
/// silent. The time doubles with each replacement, since the records may just be large.
const FIRST_PATIENCE: Duration = Duration::from_millis(250);

/// The task that keeps a state up to date.
pub(super) struct Follower<M: StateMachine> {
    pub(super) shared: Arc<Shared<M>>,
    pub(super) applier: Applier<M>,
    pub(super) checkpoints: Option<CheckpointPolicy>,
}

/// Records that are applied together.
#[derive(Default)]
pub(super) struct Records {
    pub(super) records: VecDeque<ReadRecord>,
    bytes: usize,
}

impl Records {
    pub(super) fn push(&mut self, record: ReadRecord) {
        self.bytes += size(&record);
        self.records.push_back(record);
    }

    pub(super) fn is_full(&self) -> bool {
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
            if has_uncounted_records {
                has_uncounted_records = false;
                Box::pin(self.count_records_since_checkpoint()).await;
            }
            self.applier.is_live = true;
            self.shared.on_caught_up(began);
            self.follow().await?;
            point!("replica-fell-behind");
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
        // `raise_known_end` and `allow_gaps` only raise an offset, so that the default of 0 changes nothing.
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

    /// Opens a new reader at the state's offset, and stops counting this replica as the only writer.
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

    /// Signals that a checkpoint is due, if enough records or bytes were applied since the last one.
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
