//! The command `status`.

use std::io::{self, Write};

use clap::Args;
use quipu_sdk::{Client, Environment};

use super::arguments::LogArgument;
use super::exit::{Exit, Failure};
use crate::client::{Conninfo, SlotName};
use crate::log::WalLog;
use crate::status::{BackupStatus, ServerStatus, Status};

/// Arguments of `status`.
#[derive(Args, derive_more::Debug)]
// Omits `--source`, which may contain a password.
#[debug("StatusArguments {{ log: {:?}, .. }}", self.log)]
pub struct StatusArguments {
    #[command(flatten)]
    log: LogArgument,
    /// PostgreSQL server whose lag and slot are shown, as for `receive`.
    #[arg(long, value_name = "CONNINFO", env = "QUIPU_POSTGRES_SOURCE", hide_env_values = true)]
    source: Option<String>,
    /// Replication slot of the receiver.
    #[arg(long, value_name = "NAME", default_value = "quipu")]
    slot: SlotName,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

impl StatusArguments {
    pub(super) async fn run(self, client: &Client, environment: &Environment) -> Result<Exit, Failure> {
        let source = self.source.as_deref().map(Conninfo::with_process_defaults).transpose()?;
        let log = WalLog::open(client, &self.log.log_name).await?;
        let server = match &source {
            Some(source) => ServerStatus::read(source, &self.slot, environment).await.map(Some),
            None => Ok(None),
        };
        // The state of the log matters most when the server is down. So it is printed first, and an error of the server
        // is returned afterwards.
        let status = Status::read(&log, server.as_ref().ok().cloned().flatten(), environment).await?;
        self.write(&status, &mut io::stdout().lock()).map_err(|error| Failure::new(Exit::Failed, &error))?;
        server?;
        Ok(Exit::Success)
    }

    fn write(&self, status: &Status, output: &mut impl Write) -> io::Result<()> {
        if self.json {
            return writeln!(output, "{}", serde_json::to_string(status)?);
        }
        let mut line = |name: &str, text: String| writeln!(output, "{name:<9} {text}");
        let log = &status.log;
        line("log", format!("{}, system {}", log.log, log.system))?;
        line("timeline", log.timeline.to_string())?;
        line("WAL", format!("{} to {}, last append {:.1} s ago", log.start_lsn, log.end_lsn, log.last_append_seconds))?;
        line("writer", format!("{}, epoch {}", log.writer, log.writer_epoch))?;
        if log.fenced {
            line("fenced", format!("only timeline {} or later may continue: complete the takeover", log.min_timeline))?;
        }
        for backup in &status.backups {
            let reach = if backup.restores { "restores from there to the end" } else { "does not restore to the end" };
            let BackupStatus { id, label, age_seconds, end_lsn, .. } = backup;
            line("backup", format!("{id} {label:?}, {age_seconds:.0} s old, ends at {end_lsn}, {reach}"))?;
        }
        if status.backups.is_empty() {
            line("backup", "none: run `backup`".to_owned())?;
        }
        let Some(server) = &status.server else { return Ok(()) };
        let role = if server.in_recovery { "standby" } else { "primary" };
        line("server", format!("{role}, at {} on timeline {}", server.flushed_lsn, server.timeline))?;
        let commits = match server.namesakes {
            0 if server.synchronous => "wait for the receiver".to_owned(),
            0 => "need not wait for the receiver: run `init`".to_owned(),
            count => format!("need not wait for the receiver: other senders have its name ({count}); run `init`"),
        };
        line("commits", commits)?;
        match status.lag_bytes.zip(status.lag_seconds) {
            Some((bytes, seconds)) => line("lag", format!("{bytes} bytes, {seconds:.1} s"))?,
            None if server.system == log.system => line("lag", "unknown: the server's timeline is fenced".to_owned())?,
            None => line("lag", format!("unknown: the server has system identifier {}", server.system))?,
        }
        let Some(slot) = &server.slot else { return line("slot", format!("{} is missing", self.slot)) };
        let activity = if slot.active {
            "active"
        } else if server.in_recovery {
            "left over on a standby (drop it)"
        } else {
            "inactive"
        };
        let retained = slot.retained_bytes.unwrap_or(0);
        let state = slot.wal_status.as_deref().unwrap_or("none");
        let safe = slot.safe_bytes.map(|bytes| format!(", lost after {bytes} more bytes")).unwrap_or_default();
        line("slot", format!("{}, {activity}, retains {retained} bytes, wal_status {state}{safe}", self.slot))
    }
}
