//! Compares a state's position with its log, and chooses the way to the log's end.

use std::time::Duration;

use quipu_protocol::v1::resync_client::ResyncClient;
use quipu_protocol::{Checkpoint, CheckpointId, ClusterId, LogId, LogName, Offset, OffsetRange, Position, v1};

use super::ResyncPosition;
use crate::checkpoints::Listed;
use crate::cluster::Target;
use crate::reader::saved_position::{self, Validity};
use crate::reader::{CallerState, read_error};
use crate::{Client, Divergence, LogRef, ReadError, ReadFrom, Reader, ReaderConfig, ResyncError};

/// The way from a state to the end of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResyncPlan {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of the log.
    pub log: LogId,
    /// Checkpoint that replaces the state first, if one is needed or saves bytes.
    pub checkpoint: Option<Checkpoint>,
    /// Records that follow, up to the log's end at the time of the plan.
    pub records: OffsetRange,
    /// Size of their batches in bytes, about.
    pub record_bytes: u64,
    /// Rate of a node's background reads while it replicates appends. An idle node is faster.
    pub bytes_per_second: u64,
}

impl ResyncPlan {
    /// Bytes to receive, unless parts of the checkpoint are [reused](crate::CheckpointDownload::reuse).
    pub fn bytes(&self) -> u64 {
        self.record_bytes.saturating_add(self.checkpoint.map_or(0, |checkpoint| checkpoint.bytes))
    }

    /// Time for these bytes at [that rate](Self::bytes_per_second).
    pub fn estimated_time(&self) -> Duration {
        time_for(self.bytes(), self.bytes_per_second)
    }
}

pub(super) fn time_for(bytes: u64, per_second: u64) -> Duration {
    Duration::from_millis(u64::try_from(u128::from(bytes) * 1_000 / u128::from(per_second.max(1))).unwrap_or(u64::MAX))
}

/// The state for which a plan is made.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    Empty,
    At(ResyncPosition),
    /// The caller has begun to replace the state by a checkpoint, so that only another checkpoint can repair it.
    Unknown,
}

/// Makes a plan that uses none of the `damaged` checkpoints, and none of the `lost` records.
pub(super) async fn make(
    client: &Client,
    log: LogRef<'_>,
    origin: Origin,
    damaged: &[CheckpointId],
    lost: Option<OffsetRange>,
) -> Result<ResyncPlan, ResyncError> {
    let mut start = None;
    loop {
        let listed = client.checkpoints(log).listed().await;
        let mut listed = listed.map_err(|error| read_error(log.name(), error.with_maybe_done(false), None))?;
        let skipped = listed.checkpoints.extract_if(.., |checkpoint| damaged.contains(&checkpoint.id)).last();
        // A trim may remove records while the plan is made. Planning is repeated only if the log's start has moved
        // since the last attempt, so that it cannot loop without progress.
        let has_moved = start < Some(listed.range.start());
        start = Some(listed.range.start());
        match (Planner { client, name: log.name(), listed, lost }).plan(origin).await {
            Err(ResyncError::Read(ReadError::BelowStart { .. })) if has_moved => {}
            Err(
                error @ (ResyncError::CannotCatchUp { .. }
                | ResyncError::TombstonesRemoved { .. }
                | ResyncError::RecordsLost { .. }
                | ResyncError::CheckpointGone),
            ) => {
                return Err(skipped.map_or(error, |checkpoint| ResyncError::CheckpointDamaged { id: checkpoint.id }));
            }
            planned => return planned,
        }
    }
}

struct Planner<'a> {
    client: &'a Client,
    name: &'a LogName,
    listed: Listed,
    lost: Option<OffsetRange>,
}

