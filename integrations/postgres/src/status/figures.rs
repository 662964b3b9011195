//! The figures of a status, and their collection.

use std::fmt::Display;
use std::time::Duration;

use quipu_sdk::{Environment, Timestamp};
use serde::{Serialize, Serializer};

use crate::backup::{self, BackupError, BackupInfo};
use crate::client::{Connection, ConnectionError, Conninfo, Identity, Mode, SlotName};
use crate::log::{Description, WalLog, WalLogError};
use crate::standby_names::{StandbyNames, Synchrony, namesakes_query};
use crate::wal::{Lsn, SystemId};

/// Time limit for the queries of a server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time that WAL may be in flight before it counts as lag.
const LAG_GRACE: Duration = Duration::from_millis(100);

/// State of a log, and of a server if one was queried.
#[derive(Clone, Debug, Serialize)]
pub struct Status {
    /// The log.
    #[serde(flatten)]
    pub log: LogStatus,
    /// The server.
    pub server: Option<ServerStatus>,
    /// Bytes that the server has flushed and the log lacks. `None` unless the server may continue the log.
    pub lag_bytes: Option<u64>,
    /// Age of the log's last record if the log lacks WAL of the server, and 0 if it lacks none. `None` if `lag_bytes`
    /// is.
    pub lag_seconds: Option<f64>,
    /// The backups, oldest first.
    pub backups: Vec<BackupStatus>,
}

/// State of a base backup.
#[derive(Clone, Debug, Serialize)]
pub struct BackupStatus {
    /// Its id.
    pub id: u64,
    /// Its label.
    pub label: String,
    /// Earliest LSN to which it restores.
    #[serde(serialize_with = "as_text")]
    pub end_lsn: Lsn,
    /// Time since its start.
    pub age_seconds: f64,
    /// True if the backup can be restored to the log's end: the log still has its WAL, and its end is on the log's
    /// present history.
    pub restores: bool,
}

/// State of a log.
#[derive(Clone, Debug, Serialize)]
pub struct LogStatus {
    /// Its name.
    pub log: String,
    /// Its database cluster.
    #[serde(serialize_with = "as_text")]
    pub system: SystemId,
    /// Timeline of its end.
    pub timeline: u32,
    /// Its oldest WAL.
    #[serde(serialize_with = "as_text")]
    pub start_lsn: Lsn,
    /// End of its WAL.
    #[serde(serialize_with = "as_text")]
    pub end_lsn: Lsn,
    /// Age of its last record, by this machine's clock.
    pub last_append_seconds: f64,
    /// Name of the last writer, which may have ended.
    pub writer: String,
    /// Epoch of that writer.
    pub writer_epoch: u64,
    /// True if no server has continued it since a fence.
    pub fenced: bool,
    /// Lowest timeline that may continue it.
    pub min_timeline: u32,
}

/// State of a server.
#[derive(Clone, Debug, Serialize)]
pub struct ServerStatus {
    /// Its database cluster.
    #[serde(serialize_with = "as_text")]
    pub system: SystemId,
    /// Its timeline.
    pub timeline: u32,
    /// End of its flushed WAL.
    #[serde(serialize_with = "as_text")]
    pub flushed_lsn: Lsn,
    /// True for a standby.
    pub in_recovery: bool,
    /// True if every synchronous commit waits for the receiver: `synchronous_standby_names` requires its name,
    /// and it has no namesake.
    pub synchronous: bool,
    /// Number of *namesakes*: other WAL senders with the receiver's name. They can acknowledge commits in its place.
    pub namesakes: u32,
    /// The receiver's slot; `None` if it is missing.
    pub slot: Option<SlotStatus>,
}

/// State of a replication slot.
#[derive(Clone, Debug, Serialize)]
pub struct SlotStatus {
    /// True while a receiver uses it.
    pub active: bool,
    /// WAL that it keeps on the server.
    pub retained_bytes: Option<u64>,
    /// `reserved`, `extended`, `unreserved` or `lost`.
    pub wal_status: Option<String>,
    /// WAL that can be written before the slot is lost. `None` without `max_slot_wal_keep_size`.
    pub safe_bytes: Option<i64>,
}

