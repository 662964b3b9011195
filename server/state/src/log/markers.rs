//! The end of a transaction, as a log's leader proposes it.

use quipu_formats::stored::{self, log_command::Command};
use quipu_protocol::batch::Marker;
use quipu_protocol::v1::TransactionKey;

use super::{AppendConditions, AppendError, CommandError, Inner, LogReplica};
use crate::participant::Decision;

impl LogReplica {
    /// Ends a transaction here, even if the disk is nearly full. May be repeated.
    ///
    /// The markers of a commit have its time in all logs, so that a restore to any point in time has all of it or nothing.
    pub async fn write_marker(&self, key: &TransactionKey, decision: Decision) -> Result<(), AppendError> {
        let Inner { group, commands, environment, .. } = &*self.inner;
        let producer = (key.producer_id(), key.producer.unwrap_or_default().epoch);
        let marker = match decision {
            Decision::Commit { at } => Marker { producer, commits: true, timestamp: at },
            Decision::Abort => Marker { producer, commits: false, timestamp: environment.clock.wall() },
        };
        let marker = marker.encode();
        let conditions = AppendConditions { transaction: Some(Box::new(key.clone())), ..AppendConditions::default() };
        match self.append_for(marker.clone(), conditions, None).await {
            Ok(_) | Err(AppendError::TransactionNotOpen) => Ok(()),
            Err(AppendError::Command(CommandError::NoSpace { .. })) => {
                // The queue refuses appends on a full disk. But no trim passes an open transaction, so the marker bypasses it.
                let conditions =
                    vec![stored::AppendConditions { transaction: Some(key.clone()), ..Default::default() }];
                let alone = stored::AppendBatches { batches: vec![marker], conditions, ..Default::default() };
                group.propose(commands.now(Command::Append(alone))).await.map_err(CommandError::from)?;
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}
