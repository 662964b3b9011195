//! The facts about a server that decide its set-up. Any role may read them.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_sdk::Environment;

use crate::client::{Connection, ConnectionError, Conninfo, Mode, SlotName};
use crate::standby_names::namesakes_query;

const SERVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Query of the server's settings. It omits values that are set for this role or database, since these hide the
/// server's own.
const SETTINGS: &str =
    "SELECT name, setting FROM pg_settings WHERE source NOT IN ('global', 'database', 'user', 'database user')";
/// Query of the values of `synchronous_commit` that are set for a role or a database.
const OVERRIDES: &str = "SELECT quote_ident(rolname), quote_ident(datname), lower(split_part(item, '=', 2)) \
    FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS item LEFT JOIN pg_roles ON pg_roles.oid = setrole \
    LEFT JOIN pg_database ON pg_database.oid = setdatabase WHERE item LIKE 'synchronous_commit=%' ORDER BY 1, 2";

/// Facts about a server, as the receiver's role sees them.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub(super) settings: BTreeMap<String, String>,
    /// The role, quoted for SQL.
    pub(super) role: String,
    pub(super) may_replicate: bool,
    pub(super) may_promote: bool,
    /// Address of this machine. `None` over a Unix socket.
    pub(super) client_address: Option<String>,
    /// The server's reason for rejecting a replication connection.
    pub(super) rejection: Option<String>,
    /// Number of WAL senders other than the receiver's.
    pub(super) other_senders: u32,
    /// Number of replication slots other than the receiver's.
    pub(super) other_slots: u32,
    /// Number of other WAL senders with the receiver's `application_name`.
    pub(super) namesakes: u32,
    pub(super) is_standby: bool,
    pub(super) slot: Option<SlotFacts>,
    pub(super) overrides: Vec<CommitOverride>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SlotFacts {
    pub is_active: bool,
    /// True if the slot is physical, and has not lost WAL.
    pub is_usable: bool,
}

/// `synchronous_commit` of a role, a database or both. The names are quoted for SQL.
#[derive(Clone, Debug)]
pub(super) struct CommitOverride {
    pub role: Option<String>,
    pub database: Option<String>,
    pub value: String,
}

impl Facts {
    /// Queries a server, and tries a replication connection.
    pub async fn read(source: &Conninfo, slot: &SlotName, environment: &Environment) -> Result<Self, ConnectionError> {
        let query = Self::query(Connection::connect(source, Mode::Sql, environment).await?, slot);
        let facts = environment.clock.timeout(SERVER_TIMEOUT, query).await;
        let mut facts = facts.map_err(|_| ConnectionError::Timeout(SERVER_TIMEOUT))??;
        match Connection::connect(source, Mode::Replication, environment).await {
            Ok(connection) => connection.close().await?,
            Err(ConnectionError::Server(error)) => facts.rejection = Some(error.message),
            Err(ConnectionError::Login(reason)) => facts.rejection = Some(reason),
            Err(error) => return Err(error),
        }
        Ok(facts)
    }

    async fn query(mut connection: Connection, slot: &SlotName) -> Result<Self, ConnectionError> {
        let query = format!(
            "SELECT quote_ident(rolname), rolreplication OR rolsuper, \
             has_function_privilege('pg_promote(boolean, integer)', 'EXECUTE'), inet_client_addr()::text, \
             (SELECT count(*) FROM pg_stat_replication WHERE pid IS DISTINCT FROM active_pid), \
             (SELECT count(*) FROM pg_replication_slots WHERE slot_name <> '{slot}'), \
             active, slot_type = 'physical' AND wal_status IS DISTINCT FROM 'lost', {}, pg_is_in_recovery() \
             FROM pg_roles LEFT JOIN pg_replication_slots ON slot_name = '{slot}' WHERE rolname = session_user",
            namesakes_query(slot)
        );
        let row = connection.query_row(&query).await?;
        let mut facts = Self {
            role: row.get(0)?,
            may_replicate: row.flag(1)?,
            may_promote: row.flag(2)?,
            client_address: row.optional(3)?,
            other_senders: row.get(4)?,
            other_slots: row.get(5)?,
            namesakes: row.get(8)?,
            is_standby: row.flag(9)?,
            ..Self::default()
        };
        if row.bytes(6).is_some() {
            facts.slot = Some(SlotFacts { is_active: row.flag(6)?, is_usable: row.flag(7)? });
        }
        for row in connection.query(SETTINGS).await? {
            facts.settings.insert(row.get(0)?, row.optional(1)?.unwrap_or_default());
        }
        for row in connection.query(OVERRIDES).await? {
            facts.overrides.push(CommitOverride {
                role: row.optional(0)?,
                database: row.optional(1)?,
                value: row.get(2)?,
            });
        }
        connection.close().await?;
        Ok(facts)
    }

    /// Returns the value of a setting. It is empty if the server has not reported the setting.
    pub(super) fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }

    /// Returns the value of a numeric setting, or 0 if the server has not reported a number.
    pub(super) fn number(&self, name: &str) -> u32 {
        self.setting(name).parse().unwrap_or(0)
    }
}
