//! Copies the checkpoints of a log. Equal chunks share one part.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_protocol::v1;
use quipu_sdk::{CheckpointError, Digest, LogSummary};

use super::{Copier, reference};
use crate::backups::Progress;
use crate::error::BackupError;
use crate::manifest::{Part, SavedCheckpoint};

/// The stored chunks of a log, by their hashes.
type Chunks = BTreeMap<Bytes, Part>;

impl Copier<'_> {
    /// Replaces the checkpoints of the copy with those of the exported state. Returns false if that is outdated.
    pub(super) async fn copy_checkpoints(&self, log: &LogSummary) -> Result<bool, BackupError> {
        let (wanted, known) = self.change(log, |saved| (saved.state.checkpoints.clone(), saved.checkpoints.clone()));
        let known_parts = known.iter().flat_map(|checkpoint| &checkpoint.parts);
        let mut chunks: Chunks = known_parts.map(|part| (part.hash.clone(), part.clone())).collect();
        let mut copies = Vec::new();
        for checkpoint in wanted {
            let v1::Checkpoint { offset, root, created_at, .. } = checkpoint.clone();
            let parts = match known.iter().find(|known| known.root == root) {
                Some(known) => Some(known.parts.clone()),
                None => self.download(log, checkpoint, &mut chunks).await?,
            };
            let Some(parts) = parts else { return Ok(false) };
            copies.push(SavedCheckpoint { offset, root, created_at, parts });
        }
        self.change(log, |saved| saved.checkpoints = copies);
        Ok(true)
    }

    /// Returns a part for each chunk of `checkpoint`; `None` if that has been deleted.
    async fn download(
        &self,
        log: &LogSummary,
        checkpoint: v1::Checkpoint,
        chunks: &mut Chunks,
    ) -> Result<Option<Vec<Part>>, BackupError> {
        let checkpoint = checkpoint.parse().map_err(|error| BackupError::Invalid(error.to_string()))?;
        let mut download = self.client.checkpoints(reference(log)).download(checkpoint);
        // Without a root, it only keeps the new chunks for a later run.
        self.change(log, |saved| saved.checkpoints.push(SavedCheckpoint::default()));
        let mut parts = Vec::new();
        loop {
            let chunk = match download.next().await {
                Err(CheckpointError::Gone { .. } | CheckpointError::UnknownLog { .. }) => return Ok(None),
                chunk => chunk?,
            };
            let Some(chunk) = chunk else { return Ok(Some(parts)) };
            let hash = Digest::of(&chunk).to_bytes();
            if !chunks.contains_key(&hash) {
                let part = self.put_part(chunk).await?;
                self.change(log, |saved| {
                    if let Some(unfinished) = saved.checkpoints.last_mut() {
                        unfinished.parts.push(part.clone());
                    }
                });
                chunks.insert(hash.clone(), part);
            }
            (self.backups.report)(Progress::Bytes(chunks[&hash].bytes));
            parts.push(chunks[&hash].clone());
        }
    }
}
