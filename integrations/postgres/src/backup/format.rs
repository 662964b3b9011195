//! Format of a backup's checkpoint, version 1. Integers are big endian.
//!
//! ```text
//!   checkpoint   frame … frame │ summary frame │ length of the summary 4 │ "QUIPUPG" │ version 1
//!   frame        kind 1 │ length 4 │ body
//!
//!   kind   body
//!   a      an archive begins: oid of its tablespace 4, or 0 for the data directory
//!   d      bytes of that archive
//!   m      bytes of the manifest
//!   s      the summary, as JSON
//! ```
//!
//! The summary is last because it contains the backup's end. A listing downloads only the last chunks.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes, BytesMut};
use quipu_sdk::{Checkpoint, CheckpointDownload, CheckpointError, CheckpointUpload, Checkpoints, Timestamp};

use super::error::BackupError;
use super::info::{BackupInfo, BackupPiece, Tablespace};
use crate::wal::{Lsn, Position, SystemId, TimelineId};

const MAGIC: &[u8; 7] = b"QUIPUPG";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 5;
const FOOTER_BYTES: usize = 12;
/// Largest body of a frame. Equals the largest message that is accepted from a server.
const MAX_BODY_BYTES: usize = 16 << 20;
/// Bytes that a listing requests first. They contain the summary unless it has many tablespaces.
const USUAL_TAIL_BYTES: usize = 4 << 10;

#[derive(serde::Serialize, serde::Deserialize)]
struct Summary {
    label: String,
    system: u64,
    server_version: u32,
    /// Timeline and LSN.
    start: (u32, u64),
    end: (u32, u64),
    started_at_ms: i64,
    finished_at_ms: Option<i64>,
    tablespaces: Vec<Tablespace>,
    settings: BTreeMap<String, String>,
}

/// Appends one piece to a backup.
pub(super) async fn write_piece(upload: &mut CheckpointUpload, piece: &BackupPiece) -> Result<(), BackupError> {
    match piece {
        BackupPiece::Archive(tablespace) => {
            let oid = tablespace.as_ref().map_or(0, |tablespace| tablespace.oid);
            write_frame(upload, b'a', &oid.to_be_bytes()).await?
        }
        BackupPiece::Data(bytes) => write_frame(upload, b'd', bytes).await?,
        BackupPiece::Manifest(bytes) => write_frame(upload, b'm', bytes).await?,
    };
    Ok(())
}

/// Appends the summary and the footer.
pub(super) async fn write_summary(upload: &mut CheckpointUpload, info: &BackupInfo) -> Result<(), BackupError> {
    let numbers = |position: Position| (position.timeline.get(), position.lsn.get());
    let summary = Summary {
        label: info.label.clone(),
        system: info.system.get(),
        server_version: info.server_version,
        start: numbers(info.start),
        end: numbers(info.end),
        started_at_ms: info.started_at.get(),
        finished_at_ms: info.finished_at.map(Timestamp::get),
        tablespaces: info.tablespaces.clone(),
        settings: info.settings.clone(),
    };
    let body = serde_json::to_vec(&summary).expect("numbers and strings are valid JSON");
    let length = write_frame(upload, b's', &body).await?;
    Ok(upload.write(&[&length[..], MAGIC, &[VERSION]].concat()).await?)
}

/// Appends one frame. Returns the frame's length field, which the footer repeats for the summary.
async fn write_frame(upload: &mut CheckpointUpload, kind: u8, body: &[u8]) -> Result<[u8; 4], BackupError> {
    let length = match u32::try_from(body.len()) {
        Ok(length) if body.len() <= MAX_BODY_BYTES => length.to_be_bytes(),
        _ => return Err(BackupError::Malformed { id: upload.id(), part: "length" }),
    };
    upload.write(&[kind]).await?;
    upload.write(&length).await?;
    upload.write(body).await?;
    Ok(length)
}

