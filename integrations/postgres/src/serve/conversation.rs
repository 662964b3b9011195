//! A connection after the login: the loop over its commands, and those that return one row.
//!
//! A temporary slot is only a name here, and keeps no WAL. `pg_basebackup` creates one to protect the WAL of its
//! backup, but the stored backup already protects that WAL.

use bytes::BufMut as _;
use quipu_sdk::{Client, Environment};

use super::command::{Command, CommandError};
use super::config::ServeConfig;
use super::error::ServeError;
use super::peer::Type::{Int8, Text};
use super::peer::{Peer, put_string, text};
use super::{base_backup, stream};
use crate::fetch::history_file;
use crate::log::{Description, WalLog};
use crate::report::with_sources;
use crate::wire::Fields;

pub(super) struct Conversation<'a> {
    peer: &'a mut Peer,
    config: &'a ServeConfig,
    log: WalLog,
    /// The description at the login. Its history may be outdated.
    description: Description,
    /// Name of this connection's temporary slot, if it has created one.
    slot: Option<String>,
}

impl<'a> Conversation<'a> {
    /// Opens the log, and queues the server's parameters.
    pub(super) async fn open(
        peer: &'a mut Peer,
        client: &Client,
        config: &'a ServeConfig,
        environment: &Environment,
    ) -> Result<Self, ServeError> {
        let log = WalLog::open(client, &config.log).await?;
        let (_, description) = log.describe().await?;
        for parameter in parameters(&description) {
            peer.wire.queue(b'S', |body| {
                for text in &parameter {
                    put_string(body, text);
                }
            });
        }
        // BackendKeyData has a process id in its high 32 bits, and a key for cancellations in the low ones. Both are
        // random. Clients derive the name of a slot from the id, so the bit operations make it positive and not 0.
        peer.wire.queue(b'K', |body| body.put_u64(environment.random.next() >> 1 | 1 << 32));
        Ok(Self { peer, config, log, description, slot: None })
    }

    /// Runs commands until the client ends the connection.
    pub(super) async fn run(mut self) -> Result<(), ServeError> {
        while let Some(query) = self.next_query().await? {
            match self.execute(&query).await {
                Ok(()) => {}
                Err(error) if error.is_fatal() => return Err(error),
                Err(error) => {
                    tracing::warn!("{query:?} failed: {}", with_sources(&error));
                    self.peer.error("ERROR", &error);
                }
            }
        }
        Ok(())
    }

    async fn next_query(&mut self) -> Result<Option<String>, ServeError> {
        self.peer.wire.queue(b'Z', |body| body.put_u8(b'I'));
        self.peer.flush().await?;
        let limit = self.config.idle_timeout;
        loop {
            let frame = self.peer.clock.timeout(limit, self.peer.wire.receive()).await;
            let frame = frame.map_err(|_| ServeError::Timeout(limit))??;
            match frame.kind {
                b'Q' => return Ok(Some(Fields::new(frame.body).string()?)),
                b'X' => return Ok(None),
                // These belong to the client's side of a copy that an error has ended.
                b'd' | b'c' | b'f' => {}
                _ => return Err(frame.unexpected("a replication connection").into()),
            }
        }
    }

    async fn execute(&mut self, query: &str) -> Result<(), ServeError> {
        let peer = &mut *self.peer;
        match query.parse()? {
            Command::IdentifySystem => {
                let (end, Description { history, .. }) = self.log.describe().await?;
                let columns = [("systemid", Text), ("timeline", Int8), ("xlogpos", Text), ("dbname", Text)];
                let row = [text(end.system), text(history.timeline()), text(end.position.lsn), None];
                peer.result("IDENTIFY_SYSTEM", columns, &[row]);
            }
            Command::Show(name) => {
                let value = setting(&self.description, &name).ok_or_else(|| CommandError::Parameter(name.clone()))?;
                peer.result("SHOW", [(&name, Text)], &[[text(value)]]);
            }
            Command::TimelineHistory(timeline) => {
                let (_, Description { history, .. }) = self.log.describe().await?;
                let content = history_file(&history, timeline).ok_or(ServeError::NoHistory(timeline))?;
                let row = [text(timeline.history_file_name()), Some(content)];
                peer.result("TIMELINE_HISTORY", [("filename", Text), ("content", Text)], &[row]);
            }
            Command::StartReplication { slot: Some(name), .. } | Command::DropSlot(name)
                if self.slot.as_ref() != Some(&name) =>
            {
                return Err(ServeError::UnknownSlot(name));
            }
            Command::StartReplication { from, timeline, .. } => stream::run(peer, &self.log, from, timeline).await?,
            Command::CreateTemporarySlot(name) => {
                if let Some(other) = &self.slot {
                    return Err(ServeError::SecondSlot(other.clone()));
                }
                let columns =
                    ["slot_name", "consistent_point", "snapshot_name", "output_plugin"].map(|column| (column, Text));
                peer.result("CREATE_REPLICATION_SLOT", columns, &[[text(&name), text("0/0"), None, None]]);
                self.slot = Some(name);
            }
            Command::ReadSlot(name) => {
                let kind = text("physical").filter(|_| self.slot == Some(name));
                let columns = [("slot_type", Text), ("restart_lsn", Text), ("restart_tli", Int8)];
                peer.result("READ_REPLICATION_SLOT", columns, &[[kind, None, None]]);
            }
            Command::DropSlot(_) => {
                self.slot = None;
                peer.complete("DROP_REPLICATION_SLOT");
            }
            Command::BaseBackup(options) => base_backup::run(peer, &self.log, options).await?,
        }
        Ok(())
    }
}

/// Returns the parameters that a client receives at the login.
fn parameters(description: &Description) -> [[&str; 2]; 7] {
    [
        ["server_version", &description.server_version],
        ["server_encoding", "SQL_ASCII"],
        ["client_encoding", "SQL_ASCII"],
        ["integer_datetimes", "on"],
        ["standard_conforming_strings", "on"],
        // For `target_session_attrs`, this server counts as a standby.
        ["default_transaction_read_only", "on"],
        ["in_hot_standby", "on"],
    ]
}

fn setting(description: &Description, name: &str) -> Option<String> {
    match name {
        "wal_segment_size" => Some(description.segment_size.to_string()),
        // The log does not record the mode. PostgreSQL allows 0700 and 0750, and this is the stricter one.
        "data_directory_mode" => Some("0700".to_owned()),
        _ => parameters(description).into_iter().find(|[known, _]| *known == name).map(|[_, value]| value.to_owned()),
    }
}
