//! Taking a backup: from the server into an upload, which is committed once the log has the backup's WAL.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_sdk::{CheckpointUpload, Environment, ReadFrom, ReaderConfig};

use super::error::BackupError;
use super::format::{write_piece, write_summary};
use super::holds::await_downloads;
use super::info::{BackupInfo, ends_on};
use super::source::{Source, Step};
use crate::client::{Connection, ConnectionError, Conninfo, Mode};
use crate::log::{Description, LogEnd, Overlap, WalLog, WalLogError};
use crate::wal::{History, Lsn, Position, SystemId};

/// PostgreSQL reads labels of up to 1023 bytes.
const MAX_LABEL_BYTES: usize = 1_000;
/// Most WAL before a backup's end that is compared with the log's, in bytes.
const COMPARED_BYTES: u64 = 1 << 10;
/// Longest wait for the log's next record. A receiver reconnects sooner.
const RECEIVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for each response of the server, including the one that waits for its checkpoint. An idle upload
/// expires after the same time.
const SERVER_TIMEOUT: Duration = Duration::from_secs(600);

/// Stores a base backup of `server`. Deletes the oldest backups beyond the log's `keep_checkpoints`.
///
/// 1. Read the server's identity, history and settings, and check that the log can get its WAL.
/// 2. Start `BASE_BACKUP`, and begin an upload that holds the WAL from its start on.
/// 3. Copy its archives and its manifest into the upload.
/// 4. Wait until the log has the WAL up to its end, and compare that with the server's.
/// 5. Commit the upload. After any failure it is aborted instead.
pub async fn take(
    log: &WalLog,
    environment: &Environment,
    server: &Conninfo,
    label: &str,
) -> Result<BackupInfo, BackupError> {
    if label.len() > MAX_LABEL_BYTES || label.contains(char::is_control) {
        return Err(BackupError::Label(label.to_owned()));
    }
    let mut connection = Connection::connect(server, Mode::Replication, environment).await?;
    let identity = with_timeout(environment, connection.identify_system()).await?;
    let history = with_timeout(environment, connection.history(identity.flushed.timeline)).await?;
    let server_version = with_timeout(environment, connection.query_row("SHOW server_version_num")).await?.get(0)?;
    let settings = recorded_settings(&mut connection, environment).await?;
    let attempt = Attempt { log, environment, system: identity.system, history };
    let (log_end, description) = log.describe().await?;
    attempt.check(&log_end, &description, identity.flushed)?;

    let started_at = environment.clock.wall();
    let mut source = with_timeout(environment, Source::begin(connection, label)).await?;
    let mut upload = attempt.begin_upload(source.start).await?;
    let stored = async {
        let end = copy_pieces(&mut source, &mut upload, environment).await?;
        let info = BackupInfo {
            id: upload.id(),
            label: label.to_owned(),
            system: identity.system,
            server_version,
            start: source.start,
            end,
            started_at,
            finished_at: Some(environment.clock.wall()),
            bytes: 0,
            tablespaces: source.archives.iter().flatten().cloned().collect(),
            settings,
        };
        source.close().await;
        attempt.verify(server, &description, &info).await?;
        write_summary(&mut upload, &info).await?;
        await_downloads(log, environment).await?;
        Ok(info)
    };
    match stored.await {
        Ok(info) => {
            let uploaded = upload.finish().await?;
            Ok(BackupInfo { bytes: uploaded.checkpoint.bytes, ..info })
        }
        Err(error) => {
            if let Err(error) = upload.abort().await {
                tracing::warn!("cannot abort the upload, which expires in 10 minutes: {error}");
            }
            Err(error)
        }
    }
}

/// Returns the server's values of [`BackupInfo::recorded_settings`].
async fn recorded_settings(
    connection: &mut Connection,
    environment: &Environment,
) -> Result<BTreeMap<String, String>, ConnectionError> {
    let mut settings = BTreeMap::new();
    for name in BackupInfo::recorded_settings() {
        let row = with_timeout(environment, connection.query_row(&format!("SHOW {name}"))).await?;
        settings.insert(name.to_owned(), row.get(0)?);
    }
    Ok(settings)
}

/// Writes all pieces of `source` to `upload`. Returns the position from which the backup is consistent.
async fn copy_pieces(
    source: &mut Source,
    upload: &mut CheckpointUpload,
    environment: &Environment,
) -> Result<Position, BackupError> {
    loop {
        match with_timeout(environment, source.next()).await? {
            Step::Piece(piece) => write_piece(upload, &piece).await?,
            Step::End(end) => return Ok(end),
        }
    }
}

