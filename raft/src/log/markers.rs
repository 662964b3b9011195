//! The end of a transaction, as a log's leader proposes it.

use quipu_formats::stored::{self, log_command::Command};
use quipu_protocol::batch::Marker;
use quipu_protocol::v1::TransactionKey;

use super::{AppendConditions, AppendError, CommandError, Inner, LogReplica};

impl LogReplica {
    /// Ends a transaction here, even if the disk is nearly full. May be repeated.
    pub(crate) async fn write_marker(&self, key: &TransactionKey, commits: bool) -> Result<(), AppendError> {
        let Inner { group, commands, environment, .. } = &*self.inner;
        let producer = (key.producer_id(), key.producer.unwrap_or_default().epoch);
        let marker = Marker { producer, commits, timestamp: environment.clock.wall() }.encode();
        let conditions = AppendConditions { transaction: Some(Box::new(key.clone())), ..AppendConditions::default() };
        match self.append_for(marker.clone(), conditions, None).await {
            Ok(_) | Err(AppendError::TransactionNotOpen) => Ok(()),
            Err(AppendError::Command(CommandError::NoSpace { .. })) => {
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
