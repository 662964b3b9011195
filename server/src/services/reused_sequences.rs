//! Refuses a transactional batch that reuses the sequence numbers of a different batch.
//!
//! After an abort, librdkafka uses the sequences of all batches without an answer again, although these may be stored,
//! or still on their way. The new batch must not be confirmed as a retry: its transaction would commit without it.
//!
//! The log detects the reuse by itself if the earlier batch has the same number of records and its transaction has
//! ended. This module handles the two other cases:
//!
//! - The log expects a later sequence number, because the batches differ in length.
//! - The log reports a duplicate, but the stored batch in the open transaction has other records.
//!
//! Both are refused as an unknown producer. That error makes clients abort, and continue under a new epoch.

use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::batch::{self, BatchError, BatchHeader, Producer, Record};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{Sequence, Timestamp, v1};
use quipu_state::{Appended, Isolation, LogReplica};

use super::Shared;
use super::log::in_memory;

/// A transactional batch that was proposed.
pub(super) struct Sent {
    pub(super) shared: Arc<Shared>,
    pub(super) replica: LogReplica,
    pub(super) producer: Producer,
    pub(super) batch: Bytes,
}

impl Sent {
    /// Returns `outcome`, unless that shows that the sequences of this batch were used before.
    pub(super) async fn check(self, outcome: Result<Appended, v1::Error>) -> Result<Appended, v1::Error> {
        let is_reused = match &outcome {
            Ok(appended) if appended.duplicate => self.differs_from(appended).await?,
            // librdkafka would treat this error as fatal.
            Err(v1::Error { kind: Some(Kind::OutOfSequence(gap)), .. }) => {
                self.producer.sequence.precedes(Sequence::new(gap.expected))
            }
            _ => false,
        };
        if is_reused { Err(v1::Error::unknown_producer(self.producer.id)) } else { outcome }
    }

    /// Returns true if the open transaction has other records at the offsets of `earlier`. A batch that is delayed past
    /// its abort joins the next transaction: transaction protocol 1 cannot tell the two transactions apart.
    async fn differs_from(&self, earlier: &Appended) -> Result<bool, v1::Error> {
        let offset = earlier.range.start();
        if offset < self.replica.log_range().stable_end {
            return Ok(false);
        }
        let cannot_compare = || v1::Error::outcome_unknown("the batch cannot be compared with the one that it repeats");
        let read =
            Box::pin(self.replica.read_as(Isolation::Uncommitted, offset, 1)).await.map_err(|_| cannot_compare())?;
        let stored = read.batches.into_iter().next().ok_or_else(cannot_compare)?.into_bytes();
        // Most retries end here, and so wait for no other user's decompression.
        if have_same_checksum(&self.batch, &stored).map_err(|_| cannot_compare())? {
            return Ok(false);
        }

        let sent = self.batch.clone();
        let limit = in_memory(self.shared.settings.max_decompressed_bytes);
        let _alone = self.shared.expanding.lock().await;
        let compared =
            self.shared.environment.tasks.compute("inspect", move || have_same_records(&sent, &stored, limit));
        let compared = compared.await.ok_or_else(super::shutting_down)?;
        let is_same = compared.map_err(|_| cannot_compare())?;
        Ok(!is_same)
    }
}

fn have_same_checksum(one: &Bytes, other: &Bytes) -> Result<bool, BatchError> {
    Ok(BatchHeader::parse(one)?.crc == BatchHeader::parse(other)?.crc)
}

/// Compares the records of two batches without their timestamps, which some clients set again for each attempt.
fn have_same_records(one: &Bytes, other: &Bytes, max_decompressed_bytes: usize) -> Result<bool, BatchError> {
    let timeless = |record| Record { timestamp: Timestamp::default(), ..record };
    let ones = batch::records(one, max_decompressed_bytes)?;
    let others = batch::records(other, max_decompressed_bytes)?;
    for (one, other) in ones.zip(others) {
        let (_, one) = one?;
        let (_, other) = other?;
        if timeless(one) != timeless(other) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use quipu_protocol::batch::{BatchBuilder, Compression};

    use super::*;

    fn batch(time: i64, values: [&'static str; 2]) -> Bytes {
        let mut builder = BatchBuilder::new(Compression::None);
        for value in values {
            builder.push(&Record::new(Timestamp::new(time), value.into())).expect("is small");
        }
        builder.finish(None).expect("has records")
    }

    #[test]
    fn retry_may_have_other_timestamps_but_no_other_values() {
        let is_retry = |other| have_same_records(&batch(1, ["a", "b"]), &other, 1 << 20).expect("are well-formed");
        assert!(is_retry(batch(1, ["a", "b"])));
        assert!(is_retry(batch(2, ["a", "b"])));
        assert!(!is_retry(batch(1, ["a", "c"])));
    }
}
