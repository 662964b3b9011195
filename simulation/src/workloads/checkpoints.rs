//! Uploads checkpoints, with interruptions anywhere, and checks what the log keeps of them.
//!
//! The state at an offset follows from that offset. Its blocks have few versions, so that uploads
//! reuse chunks of kept checkpoints, of deleted ones, and of each other.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_sdk::{
    Checkpoint, CheckpointError, CheckpointId, CheckpointUpload, Checkpoints, ChunkSize, Consistency, Digest,
    LogAlteration, LogName, Offset,
};

use super::Context;
use crate::environment::clock::now;
use crate::violation::Violation;

/// Number of blocks of a state. Their chunks need more than one request.
const BLOCKS: u64 = 14;
/// Size of a block in hashes of 32 bytes.
const HASHES_PER_BLOCK: u64 = 32;
/// Longest pause between the chunks of an upload and its commit. Replicas collect chunks meanwhile.
const LONGEST_PAUSE_MS: u64 = 1_500;

/// Offset and id of the newest acknowledged checkpoint, by log.
pub(crate) type Newest = BTreeMap<LogName, (Offset, CheckpointId)>;

/// The state that includes the records before `offset`.
pub(super) fn state_at(offset: Offset) -> Vec<u8> {
    let hash = |numbers: [u64; 3]| *Digest::of(&numbers.map(u64::to_le_bytes).concat()).as_bytes();
    let block = |block: u64| {
        let version = u64::from(hash([block, offset.get(), u64::MAX])[0] % 3) * (block % 2);
        (0..HASHES_PER_BLOCK).flat_map(move |part| hash([block, version, part]))
    };
    (0..BLOCKS).flat_map(block).chain(offset.get().to_le_bytes()).collect()
}

impl Context {
    /// The newest checkpoint of `log` that was acknowledged or listed so far.
    pub(super) fn newest_checkpoint(&self, log: &LogName) -> Option<(Offset, CheckpointId)> {
        self.shared.checkpoints.lock().get(log).copied()
    }

    fn on_checkpoint(&self, log: &LogName, checkpoint: &Checkpoint) {
        let mut all = self.shared.checkpoints.lock();
        let newest = all.entry(log.clone()).or_default();
        *newest = (checkpoint.offset, checkpoint.id).max(*newest);
    }

    pub(super) fn checkpoint_violated(&self, log: &LogName, what: impl std::fmt::Display) {
        self.shared.recorder.violated(
            now(),
            Violation::new("checkpoints-are-kept-whole", format!("{log}: {what}")),
            None,
        );
    }
}

/// Uploads, lists and deletes checkpoints of a log that keeps `keep` of them.
pub(super) async fn run(context: Context, log: usize, keep: u32, pause_ms: u64) {
    let log = context.log(log);
    // Only logs with retention may lose records that no client has remembered.
    let trims = context.has_retention(log.as_str());
    let change = LogAlteration::default().keep_checkpoints(keep).trim_to_checkpoint(trims);
    // The defaults work too.
    let _ = context.client.alter_log(&log, change).await;
    let checkpoints = context.client.checkpoints(&log).with_chunk_size(ChunkSize::new(256).expect("in range"));
    while context.is_working() {
        context.pause(pause_ms).await;
        let limit = Duration::from_millis(if context.below(4) == 0 { context.below(1_500) } else { 15_000 });
        match context.environment.clock.timeout(limit, upload(&context, &log, &checkpoints)).await {
            Ok(Err(error @ CheckpointError::ChunkMissing { .. })) if !context.shared.loses_copies => {
                context.shared.recorder.violated(
                    now(),
                    Violation::new("uploads-keep-their-chunks", format!("{log}: {error}")),
                    None,
                );
            }
            Ok(_) => {}
            Err(_) => context.shared.recorder.mark(now(), "upload-interrupted"),
        }
        if context.below(20) == 0 {
            crowd(&context, &log, &checkpoints).await;
        }
        // Abandoned uploads would stop all trims. The abort may race with the commit of another client.
        if context.below(4) == 0
            && let Some(id) = uploads(&context, &log).await.and_then(|ids| ids.first().copied())
        {
            let _ = checkpoints.abort_upload(id).await;
        }
        if let Some([oldest, _, ..]) = list(&context, &log).await.as_deref().filter(|_| context.below(4) == 0) {
            // It may or may not be gone now.
            let _ = checkpoints.delete(oldest.id).await;
        }
    }
}

