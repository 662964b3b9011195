//! The task by which a leader proposes the trims that the log's [retention](super::machine::retention) needs.

use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::stored::log_command::Command;
use quipu_protocol::LogConfig;
use quipu_protocol::environment::Clock;
use quipu_raft::group::Group;
use quipu_raft::types::{LogReply, Trimmed};
use quipu_storage::Kv;
use tokio::sync::{Notify, watch};

use super::machine::Retention;
use super::machine::retention::CHECK_INTERVAL;
use crate::log::commands::Commands;
use crate::log::{Hold, LogMachine};

/// Trims one log while its replica leads.
pub(super) struct RetentionTask {
    pub(super) settings: watch::Receiver<LogConfig>,
    pub(super) group: Group<LogMachine>,
    pub(super) kv: Arc<dyn Kv>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) commands: Commands,
    /// Ends the pause before the next check.
    pub(super) is_due: Arc<Notify>,
}

impl RetentionTask {
    /// Runs until the group stops. Pauses while no limit is configured.
    pub(super) async fn run(mut self) {
        let group = self.group.clone();
        let mut stopped = std::pin::pin!(group.stopped());
        let mut roles = group.watch_roles();
        loop {
            let due = async {
                if self.settings.wait_for(|config| Retention::of(config).is_some()).await.is_err() {
                    // The settings cannot change any more.
                    std::future::pending::<()>().await;
                }
                while !group.leads() && roles.changed().await {}
                let _ = self.clock.timeout(CHECK_INTERVAL, self.is_due.notified()).await;
            };
            tokio::select! {
                biased;
                _ = &mut stopped => return,
                () = due => {}
            }
            if group.leads() {
                self.trim_if_due().await;
            }
        }
    }

    async fn trim_if_due(&self) {
        let Self { group, kv, commands, .. } = self;
        let config = *self.settings.borrow();
        match group.view(|log| log.next_trim(&config, commands.clock(), &**kv, group.key())) {
            Ok(None) => {}
            Ok(Some((stamp, trim))) => {
                let trim = commands.at(stamp, Command::Trim(trim), Bytes::new());
                // A failure needs no handling, because the next check trims what is left.
                if let Ok(LogReply::Trim(Trimmed { ended, .. })) = group.propose(trim).await {
                    for Hold { cursor, offset, .. } in ended {
                        tracing::warn!(key = %group.key(), cursor, %offset, "a hold ended because it kept more than max_hold_bytes");
                    }
                }
            }
            // Kv has lost the rows. Calling `lacks_rows` requests them again, which nothing else does on an idle log.
            Err(error) if group.lacks_rows() => {
                tracing::debug!(key = %group.key(), %error, "a log is trimmed once its rows are written again");
            }
            Err(error) => tracing::warn!(key = %group.key(), %error, "a log's retention cannot be checked"),
        }
    }
}