impl Planner<'_> {
    /// 1. Chooses between the state's own position and the newest checkpoint.
    /// 2. Checks that the log has all records from there on.
    /// 3. Asks for the size of these records.
    async fn plan(&self, origin: Origin) -> Result<ResyncPlan, ResyncError> {
        let start = self.first_usable_offset(origin);
        let checkpoint = self.choose_checkpoint(origin, start).await?;
        let next = match (checkpoint, origin) {
            (Some(checkpoint), _) => checkpoint.offset,
            (None, Origin::At(position)) => position.next,
            (None, Origin::Empty) => Offset::ZERO,
            (None, Origin::Unknown) => return Err(ResyncError::CheckpointGone),
        };

        if let Some(offsets) = self.lost.filter(|lost| next < lost.end()) {
            return Err(ResyncError::RecordsLost { offsets });
        }
        if next < start && next >= self.listed.range.start() {
            return Err(ResyncError::TombstonesRemoved { next, before: start });
        }
        if next < start {
            return Err(ResyncError::CannotCatchUp { next, start });
        }
        let records = OffsetRange::new(next, self.listed.range.end());
        let v1::CountBytesResponse { bytes, bytes_per_second } = self.count(next, records.end()).await?;
        let cluster = self.client.cluster().bind().await.map_err(|error| read_error(self.name, error, None))?;
        Ok(ResyncPlan { cluster, log: self.listed.log, checkpoint, records, record_bytes: bytes, bytes_per_second })
    }

    /// Returns the lowest offset from which the state can continue with records.
    fn first_usable_offset(&self, origin: Origin) -> Offset {
        let mut start = self.listed.range.start();
        // A state that has keys must not miss the tombstones that key compaction has removed.
        if matches!(origin, Origin::At(position) if position.next > Offset::ZERO) {
            start = start.max(self.listed.tombstones_from);
        }
        if let Some(lost) = self.lost {
            start = start.max(lost.end());
        }
        start
    }

    /// Returns the newest checkpoint, unless the state is better off with the records from its own position. Records
    /// before `start` are of no use.
    async fn choose_checkpoint(&self, origin: Origin, start: Offset) -> Result<Option<Checkpoint>, ResyncError> {
        let newest = self.listed.checkpoints.last().copied();
        let Origin::At(position) = origin else { return Ok(newest) };
        self.compare(position).await?;
        let Some(ahead) = newest.filter(|checkpoint| checkpoint.offset > position.next) else { return Ok(None) };
        if position.next < start {
            return Ok(Some(ahead));
        }
        let replaced_records = self.count(position.next, ahead.offset).await?;
        Ok((ahead.bytes < replaced_records.bytes).then_some(ahead))
    }

    /// Checks that the state at `position` is made of this log, as far as the log can tell.
    async fn compare(&self, position: ResyncPosition) -> Result<(), ResyncError> {
        let Listed { log, range, .. } = &self.listed;
        let ResyncPosition { cluster, next, .. } = position;
        let last_record = position.last_record.filter(|_| next > range.start());
        let saved = Position { cluster, log: position.log, next };
        let is_confirmed = match saved_position::check(self.client.cluster(), self.name, saved).await? {
            Validity::Valid => true,
            Validity::Unconfirmed(_) if last_record.is_some() => false,
            Validity::Unconfirmed(why) | Validity::Invalid(why) => return Err(ResyncError::Diverged(why)),
        };
        if position.log != *log {
            return Err(ResyncError::Diverged(Divergence::OtherLog { saved: position.log, present: *log }));
        }
        if next > range.end() {
            return Err(ResyncError::Diverged(Divergence::BeyondEnd { next, end: range.end() }));
        }
        let Some(expected) = last_record else { return Ok(()) };
        let offset = Offset::new(next.get() - 1);
        let config = ReaderConfig { from: ReadFrom::Offset(offset), max_records: Some(1), ..ReaderConfig::default() };
        let mut reader = Reader::new(self.client.cluster().clone(), LogRef::new(self.name, *log), config)
            .for_state(CallerState::Empty);
        // Key compaction may have removed the record, or the object store may have lost it.
        let is_gone = match reader.next().await {
            Ok(Some(record)) if record.digest() == expected => return Ok(()),
            Ok(Some(record)) => record.offset > offset,
            Ok(None) => reader.gaps_end() > offset,
            Err(ReadError::Lost { .. }) if is_confirmed => true,
            Err(error) => return Err(error.into()),
        };
        if is_gone && is_confirmed { Ok(()) } else { Err(ResyncError::Diverged(Divergence::OtherRecord { offset })) }
    }

    async fn count(&self, from: Offset, to: Offset) -> Result<v1::CountBytesResponse, ReadError> {
        let log = self.name;
        let log_id = self.listed.log.get();
        let request = || v1::CountBytesRequest { log: log.to_string(), log_id, from: from.get(), to: to.get() };
        let call = |channel| async { ResyncClient::new(channel).count_bytes(request()).await };
        let answer = self.client.cluster().call(Target::Leader(log.clone()), call).await;
        Ok(answer.map_err(|error| read_error(log, error.with_maybe_done(false), Some(from)))?.value)
    }
}