async fn upload(context: &Context, log: &LogName, checkpoints: &Checkpoints) -> Result<(), CheckpointError> {
    let range = context.client.offsets(log, Consistency::Linearizable).await?;
    let offset = Offset::new(range.end().get() - context.below(range.count().min(5) + 1));
    let mut upload = checkpoints.upload(offset).await?;
    upload.write(&state_at(offset)).await?;
    context.pause(if context.below(2) == 0 { LONGEST_PAUSE_MS } else { 1 }).await;
    if context.below(8) == 0 {
        return upload.abort().await;
    }
    context.on_checkpoint(log, &upload.finish().await?.checkpoint);
    context.shared.recorder.mark(now(), "checkpoint-committed");
    Ok(())
}

/// Begins so many uploads that they displace others, and ends them.
async fn crowd(context: &Context, log: &LogName, checkpoints: &Checkpoints) {
    let Ok(barrier) = context.client.barrier(log).await else { return };
    let uploads = join_all((0..8).map(|_| checkpoints.upload(barrier.end))).await;
    join_all(uploads.into_iter().flatten().map(CheckpointUpload::abort)).await;
}

/// The uploads of all clients, those of the lowest offsets first; `None` after a failed call.
pub(super) async fn uploads(context: &Context, log: &LogName) -> Option<Vec<CheckpointId>> {
    let mut holds = context.client.describe_log(log).await.ok()?.holds;
    holds.sort_by_key(|usage| usage.hold.offset);
    Some(
        holds
            .iter()
            .filter_map(|usage| usage.hold.cursor.strip_prefix("upload ")?.parse().ok())
            .map(CheckpointId::new)
            .collect(),
    )
}

/// Lists the checkpoints, and checks that the newest known one is there, or a newer one. No client
/// deletes the newest one, and none forces a trim.
async fn list(context: &Context, log: &LogName) -> Option<Vec<Checkpoint>> {
    let known = context.newest_checkpoint(log);
    let listed = context.client.checkpoints(log).list().await.ok()?;
    if listed.last().map(|newest| (newest.offset, newest.id)) < known {
        context.checkpoint_violated(log, format!("it has {listed:?}, and had one with the offset and id {known:?}"));
    }
    for checkpoint in &listed {
        context.on_checkpoint(log, checkpoint);
    }
    Some(listed)
}

/// Ends all uploads, and reads all checkpoints of `log`. Returns them; `None` after a failed call.
pub(crate) async fn settle(context: &Context, log: &LogName) -> Option<Vec<Checkpoint>> {
    let checkpoints = context.client.checkpoints(log);
    // Wakes the log. The description may still be that of a replica that lags.
    list(context, log).await?;
    for id in uploads(context, log).await? {
        let aborted = checkpoints.abort_upload(id).await;
        if !matches!(aborted, Ok(_) | Err(CheckpointError::AlreadyCommitted { .. })) {
            return None;
        }
    }
    let listed = list(context, log).await?;
    for checkpoint in &listed {
        let mut state = Vec::new();
        match checkpoints.download(*checkpoint).write_to(&mut state).await {
            Err(error) if error.is_retryable() => return None,
            Ok(()) if state == state_at(checkpoint.offset) => {}
            read => {
                context
                    .checkpoint_violated(log, format!("{checkpoint:?} has other bytes than were uploaded: {read:?}"));
            }
        }
    }
    Some(listed)
}
