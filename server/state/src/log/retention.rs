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

/// Trims the log while this replica leads it, until the group stops. Pauses while no limit is
/// configured.
pub(super) async fn enforce(
    mut settings: watch::Receiver<LogConfig>,
    group: Group<LogMachine>,
    kv: Arc<dyn Kv>,
    (clock, commands, is_due): (Arc<dyn Clock>, Commands, Arc<Notify>),
) {
    let stopped = group.stopped();
    let mut roles = group.watch_roles();
    let mut stopped = std::pin::pin!(stopped);
    loop {
        let due = async {
            if settings.wait_for(|config| Retention::of(config).is_some()).await.is_err() {
                // The settings cannot change any more.
                std::future::pending::<()>().await;
            }
            while !group.leads() && roles.changed().await {}
            let _ = clock.timeout(CHECK_INTERVAL, is_due.notified()).await;
        };
        tokio::select! {
            biased;
            _ = &mut stopped => return,
            () = due => {}
        }
        if !group.leads() {
            continue;
        }
        let config = *settings.borrow();
        match group.view(|log| log.next_trim(&config, commands.clock(), &*kv, group.key())) {
            Ok(None) => {}
            Ok(Some((stamp, trim))) => {
                // Ignores the outcome: the next check trims what is left.
                let trim = commands.at(stamp, Command::Trim(trim), Bytes::new());
                if let Ok(LogReply::Trim(Trimmed { ended, .. })) = group.propose(trim).await {
                    for Hold { cursor, offset, .. } in ended {
                        tracing::warn!(key = %group.key(), cursor, %offset, "a hold ended because it kept more than max_hold_bytes");
                    }
                }
            }
            // On an idle log, nothing else requests the lost rows.
            Err(error) if group.lacks_rows() => {
                tracing::debug!(key = %group.key(), %error, "a log is trimmed once its rows are written again");
            }
            Err(error) => tracing::warn!(key = %group.key(), %error, "a log's retention cannot be checked"),
        }
    }
}
