//! The content of a part with records: its batches, and the times at which they were appended.

use bytes::Bytes;
use prost::Message;
use quipu_protocol::batch::{self, BatchError, BatchHeader};
use quipu_protocol::v1::AppendTimes;

use crate::error::BackupError;

/// The batches of a part, and the times of their appends.
///
/// The times are a sequence of [`AppendTimes`] spans. Each of the three lists has one number for each span. The numbers
/// are differences, which keeps their encoding short.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Records {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) batches: Bytes,
    /// End offset of each span, minus the end offset of the previous span.
    #[prost(uint64, repeated, tag = "2")]
    end_steps: Vec<u64>,
    /// Latest time of each span, minus the latest time of the previous span.
    #[prost(sint64, repeated, tag = "3")]
    time_steps: Vec<i64>,
    /// Latest time of each span, minus its earliest time.
    #[prost(sint64, repeated, tag = "4")]
    durations: Vec<i64>,
}

impl Records {
    pub(crate) fn new(batches: Bytes, spans: &[AppendTimes]) -> Self {
        let mut records = Self { batches, ..Self::default() };
        let mut before = AppendTimes::default();
        for span in spans {
            records.end_steps.push(span.end.wrapping_sub(before.end));
            records.time_steps.push(span.latest.wrapping_sub(before.latest));
            records.durations.push(span.latest.wrapping_sub(span.earliest));
            before = *span;
        }
        records
    }

    /// Decodes the times of the appends.
    pub(crate) fn spans(&self) -> Vec<AppendTimes> {
        let mut spans = Vec::new();
        let mut span = AppendTimes::default();
        for ((end_step, time_step), duration) in self.end_steps.iter().zip(&self.time_steps).zip(&self.durations) {
            span.end = span.end.wrapping_add(*end_step);
            span.latest = span.latest.wrapping_add(*time_step);
            span.earliest = span.latest.wrapping_sub(*duration);
            spans.push(span);
        }
        spans
    }

    pub(crate) fn split(&self) -> Result<Vec<(BatchHeader, Bytes)>, BackupError> {
        batch::split(self.batches.clone()).collect::<Result<_, _>>().map_err(invalid_batch)
    }
}

pub(crate) fn invalid_batch(error: BatchError) -> BackupError {
    BackupError::Invalid(format!("the backup has an invalid batch: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_survive_their_encoding_also_if_a_clock_was_set_back() {
        let spans = [(5, 0, 900), (6, 1_000, 1_000), (90, 20, 20)];
        let spans = spans.map(|(end, earliest, latest)| AppendTimes { end, earliest, latest });
        let encoded = Records::new(Bytes::new(), &spans).encode_to_vec();
        assert_eq!(Records::decode(&encoded[..]).expect("is valid").spans(), spans);
    }
}
