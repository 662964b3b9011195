//! `BASE_BACKUP`: the newest stored backup, in the format of the server version that has written it.
//!
//! ```text
//!   from 15:     start │ tablespaces │ copy: n d d … n d d … m d d … │ end
//!   before 15:   start │ tablespaces │ copy: tar │ copy: tar │ copy: manifest │ end
//! ```
//!
//! A stored backup has the links in `pg_tblspc`, and no `tablespace_map`, even if the client requests one.

use bytes::{BufMut as _, Bytes};

use super::command::BackupOptions;
use super::error::ServeError;
use super::peer::Type::{Int8, Oid, Text};
use super::peer::{Peer, put_string, text};
use super::tar_frames::TarFrames;
use crate::backup::{self, BackupPiece, Tablespace};
use crate::log::WalLog;
use crate::wal::Position;

/// First `server_version_num` that sends all archives in one copy.
const SINGLE_COPY_VERSION: u32 = 150_000;
/// Bytes between two reports of progress. The client prints each.
const PROGRESS_BYTES: u64 = 64 << 20;

/// Sends the newest backup that is on the log's present history.
pub(super) async fn run(peer: &mut Peer, log: &WalLog, options: BackupOptions) -> Result<(), ServeError> {
    let (_, description) = log.describe().await?;
    // A standby from a backup that ends in abandoned WAL could not follow the log.
    let newest = backup::list(log).await?.into_iter().rfind(|backup| backup.is_on(&description.history));
    let backup = newest.ok_or(ServeError::NoBackup)?;
    let mut reader = backup::open(log, &backup).await?;
    tracing::info!("sending backup {}", backup.id);

    queue_position(peer, backup.start);
    // This result has a row for each tablespace, and then one for the data directory. Only the total size is known, so
    // the last row reports all of it.
    let tablespace_rows =
        backup.tablespaces.iter().map(|tablespace| [text(tablespace.oid), text(&tablespace.location), text(0)]);
    let rows: Vec<_> = tablespace_rows.chain([[None, None, text(backup.bytes / 1_024)]]).collect();
    peer.result("SELECT", [("spcoid", Oid), ("spclocation", Text), ("size", Int8)], &rows);

    let is_single_copy = backup.server_version >= SINGLE_COPY_VERSION;
    let mut output = Output { peer, is_single_copy, is_copying: false, tar: TarFrames::default(), sent: 0 };
    let mut has_manifest = false;
    while let Some(piece) = reader.next().await? {
        match piece {
            BackupPiece::Archive(tablespace) => output.begin_archive(tablespace.as_ref()),
            BackupPiece::Data(bytes) => output.archive_data(&bytes)?,
            BackupPiece::Manifest(bytes) if options.manifest => {
                if !has_manifest {
                    has_manifest = true;
                    output.begin(b"m");
                }
                output.data(&bytes);
            }
            BackupPiece::Manifest(_) => {}
        }
        output.peer.flush().await?;
    }
    if options.manifest && !has_manifest {
        return Err(ServeError::DamagedBackup("no manifest"));
    }
    output.queue_progress();
    peer.end_copy();
    queue_position(peer, backup.end);
    peer.complete("BASE_BACKUP");
    Ok(())
}

fn queue_position(peer: &mut Peer, position: Position) {
    peer.result("SELECT", [("recptr", Text), ("tli", Int8)], &[[text(position.lsn), text(position.timeline)]]);
}

/// Sends the pieces of a backup, in the format of the backup's server version.
struct Output<'a> {
    peer: &'a mut Peer,
    /// True if all archives and the manifest share one `COPY`, as they do from PostgreSQL 15 on.
    is_single_copy: bool,
    /// True once the first `COPY` has begun.
    is_copying: bool,
    tar: TarFrames,
    /// Bytes of all archives so far.
    sent: u64,
}

impl Output<'_> {
    fn begin_archive(&mut self, tablespace: Option<&Tablespace>) {
        let mut announcement = "n".into();
        put_string(
            &mut announcement,
            &tablespace.map_or("base.tar".to_owned(), |tablespace| format!("{}.tar", tablespace.oid)),
        );
        put_string(&mut announcement, tablespace.map_or("", |tablespace| &tablespace.location));
        self.begin(&announcement);
    }

    /// Begins an archive or the manifest.
    fn begin(&mut self, announcement: &[u8]) {
        if !self.is_copying {
            self.peer.begin_copy(b'H');
        } else if !self.is_single_copy {
            self.peer.end_copy();
            self.peer.begin_copy(b'H');
        }
        self.is_copying = true;
        if self.is_single_copy {
            self.peer.wire.queue(b'd', |body| body.put_slice(announcement));
        }
    }

    fn archive_data(&mut self, bytes: &Bytes) -> Result<(), ServeError> {
        if self.is_single_copy {
            self.data(bytes);
            let before = self.sent;
            self.sent += bytes.len() as u64;
            if before / PROGRESS_BYTES < self.sent / PROGRESS_BYTES {
                self.queue_progress();
            }
        } else {
            self.tar.push(bytes);
            while let Some(frame) = self.tar.pop().map_err(|_| ServeError::DamagedBackup("an invalid tar header"))? {
                self.data(&frame);
            }
        }
        Ok(())
    }

    fn queue_progress(&mut self) {
        if self.is_single_copy {
            self.peer.wire.queue(b'd', |body| {
                body.put_u8(b'p');
                body.put_u64(self.sent);
            });
        }
    }

    fn data(&mut self, bytes: &[u8]) {
        self.peer.wire.queue(b'd', |body| {
            if self.is_single_copy {
                body.put_u8(b'd');
            }
            body.put_slice(bytes);
        });
    }
}
