//! The end of a transaction, as a log's leader proposes it.

use quipu_formats::stored::{self, log_command::Command};
use quipu_protocol::batch::Marker;
use quipu_protocol::v1::TransactionKey;

use super::{AppendConditions, AppendError, CommandError, Inner, LogReplica};
use crate::participant::Decision;

impl LogReplica {
    /// Ends a transaction here, even if the disk is nearly full. May be repeated.
    ///
    /// All markers of a commit carry the time of its decision. So a restore to a point in time has the transaction in
    /// all logs, or in none.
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
                // The queue refuses appends on a full disk. But only a trim frees space, no trim passes an open
                // transaction, and only the marker ends that transaction. So the marker bypasses the queue.
                let conditions =
                    vec![stored::AppendConditions { transaction: Some(key.clone()), ..Default::default() }];
                let marker_entry = stored::AppendBatches { batches: vec![marker], conditions, ..Default::default() };
                group.propose(commands.now(Command::Append(marker_entry))).await.map_err(CommandError::from)?;
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}