/// Returns the description of a backup; `None` if the checkpoint is something else.
pub(super) async fn read_summary(
    checkpoints: &Checkpoints,
    checkpoint: Checkpoint,
) -> Result<Option<BackupInfo>, BackupError> {
    let malformed = |part| BackupError::Malformed { id: checkpoint.id, part };
    let mut last_bytes = download_tail(checkpoints, checkpoint, USUAL_TAIL_BYTES).await?;
    let Some(footer) = last_bytes.last_chunk::<FOOTER_BYTES>() else { return Ok(None) };
    let [length_and_magic @ .., version] = *footer;
    let (mut length, magic) = length_and_magic.split_at(4);
    if magic != MAGIC {
        return Ok(None);
    }
    if version > VERSION {
        return Err(BackupError::LaterRelease { id: checkpoint.id, version });
    }
    if version != VERSION {
        return Err(malformed("version"));
    }
    let length = length.get_u32() as usize;
    if length > MAX_BODY_BYTES {
        return Err(malformed("length"));
    }
    if last_bytes.len() < length + FOOTER_BYTES {
        last_bytes = download_tail(checkpoints, checkpoint, length + FOOTER_BYTES).await?;
    }
    let from = last_bytes.len().checked_sub(length + FOOTER_BYTES).ok_or(malformed("length"))?;
    let summary: Summary =
        serde_json::from_slice(&last_bytes[from..from + length]).map_err(|_| malformed("summary"))?;
    let position = |(timeline, lsn)| {
        TimelineId::new(timeline).map(|timeline| Position { timeline, lsn: Lsn::new(lsn) }).ok_or(malformed("timeline"))
    };
    Ok(Some(BackupInfo {
        id: checkpoint.id,
        label: summary.label,
        system: SystemId::new(summary.system),
        server_version: summary.server_version,
        start: position(summary.start)?,
        end: position(summary.end)?,
        started_at: Timestamp::new(summary.started_at_ms),
        finished_at: summary.finished_at_ms.map(Timestamp::new),
        bytes: checkpoint.bytes,
        tablespaces: summary.tablespaces,
        settings: summary.settings,
    }))
}

/// Returns at least the last `bytes` of a checkpoint, or all of it.
async fn download_tail(
    checkpoints: &Checkpoints,
    checkpoint: Checkpoint,
    bytes: usize,
) -> Result<Vec<u8>, CheckpointError> {
    let mut download = checkpoints.download(checkpoint);
    let mut tail = Vec::new();
    download.skip_to_last(bytes as u64).await?;
    download.write_to(&mut tail).await?;
    Ok(tail)
}

/// Reads the content of a backup. See [`open`](super::open).
pub struct BackupReader {
    download: CheckpointDownload,
    tablespaces: Vec<Tablespace>,
    /// Downloaded bytes that are not yet returned. They always begin at the start of a frame.
    buffer: BytesMut,
}

impl BackupReader {
    pub(super) fn new(download: CheckpointDownload, tablespaces: Vec<Tablespace>) -> Self {
        Self { download, tablespaces, buffer: BytesMut::new() }
    }

    /// Returns the next piece; `None` at the end. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Option<BackupPiece>, BackupError> {
        self.fill(HEADER_BYTES).await?;
        let kind = self.buffer[0];
        let length = (&self.buffer[1..]).get_u32() as usize;
        if kind == b's' {
            return Ok(None);
        }
        if length > MAX_BODY_BYTES {
            return Err(self.malformed("length"));
        }
        self.fill(HEADER_BYTES + length).await?;
        let mut body: Bytes = self.buffer.split_to(HEADER_BYTES + length).freeze().slice(HEADER_BYTES..);
        Ok(Some(match kind {
            b'd' => BackupPiece::Data(body),
            b'm' => BackupPiece::Manifest(body),
            b'a' if length == 4 => BackupPiece::Archive(match body.get_u32() {
                0 => None,
                oid => {
                    let tablespace = self.tablespaces.iter().find(|tablespace| tablespace.oid == oid);
                    Some(tablespace.ok_or_else(|| self.malformed("tablespace"))?.clone())
                }
            }),
            _ => return Err(self.malformed("frame")),
        }))
    }

    /// Downloads chunks until the buffer has at least `bytes` bytes.
    async fn fill(&mut self, bytes: usize) -> Result<(), BackupError> {
        while self.buffer.len() < bytes {
            let chunk = self.download.next().await?.ok_or_else(|| self.malformed("end"))?;
            self.buffer.extend_from_slice(&chunk);
        }
        Ok(())
    }

    fn malformed(&self, part: &'static str) -> BackupError {
        BackupError::Malformed { id: self.download.checkpoint().id, part }
    }
}
