//! Encodes the records that a member has acquired.
//!
//! Kafka sends whole stored batches, and names the acquired offsets beside them. A queue delivers single records instead.
//! So they get new batches, which contain nothing else: no record of another member, no aborted one, and no marker.

use bytes::{Bytes, BytesMut};
use quipu_kafka::share_fetch::AcquiredRecords;
use quipu_protocol::batch::{BatchBuilder, Compression, patch_position, with_append_time};
use quipu_state::DeliveredJob;

/// Encodes `jobs`, which are sorted by offset. Each run of consecutive offsets becomes a batch.
pub(super) fn encode(jobs: &[DeliveredJob], leader_epoch: u32) -> Vec<Bytes> {
    let mut builder = BatchBuilder::new(Compression::None);
    let mut batches = Vec::new();
    for run in jobs.chunk_by(share_batch) {
        for job in run {
            builder.push(&job.record).expect("a response is far smaller than the largest batch");
        }
        let mut batch = builder.finish(None).expect("a run has a record");
        if run[0].has_append_time {
            batch = with_append_time(batch, run[0].record.timestamp);
        }
        let mut placed = BytesMut::from(batch);
        patch_position(&mut placed, run[0].offset, leader_epoch);
        batches.push(placed.freeze());
    }
    batches
}

/// Returns true if `next` can follow `job` in a batch. All records of a batch with an append time have that time.
fn share_batch(job: &DeliveredJob, next: &DeliveredJob) -> bool {
    let append_time = |job: &DeliveredJob| job.has_append_time.then_some(job.record.timestamp);
    job.offset.next() == next.offset && append_time(job) == append_time(next)
}

/// Lists the offsets of `jobs`, as ranges whose records have been delivered equally often.
pub(super) fn acquired(jobs: &[DeliveredJob]) -> Vec<AcquiredRecords> {
    let runs = jobs.chunk_by(|job, next| job.offset.next() == next.offset && job.attempt == next.attempt);
    let range = |run: &[DeliveredJob]| AcquiredRecords {
        first_offset: run[0].offset.get().cast_signed(),
        last_offset: run[run.len() - 1].offset.get().cast_signed(),
        delivery_count: run[0].attempt.try_into().unwrap_or(i16::MAX),
    };
    runs.map(range).collect()
}
