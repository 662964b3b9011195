//! Fencing a timeline, so that its primary can never again have a commit acknowledged.
//!
//! A new writer epoch stops the running receiver, but a restarted one could acquire the next epoch.
//! The fence is therefore a record. A receiver checks the last record, and continues only if the log
//! still ends there when it has acquired its epoch.

use bytes::Bytes;
use quipu_sdk::{AppendError, OffsetRange, ProducerConfig, Record, WriterError};

use super::error::WalLogError;
use super::record::{Key, Kind};
use super::wal_log::{LogEnd, WalLog};
use crate::wal::TimelineId;

impl WalLog {
    /// Closes the log for all servers on `timeline` and older ones. Returns the log's end, which includes
    /// every commit that they had acknowledged. `holder` names the caller, in 1 to 256 bytes.
    ///
    /// Idempotent: if `timeline` is closed already, it changes nothing and does not disturb the receiver
    /// of a later timeline. The returned end may then be on that later timeline. After an error the
    /// timeline may or may not be closed: call it again.
    pub async fn fence(&self, timeline: TimelineId, holder: &str) -> Result<LogEnd, WalLogError> {
        loop {
            match self.try_fence(timeline, holder).await {
                // Either a receiver has acquired an epoch in between, or the fence was appended. The next attempt reads
                // the log's end again, and returns it if the timeline is closed.
                Err(
                    WalLogError::Writer(WriterError::EpochMismatch { .. })
                    | WalLogError::Append(AppendError::WriterFenced { .. }),
                )
                | Ok(None) => {}
                Ok(Some(end)) => return Ok(end),
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the end if `timeline` is closed. Otherwise appends a fence, and returns `None`.
    async fn try_fence(&self, timeline: TimelineId, holder: &str) -> Result<Option<LogEnd>, WalLogError> {
        let empty = || WalLogError::Empty(self.name().clone());
        let current_writer = self.client().describe_writer(self.reference()).await?;
        let end = self.end_of(current_writer.range).await?.ok_or_else(empty)?;
        if end.min_timeline >= timeline.next() {
            return Ok(Some(end));
        }
        let writer = self.client().acquire_writer(self.reference(), holder).if_epoch(current_writer.epoch).await?;
        let end = self.end_of(OffsetRange::new(current_writer.range.start(), writer.end)).await?.ok_or_else(empty)?;
        let key = Key {
            kind: Kind::Fence,
            system: end.system,
            start: end.position,
            wal_bytes: 0,
            min_timeline: timeline.next().max(end.min_timeline),
            description_distance: end.description_distance.saturating_add(1),
        };
        let config = ProducerConfig::default().writer_epoch(writer.epoch);
        let producer = self.client().producer(self.reference(), config)?;
        producer.append(vec![Record { key: Some(key.encode()), ..producer.record(Bytes::new()) }]).await?;
        Ok(None)
    }
}
