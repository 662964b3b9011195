//! Copies the checkpoints of a log. Equal chunks share one part.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_protocol::v1;
use quipu_sdk::{CheckpointError, Digest, LogSummary};

use super::{Attempt, Copier, log_ref};
use crate::backups::Progress;
use crate::error::BackupError;
use crate::manifest::{Part, SavedCheckpoint};

/// The stored chunks of a log, by their hashes.
type Chunks = BTreeMap<Bytes, Part>;

impl Copier<'_> {
    /// Replaces the checkpoints in the copy of `log` with the checkpoints of the exported state. Downloads only the
    /// checkpoints that the copy does not have yet.
    pub(super) async fn copy_checkpoints(&self, log: &LogSummary) -> Result<Attempt, BackupError> {
        let exported_checkpoints = self.with_copy(log, |saved| saved.state.checkpoints.clone());
        let copied_checkpoints = self.with_copy(log, |saved| saved.checkpoints.clone());
        let copied_parts = copied_checkpoints.iter().flat_map(|checkpoint| &checkpoint.parts);
        let mut chunks: Chunks = copied_parts.map(|part| (part.hash.clone(), part.clone())).collect();

        let mut copies = Vec::new();
        for checkpoint in exported_checkpoints {
            let v1::Checkpoint { offset, root, created_at, .. } = checkpoint.clone();
            let parts = match copied_checkpoints.iter().find(|copied| copied.root == root) {
                Some(copied) => Some(copied.parts.clone()),
                None => self.download(log, checkpoint, &mut chunks).await?,
            };
            let Some(parts) = parts else { return Ok(Attempt::Outdated) };
            copies.push(SavedCheckpoint { offset, root, created_at, parts });
        }
        self.with_copy(log, |saved| saved.checkpoints = copies);
        Ok(Attempt::Complete)
    }

    /// Downloads `checkpoint`, and returns a part for each of its chunks. Chunks that are not among `chunks` are stored
    /// and added to it. Returns `None` if the checkpoint or the log has been deleted meanwhile.
    async fn download(
        &self,
        log: &LogSummary,
        checkpoint: v1::Checkpoint,
        chunks: &mut Chunks,
    ) -> Result<Option<Vec<Part>>, BackupError> {
        let checkpoint = checkpoint.parse().map_err(|error| BackupError::Invalid(error.to_string()))?;
        let mut download = self.client.checkpoints(log_ref(log)).download(checkpoint);
        // This placeholder has no root. It lists the new chunks, so that a later run can use them if this one is killed.
        self.with_copy(log, |saved| saved.checkpoints.push(SavedCheckpoint::default()));
        let mut parts = Vec::new();
        loop {
            let chunk = match download.next().await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return Ok(Some(parts)),
                Err(CheckpointError::Gone { .. } | CheckpointError::UnknownLog { .. }) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            let hash = Digest::of(&chunk).to_bytes();
            if !chunks.contains_key(&hash) {
                let part = self.put_part(chunk).await?;
                self.with_copy(log, |saved| {
                    if let Some(placeholder) = saved.checkpoints.last_mut() {
                        placeholder.parts.push(part.clone());
                    }
                });
                chunks.insert(hash.clone(), part);
            }
            let part = &chunks[&hash];
            (self.backups.report)(Progress::Bytes(part.bytes));
            parts.push(part.clone());
        }
    }
}
