//! The server that takes over: its state and its promotion. Each call has a time limit.

use std::time::Duration;

use bytes::Bytes;
use quipu_sdk::Environment;

use super::error::TakeoverError;
use crate::client::{Connection, ConnectionError, Identity, Mode};
use crate::log::Description;
use crate::receive::{ReceiveConfig, identify};
use crate::standby_names::{StandbyNames, Synchrony, namesakes_query};
use crate::wal::{History, Lsn, Position, TimelineId};
use crate::wire::ServerError;

/// SQLSTATE of `pg_promote` after recovery has ended.
const NOT_IN_RECOVERY: &str = "55000";
/// SQLSTATE of a server that does not accept connections yet.
const STARTING: &str = "57P03";
const CONNECT_INTERVAL: Duration = Duration::from_millis(50);

const REPLAY: &str = "SELECT pg_last_wal_replay_lsn(), pg_is_in_recovery(), current_setting('restore_command') <> '' \
    OR EXISTS (SELECT FROM pg_stat_wal_receiver WHERE coalesce(status, 'streaming') = 'streaming'), \
    pg_last_wal_receive_lsn()";
const OBSTACLES: &str = "SELECT has_function_privilege('pg_promote(boolean, integer)', 'EXECUTE'), \
    CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END, \
    (SELECT string_agg(name, ', ') FROM pg_settings WHERE setting <> boot_val AND name IN ('recovery_min_apply_delay', \
    'recovery_target', 'recovery_target_lsn', 'recovery_target_name', 'recovery_target_time', 'recovery_target_xid'))";

/// State of a server in recovery.
pub(super) struct Standby {
    /// End of the last replayed record. Its timeline was queried just before the LSN, so the standby may have moved on
    /// to a later one.
    pub replayed: Position,
    /// End of the WAL that it has received by streaming, if it has streamed.
    pub received: Option<Lsn>,
    /// True if the standby streams WAL, or has a `restore_command`.
    pub has_source: bool,
}

/// Two connections to the server that is to be promoted: one for SQL, and one for replication commands.
pub(super) struct Candidate<'a> {
    sql: Connection,
    replication: Connection,
    config: &'a ReceiveConfig,
    environment: &'a Environment,
}

impl<'a> Candidate<'a> {
    /// Connects. Waits up to `patience` for a server that is starting.
    pub(super) async fn connect(
        config: &'a ReceiveConfig,
        environment: &'a Environment,
        patience: Duration,
    ) -> Result<Self, ConnectionError> {
        let connect = |mode| Connection::connect(&config.source, mode, environment);
        let clock = &environment.clock;
        let start = environment.clock.monotonic();
        loop {
            match tokio::try_join!(connect(Mode::Sql), connect(Mode::Replication)) {
                Ok((sql, replication)) => return Ok(Self { sql, replication, config, environment }),
                Err(error) if error.has_code(STARTING) && clock.monotonic().saturating_sub(start) < patience => {
                    clock.sleep(CONNECT_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) async fn identify(&mut self) -> Result<(Identity, Description), ConnectionError> {
        with_timeout(self.environment, self.config.server_timeout, identify(&mut self.replication)).await
    }

    /// Returns the state of the server's recovery, or `None` if recovery has ended.
    pub(super) async fn standby(&mut self) -> Result<Option<Standby>, ConnectionError> {
        with_timeout(self.environment, self.config.server_timeout, async {
            // Query the timeline before the recovery state. If the server is still in recovery afterwards, the timeline
            // cannot be one that its own promotion has started.
            let timeline = self.replication.identify_system().await?.flushed.timeline;
            let row = self.sql.query_row(REPLAY).await?;
            if !row.flag(1)? {
                return Ok(None);
            }
            let replayed = Position { timeline, lsn: row.get(0)? };
            Ok(Some(Standby { replayed, received: row.optional(3)?, has_source: row.flag(2)? }))
        })
        .await
    }

    /// Returns the history of `timeline`; `None` if the server lacks its file.
    pub(super) async fn history(&mut self, timeline: TimelineId) -> Result<Option<History>, ConnectionError> {
        match with_timeout(self.environment, self.config.server_timeout, self.replication.history(timeline)).await {
            Err(error) if error.has_code(ServerError::UNDEFINED_FILE) => Ok(None),
            history => history.map(Some),
        }
    }

    /// Fails if a privilege or a setting would prevent the replay or the promotion.
    pub(super) async fn check_promotable(&mut self) -> Result<(), TakeoverError> {
        let row = with_timeout(self.environment, self.config.server_timeout, self.sql.query_row(OBSTACLES)).await?;
        if !row.flag(0)? {
            return Err(TakeoverError::NoPrivilege(self.config.source.user.clone()));
        }
        if let Some(settings) = row.optional(2)? {
            return Err(TakeoverError::ReplayLimited(settings));
        }
        if row.flag(1)? { Err(TakeoverError::Paused) } else { Ok(()) }
    }

    /// Logs a warning if the server could acknowledge commits without the receiver.
    pub(super) async fn warn_unless_synchronous(&mut self) -> Result<(), ConnectionError> {
        let query =
            format!("SELECT current_setting('synchronous_standby_names'), {}", namesakes_query(&self.config.slot));
        let row = with_timeout(self.environment, self.config.server_timeout, self.sql.query_row(&query)).await?;
        let value: String = row.get(0)?;
        let namesakes: u32 = row.get(1)?;
        let name = &self.config.slot.to_string();
        if namesakes > 0 {
            tracing::warn!(
                "other WAL senders of this server are called {name} ({namesakes}): \
                 they can acknowledge commits that the log lacks; run `init`"
            );
        }
        if StandbyNames::parse(&value).synchrony(name) != Synchrony::Required {
            tracing::warn!(
                "synchronous_standby_names = '{value}' does not require {name}: \
                 this server can acknowledge commits that the log lacks; run `init`"
            );
        }
        Ok(())
    }

    pub(super) async fn ensure_slot(&mut self) -> Result<(), ConnectionError> {
        let ensure = self.replication.ensure_slot(&self.config.slot);
        with_timeout(self.environment, self.config.server_timeout, ensure).await.map(drop)
    }

    /// Requests the promotion. It does not use the wait of `pg_promote`, which polls only every 100 ms.
    pub(super) async fn promote(&mut self) -> Result<(), ConnectionError> {
        let promote = self.sql.query("SELECT pg_promote(false)");
        match with_timeout(self.environment, self.config.server_timeout, promote).await {
            Err(error) if !error.has_code(NOT_IN_RECOVERY) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns `count` bytes of WAL that the server has flushed; fewer if the timeline ends before.
    pub(super) async fn wal(&self, from: Position, count: usize) -> Result<Bytes, ConnectionError> {
        let connection = Connection::connect(&self.config.source, Mode::Replication, self.environment).await?;
        with_timeout(self.environment, self.config.server_timeout, connection.into_wal(from, count)).await
    }

    pub(super) async fn close(self) {
        // A failure only causes a line in the server's log.
        let _ = tokio::join!(self.sql.close(), self.replication.close());
    }
}

async fn with_timeout<T>(
    environment: &Environment,
    limit: Duration,
    step: impl Future<Output = Result<T, ConnectionError>>,
) -> Result<T, ConnectionError> {
    environment.clock.timeout(limit, step).await.map_err(|_| ConnectionError::Timeout(limit))?
}
