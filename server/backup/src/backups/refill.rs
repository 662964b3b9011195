//! Brings the lost objects of a log's tier back from backups.
//!
//! The nodes know the hash of each lost object, and accept only the batches that it had. So it is safe to try any
//! backup: the nodes reject batches of another log, or of the same log before a rollback.

use bytes::Bytes;
use quipu_sdk::{Client, LogRef, LostObject};

use super::{Backups, Progress};
use crate::error::BackupError;
use crate::manifest::SavedLog;

impl Backups {
    /// Writes the `lost` objects of `log` again, from the newest backup that has each. Returns those that none has.
    pub async fn refill(
        &self,
        client: &Client,
        log: LogRef<'_>,
        mut lost: Vec<LostObject>,
    ) -> Result<Vec<LostObject>, BackupError> {
        let mut ids = self.ids().await?;
        while !lost.is_empty()
            && let Some(id) = ids.pop()
        {
            let manifest = match self.manifest(&id).await {
                Ok(Some(manifest)) => manifest,
                Ok(None) => continue,
                Err(error) if error.concerns_one_object() => continue,
                Err(error) => return Err(error),
            };
            for saved in manifest.logs {
                // A restore may have given the name a prefix.
                if log.name().as_str().ends_with(&saved.name) {
                    lost = self.refill_from(&saved, client, log, lost).await?;
                }
            }
        }
        Ok(lost)
    }

    /// Refills the `lost` objects from `saved`, the copy of the log in one backup. Returns the objects that are still
    /// lost.
    async fn refill_from(
        &self,
        saved: &SavedLog,
        client: &Client,
        log: LogRef<'_>,
        lost: Vec<LostObject>,
    ) -> Result<Vec<LostObject>, BackupError> {
        let mut still_lost = Vec::new();
        for object in lost {
            let batches = match self.batches_of(saved, &object).await {
                Err(error) if error.is_unreadable() => Bytes::new(),
                Err(error) => return Err(error),
                Ok(batches) => batches,
            };
            let bytes = batches.len() as u64;
            if bytes > 0 && client.tiers().refill(log, object.start, batches).await? {
                (self.report)(Progress::Bytes(bytes));
            } else {
                still_lost.push(object);
            }
        }
        Ok(still_lost)
    }

    /// Returns the batches of `saved` that begin within the offsets of `object`. Returns none if `saved` ends before
    /// the object does.
    async fn batches_of(&self, saved: &SavedLog, object: &LostObject) -> Result<Bytes, BackupError> {
        let mut batches = Vec::new();
        let offsets = object.start.get()..object.end.get();
        if saved.tail_end() < offsets.end {
            return Ok(Bytes::new());
        }
        for part in saved.record_parts().filter(|part| part.start < offsets.end && offsets.start < part.end) {
            for (header, batch) in self.read_records(part).await?.split()? {
                if offsets.contains(&header.base_offset.get()) {
                    batches.extend_from_slice(&batch);
                }
            }
        }
        Ok(batches.into())
    }
}