impl Status {
    /// Reads the log, and compares it with `server`, which was read just before.
    pub async fn read(
        log: &WalLog,
        server: Option<ServerStatus>,
        environment: &Environment,
    ) -> Result<Self, BackupError> {
        let lag_bytes_of = |log: &LogStatus| {
            let server =
                server.as_ref().filter(|server| server.system == log.system && server.timeline >= log.min_timeline);
            server.map(|server| server.flushed_lsn.since(log.end_lsn))
        };
        let mut status = LogStatus::read(log, environment).await?;
        // WAL that is only in flight must not count as lag, so wait a moment and read again. Otherwise the first write
        // after an idle hour would show as an hour of lag.
        if lag_bytes_of(&status).is_some_and(|bytes| bytes > 0) {
            environment.clock.sleep(LAG_GRACE).await;
            status = LogStatus::read(log, environment).await?;
        }
        let lag_bytes = lag_bytes_of(&status);
        let lag_seconds = lag_bytes.map(|bytes| if bytes == 0 { 0.0 } else { status.last_append_seconds });
        let backups = BackupStatus::read(log, status.start_lsn, environment).await?;
        Ok(Self { log: status, server, lag_bytes, lag_seconds, backups })
    }
}

impl BackupStatus {
    async fn read(log: &WalLog, start: Lsn, environment: &Environment) -> Result<Vec<Self>, BackupError> {
        let backups = backup::list(log).await?;
        if backups.is_empty() {
            return Ok(Vec::new());
        }
        let (_, Description { history, segment_size, .. }) = log.describe().await?;
        let status = |backup: BackupInfo| Self {
            id: backup.id.get(),
            end_lsn: backup.end.lsn,
            age_seconds: seconds_since(backup.started_at, environment),
            restores: start <= segment_size.start_of(backup.start.lsn) && backup.is_on(&history),
            label: backup.label,
        };
        Ok(backups.into_iter().map(status).collect())
    }
}

impl LogStatus {
    async fn read(log: &WalLog, environment: &Environment) -> Result<Self, WalLogError> {
        let writer = log.client().describe_writer(log.reference()).await?;
        let end = log.end_of(writer.range).await?.ok_or_else(|| WalLogError::Empty(log.name().clone()))?;
        Ok(Self {
            log: log.name().to_string(),
            system: end.system,
            timeline: end.position.timeline.get(),
            start_lsn: log.start().await?.unwrap_or(end.position).lsn,
            end_lsn: end.position.lsn,
            last_append_seconds: seconds_since(end.time, environment),
            writer: writer.holder,
            writer_epoch: writer.epoch.get(),
            fenced: end.is_fenced,
            min_timeline: end.min_timeline.get(),
        })
    }
}

impl ServerStatus {
    /// Queries a server, over two WAL senders.
    pub async fn read(source: &Conninfo, slot: &SlotName, environment: &Environment) -> Result<Self, ConnectionError> {
        let read = async {
            let connect = |mode| Connection::connect(source, mode, environment);
            let (mut sql, mut replication) = tokio::try_join!(connect(Mode::SenderSql), connect(Mode::Replication))?;
            let query = format!(
                "SELECT pg_is_in_recovery(), current_setting('synchronous_standby_names'), active, restart_lsn, \
                 wal_status, safe_wal_size, {} FROM (SELECT) AS one LEFT JOIN pg_replication_slots ON slot_name = '{slot}'",
                namesakes_query(slot)
            );
            let row = sql.query_row(&query).await?;
            let Identity { system, flushed } = replication.identify_system().await?;
            tokio::try_join!(sql.close(), replication.close())?;
            let synchrony = StandbyNames::parse(&row.get::<String>(1)?).synchrony(&slot.to_string());
            let namesakes = row.get(6)?;
            let slot = SlotStatus {
                active: row.optional(2)? == Some('t'),
                retained_bytes: row.optional(3)?.map(|restart| flushed.lsn.since(restart)),
                wal_status: row.optional(4)?,
                safe_bytes: row.optional(5)?,
            };
            Ok(Self {
                system,
                timeline: flushed.timeline.get(),
                flushed_lsn: flushed.lsn,
                in_recovery: row.flag(0)?,
                synchronous: synchrony == Synchrony::Required && namesakes == 0,
                namesakes,
                slot: row.bytes(2).map(|_| slot),
            })
        };
        environment.clock.timeout(SERVER_TIMEOUT, read).await.map_err(|_| ConnectionError::Timeout(SERVER_TIMEOUT))?
    }
}

fn seconds_since(time: Timestamp, environment: &Environment) -> f64 {
    environment.clock.wall().get().saturating_sub(time.get()).max(0) as f64 / 1e3
}

fn as_text<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}
