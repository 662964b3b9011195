//! Runs the command `BASE_BACKUP`. Its response changed in PostgreSQL 15; this module turns both forms into the same
//! steps.
//!
//! ```text
//!   before 15   start │ tablespaces │ COPY tar │ … │ COPY tar │ COPY manifest │ end
//!   since 15    start │ tablespaces │ COPY of: n name, d data, …, m, d data   │ end
//! ```
//!
//! It requests no `tablespace_map`: that file would override the links of a restore to other directories.

use bytes::Bytes;

use super::info::{BackupPiece, Tablespace};
use crate::client::{Connection, ConnectionError, Response, Row, major_version};
use crate::wal::Position;
use crate::wire::Fields;

/// The end of a tar archive, which servers before 15 omit.
static TAR_END: [u8; 1_024] = [0; 1_024];

/// A step of a running backup.
pub(super) enum Step {
    Piece(BackupPiece),
    /// The backup is complete, and consistent from this position on.
    End(Position),
}

/// A running `BASE_BACKUP`.
pub(super) struct Source {
    connection: Connection,
    /// True if the server sends all archives and the manifest in a single `COPY`, as it does since version 15.
    has_one_copy: bool,
    pub start: Position,
    /// All archives in order; `None` is the data directory.
    pub archives: Vec<Option<Tablespace>>,
    /// Number of archives that have begun.
    begun_archives: usize,
    /// True once the manifest has begun. It follows all archives.
    is_in_manifest: bool,
}

impl Source {
    /// Starts a backup. Returns after the server's checkpoint.
    pub(super) async fn begin(mut connection: Connection, label: &str) -> Result<Self, ConnectionError> {
        let has_one_copy = major_version(connection.server_version()) >= 15;
        let label = label.replace('\'', "''");
        let command = if has_one_copy {
            format!("BASE_BACKUP (LABEL '{label}', CHECKPOINT 'fast', WAIT false, MANIFEST 'yes')")
        } else {
            format!("BASE_BACKUP LABEL '{label}' FAST NOWAIT MANIFEST 'yes'")
        };
        connection.send(&command).await?;
        let start_rows = rows(&mut connection).await?;
        let start = position(start_rows.first().ok_or_else(|| invalid("no start"))?)?;
        let mut archives = Vec::new();
        for row in rows(&mut connection).await? {
            // The row of the data directory has no oid.
            let archive = match row.optional(0)? {
                Some(oid) => Some(Tablespace { oid, location: row.get(1)? }),
                None => None,
            };
            archives.push(archive);
        }
        Ok(Self { connection, has_one_copy, start, archives, begun_archives: 0, is_in_manifest: false })
    }

    /// Waits for the next piece of the backup, or for its end.
    pub(super) async fn next(&mut self) -> Result<Step, ConnectionError> {
        loop {
            let piece = match self.connection.next().await? {
                Response::CopyData(message) if self.has_one_copy => self.on_message(message)?,
                Response::CopyData(bytes) => Some(self.data(bytes)),
                Response::CopyOut | Response::CopyDone if self.has_one_copy => None,
                Response::CopyOut if self.begun_archives < self.archives.len() => Some(self.begin_archive()?),
                Response::CopyOut => {
                    self.is_in_manifest = true;
                    None
                }
                Response::CopyDone => (!self.is_in_manifest).then(|| self.data(Bytes::from_static(&TAR_END))),
                Response::Columns | Response::Complete(_) => None,
                Response::Row(row) if self.is_in_manifest && self.begun_archives == self.archives.len() => {
                    // The server reports damaged pages only after the end's row.
                    while self.connection.next().await? != Response::Ready {}
                    return position(&row).map(Step::End);
                }
                Response::Row(_) | Response::Ready | Response::CopyBoth => return Err(invalid("an early end")),
            };
            if let Some(piece) = piece {
                return Ok(Step::Piece(piece));
            }
        }
    }

    pub(super) async fn close(self) {
        if let Some(warning) = self.connection.warning() {
            tracing::warn!("PostgreSQL reported {warning}");
        }
        if let Err(error) = self.connection.close().await {
            tracing::debug!("cannot end the connection: {error}");
        }
    }

    /// Interprets a message of the single `COPY`. Returns `None` if it yields no piece.
    fn on_message(&mut self, message: Bytes) -> Result<Option<BackupPiece>, ConnectionError> {
        let mut fields = Fields::new(message);
        match fields.u8()? {
            b'd' if self.begun_archives > 0 => Ok(Some(self.data(fields.rest()))),
            b'n' if !self.is_in_manifest => self.begin_archive().map(Some),
            b'm' => {
                self.is_in_manifest = true;
                Ok(None)
            }
            // This is a report of progress.
            b'p' => Ok(None),
            kind => Err(invalid(&format!("an unexpected message {:?}", char::from(kind)))),
        }
    }

    fn begin_archive(&mut self) -> Result<BackupPiece, ConnectionError> {
        let archive =
            self.archives.get(self.begun_archives).ok_or_else(|| invalid("more archives than tablespaces"))?;
        self.begun_archives += 1;
        Ok(BackupPiece::Archive(archive.clone()))
    }

    fn data(&self, bytes: Bytes) -> BackupPiece {
        if self.is_in_manifest { BackupPiece::Manifest(bytes) } else { BackupPiece::Data(bytes) }
    }
}

/// Returns the rows of the next result set.
async fn rows(connection: &mut Connection) -> Result<Vec<Row>, ConnectionError> {
    const MAX_BYTES: usize = 4 << 20;
    let mut rows = Vec::new();
    let mut bytes = 0;
    loop {
        match connection.next().await? {
            Response::Columns => {}
            Response::Row(row) if bytes < MAX_BYTES => {
                bytes += row.memory_bytes();
                rows.push(row);
            }
            Response::Complete(_) => return Ok(rows),
            _ => return Err(invalid(&format!("no result set of at most {MAX_BYTES} bytes"))),
        }
    }
}

fn position(row: &Row) -> Result<Position, ConnectionError> {
    Ok(Position { lsn: row.get(0)?, timeline: row.get(1)? })
}

fn invalid(problem: &str) -> ConnectionError {
    ConnectionError::Result(format!("BASE_BACKUP has {problem}"))
}