/// A log, and the server that is backed up into it.
struct Attempt<'a> {
    log: &'a WalLog,
    environment: &'a Environment,
    system: SystemId,
    history: History,
}

impl Attempt<'_> {
    /// Begins an upload that holds the WAL from the segment of `start` on.
    async fn begin_upload(&self, start: Position) -> Result<CheckpointUpload, BackupError> {
        // The segment has an offset in the log only once its WAL has arrived. Waiting for it also reports a missing
        // receiver before the whole backup is copied.
        let description = self.wait_for(start.advance(1)).await?;
        let offset = self.log.seek_segment(&description, start.lsn).await.map_err(|error| match error {
            WalLogError::Missing { wanted, next } => BackupError::BeforeLog { needed: wanted, start: next },
            error => error.into(),
        })?;
        Ok(self.log.client().checkpoints(self.log.reference()).upload(offset).await?)
    }

    /// Waits until the log has the backup's WAL, and fails if its last bytes differ from the server's.
    ///
    /// Two servers that were promoted at one LSN have equal histories. Only their WAL differs.
    async fn verify(&self, server: &Conninfo, log: &Description, backup: &BackupInfo) -> Result<(), BackupError> {
        let BackupInfo { start, end, .. } = *backup;
        let first = if start.timeline == end.timeline { start.lsn } else { log.segment_size.start_of(end.lsn) };
        let from = Lsn::new(end.lsn.get().saturating_sub(COMPARED_BYTES)).max(first);
        // The server is asked first, since a checkpoint may remove this WAL during the wait.
        let connection = Connection::connect(server, Mode::Replication, self.environment).await?;
        let count = end.lsn.since_at_most(from, usize::MAX);
        let wal = with_timeout(self.environment, connection.into_wal(Position { lsn: from, ..end }, count)).await?;
        let log = self.wait_for(end).await?;
        let overlap = Overlap::read(self.log, &log, from, end).await?;
        if overlap.is_some_and(|overlap| overlap.has(0, &wal)) {
            Ok(())
        } else {
            Err(BackupError::Diverged { server: end })
        }
    }

    /// Waits until the log has the server's WAL before `needed`.
    async fn wait_for(&self, needed: Position) -> Result<Description, BackupError> {
        let clock = &self.environment.clock;
        let mut passed_switch_at = None;
        loop {
            let (end, description) = self.log.describe().await?;
            self.check(&end, &description, needed)?;
            if end.position >= needed {
                return Ok(description);
            }
            // The log may still be getting WAL from the old primary, beyond the point at which this server was
            // promoted. That WAL is of no use for the backup, so it must not extend the wait for ever.
            let own_switch = self.history.switch_from(end.position.timeline);
            if own_switch.is_some_and(|switch| end.position.lsn > switch.lsn) {
                let now = clock.monotonic();
                let since = *passed_switch_at.get_or_insert(now);
                if now.saturating_sub(since) > RECEIVER_TIMEOUT {
                    return Err(BackupError::Diverged { server: needed });
                }
            }
            let from = ReadFrom::Offset(end.offset);
            let config = ReaderConfig::default().from(from).follow(true).max_records(1);
            let mut reader = self.log.client().reader(self.log.reference(), config).map_err(WalLogError::from)?;
            let next = clock.timeout(RECEIVER_TIMEOUT, reader.next()).await;
            let stalled = BackupError::NoReceiver { needed, end: end.position, waited: RECEIVER_TIMEOUT };
            next.map_err(|_| stalled)?.map_err(WalLogError::from)?;
        }
    }

    /// Fails unless the log has the server's WAL before `needed`, or can still get it.
    fn check(&self, end: &LogEnd, log: &Description, needed: Position) -> Result<(), BackupError> {
        if self.system != log.system {
            return Err(BackupError::Foreign { server: self.system, log: log.system });
        }
        let older_timeline = needed.timeline.min(log.history.timeline());
        let is_related = self.history.common_timeline(&log.history).is_some_and(|common| common >= older_timeline);
        let is_abandoned = needed.timeline < log.history.timeline() && !ends_on(needed, &log.history);
        let is_fenced = end.is_fenced && end.position < needed && needed.timeline < end.min_timeline;
        if is_related && !is_abandoned && !is_fenced { Ok(()) } else { Err(BackupError::Diverged { server: needed }) }
    }
}

async fn with_timeout<T>(
    environment: &Environment,
    call: impl Future<Output = Result<T, ConnectionError>>,
) -> Result<T, ConnectionError> {
    environment.clock.timeout(SERVER_TIMEOUT, call).await.unwrap_or(Err(ConnectionError::Timeout(SERVER_TIMEOUT)))
}
