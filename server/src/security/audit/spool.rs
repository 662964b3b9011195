//! The file in which records wait while the audit log is unavailable, so that they outlast a restart.
//!
//! Each line has a record's hash, a space and the record. After a crash, a record may be appended twice.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::Digest;
use quipu_storage::Disk;
use quipu_storage::disk::{Lane, Operation, read_whole_file, write_whole_file};
use tokio::sync::oneshot;

use super::queue::Progress;

const FILE: &str = "AUDIT-WAITING";

/// The file with the waiting records, and its last known state.
pub(super) struct Spool {
    disk: Arc<dyn Disk>,
    /// True only if the file is known not to exist.
    is_empty: bool,
    /// The queue's progress when the file was written; `None` if the file's content is unknown.
    version: Option<Progress>,
    /// True after a failed write, so that a series of failures causes only one warning.
    is_failing: bool,
}

impl Spool {
    /// Opens the spool, and returns the records in the file whose hash is correct. Damaged ones are logged and skipped.
    pub(super) fn open(disk: Arc<dyn Disk>) -> (Self, Vec<Bytes>) {
        let content = read_whole_file(&*disk, FILE).unwrap_or_else(|error| {
            tracing::error!(%error, file = FILE, "cannot read the audit records that were waiting");
            None
        });
        let text = String::from_utf8_lossy(content.as_deref().unwrap_or_default());
        let intact = |line: &str| {
            let (hash, record) = line.split_once(' ')?;
            (Digest::of(record.as_bytes()).to_string() == hash).then(|| Bytes::from(record.to_owned()))
        };
        let lines = text.trim_end_matches('\0').lines();
        let records: Vec<Bytes> = lines.clone().filter_map(intact).collect();
        let damaged = lines.count() - records.len();
        if damaged > 0 {
            tracing::error!(damaged, file = FILE, "audit records that were waiting are damaged");
        }
        (Self { disk, is_empty: content.is_none(), version: None, is_failing: false }, records)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Writes `records` to the file, or removes the file if there are none. Does nothing if the file was already
    /// written at this `version` of the queue.
    pub(super) async fn replace(&mut self, version: Progress, records: Vec<Bytes>) {
        let is_empty = records.is_empty();
        if self.version == Some(version) || (is_empty && self.is_empty) {
            return;
        }
        self.version = None;
        self.is_empty = false;
        let disk = Arc::clone(&self.disk);
        let (done, result) = oneshot::channel();
        let task = move || drop(done.send(write(&*disk, &records)));
        self.disk.submit(Lane::Chunks, Operation::Task(Box::new(task)), Box::new(drop));
        match result.await.unwrap_or_else(|_| Err(io::Error::other("the disk is busy"))) {
            Ok(()) => {
                self.version = Some(version);
                self.is_empty = is_empty;
                self.is_failing = false;
            }
            Err(error) => {
                if !self.is_failing {
                    tracing::warn!(%error, file = FILE, "cannot save the audit records that wait: trying again");
                }
                self.is_failing = true;
            }
        }
    }
}

fn write(disk: &dyn Disk, records: &[Bytes]) -> io::Result<()> {
    if records.is_empty() {
        return match disk.remove(FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| disk.sync_directory("")),
        };
    }
    let line = |record: &Bytes| [Digest::of(record).to_string().as_bytes(), b" ", record, b"\n"].concat();
    write_whole_file(disk, FILE, &records.iter().flat_map(line).collect::<Vec<u8>>())
}
