//! The state directory of `quipu resync`.
//!
//! Invariant: if the file `position` has a `checkpoint_offset`, the file `checkpoint` is the state at that offset.
//! `position` is therefore removed before `checkpoint` is replaced.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use quipu_admin::failure::Failure;
use quipu_sdk::{CheckpointDownload, CheckpointError, Offset, ResyncPosition};
use serde::{Deserialize, Serialize};

use crate::state_file::{self, Partial, unless_missing};

/// A state directory, which this process has locked.
pub(super) struct Directory {
    /// Path of the file `checkpoint`.
    pub(super) checkpoint: PathBuf,
    /// Path of the file `position`.
    pub(super) position: PathBuf,
    /// Content of the file `position`.
    saved: Option<Saved>,
    /// Offset of the file `checkpoint`, if it is known.
    checkpoint_offset: Option<Offset>,
    _lock: File,
}

/// The JSON object in the file `position`.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(expecting = "an object")]
struct Saved {
    #[serde(flatten)]
    position: ResyncPosition,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checkpoint_offset: Option<Offset>,
}

impl Directory {
    /// Creates the directory if needed, locks it, and reads its position.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let unusable = |error: std::io::Error| {
            Failure::system(format_args!("use {} as the state directory", path.display()), &error)
        };
        let lock = std::fs::create_dir_all(path).and_then(|()| File::open(path)).map_err(unusable)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                Failure::Refused(format!("another quipu resync uses the directory {}", path.display()))
            }
            TryLockError::Error(error) => unusable(error),
        })?;
        let position = path.join("position");
        let file = unless_missing(File::open(&position)).map_err(unusable)?;
        let saved: Option<Saved> = file.map(serde_json::from_reader).transpose().map_err(|error| {
            let expected = r#"expected JSON such as {"cluster":"5c1e0f3a9b27d468","log":7,"next":42}, or no file for an empty state"#;
            Failure::Refused(format!("invalid {}: {error}; {expected}", position.display()))
        })?;
        let checkpoint_offset = saved.and_then(|saved| saved.checkpoint_offset);
        Ok(Self { checkpoint: path.join("checkpoint"), position, saved, checkpoint_offset, _lock: lock })
    }

    /// Returns the position that is stored in the directory. `None` stands for an empty state.
    pub(super) fn saved(&self) -> Option<ResyncPosition> {
        self.saved.map(|saved| saved.position)
    }

    /// Replaces the checkpoint. The directory has no position afterwards.
    pub(super) async fn restore(
        &mut self,
        download: &mut CheckpointDownload,
        on_chunk: impl FnMut(&CheckpointDownload),
    ) -> Result<(), CheckpointError> {
        let partial = Partial::download(&self.checkpoint, download, on_chunk).await?;
        state_file::remove(&self.position)?;
        self.saved = None;
        self.checkpoint_offset = Some(download.checkpoint().offset);
        Ok(partial.commit().await?)
    }

    /// Saves `position` durably. Does nothing if it is `None`, or if it is saved already.
    pub(super) fn save(&mut self, position: Option<ResyncPosition>) -> Result<(), Failure> {
        let Some(position) = position else { return Ok(()) };
        let new = Saved { position, checkpoint_offset: self.checkpoint_offset };
        if self.saved == Some(new) {
            return Ok(());
        }
        let line = serde_json::to_string(&new).map_err(std::io::Error::from);
        let written = line.and_then(|line| state_file::replace(&self.position, (line + "\n").as_bytes()));
        written.map_err(|error| Failure::system(format_args!("write {}", self.position.display()), &error))?;
        self.saved = Some(new);
        Ok(())
    }
}
