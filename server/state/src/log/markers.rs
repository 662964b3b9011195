//! The end of a transaction, as a log's leader proposes it.

use bytes::Bytes;
use quipu_formats::stored::{self, log_command::Command};
use quipu_protocol::batch::Marker;
use quipu_protocol::v1::TransactionKey;
use quipu_raft::types::{BatchOutcome, CommandOutcome};

use super::{AppendConditions, AppendError, Appended, CommandError, Inner, LogReplica, append_queue};
use crate::participant::Decision;

impl LogReplica {
    /// Ends a transaction here, even if the disk is nearly full. May be repeated. Each replica applies the marker in
    /// `LogMachine::append_marker`.
    ///
    /// All markers of a commit carry the time of its decision. So a restore to a point in time has the transaction in
    /// all logs, or in none.
    pub async fn write_marker(&self, key: &TransactionKey, decision: Decision) -> Result<(), AppendError> {
        let producer = (key.producer_id(), key.producer.unwrap_or_default().epoch);
        let marker = match decision {
            Decision::Commit { at } => Marker { producer, commits: true, timestamp: at },
            Decision::Abort => Marker { producer, commits: false, timestamp: self.inner.environment.clock.wall() },
        };
        let marker = marker.encode();
        let conditions = AppendConditions { transaction: Some(Box::new(key.clone())), ..AppendConditions::default() };
        let appended = match self.append_for(marker.clone(), conditions, None).await {
            Err(AppendError::Command(CommandError::NoSpace { .. })) => self.append_past_queue(marker, key).await,
            appended => appended,
        };
        match appended {
            // A transaction that is not open has its marker already, or has no records here. Both count as success, so
            // that a new leader of the coordinator can repeat all markers. The log still remembers such a marker, and
            // refuses writes of the transaction that arrive after it.
            Ok(_) | Err(AppendError::TransactionNotOpen) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Proposes `marker` directly, because the queue refuses appends on a full disk. Only a trim can free space, and no
    /// trim passes an open transaction, so the marker must not wait for space.
    async fn append_past_queue(&self, marker: Bytes, key: &TransactionKey) -> Result<Appended, AppendError> {
        let Inner { group, commands, .. } = &*self.inner;
        let conditions = vec![stored::AppendConditions { transaction: Some(key.clone()), ..Default::default() }];
        let entry = stored::AppendBatches { batches: vec![marker], conditions, ..Default::default() };
        let (mut batches, _): (Vec<BatchOutcome>, Vec<CommandOutcome>) =
            group.outcome_of(commands.now(Command::Append(entry))).await.map_err(CommandError::from)?;
        append_queue::result_of(batches.pop().expect("each batch of an entry has an outcome"), None)
    }
}
