//! Finds logs by name. Reads the local copy, and asks the catalog's leader if the copy may be out of date.

use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogId, LogName, NodeAddress, v1};
use quipu_state::catalog::CatalogLog;

use super::CatalogClient;
use super::changes::unavailable;
use crate::errors::{ChangeLogError, LogLookupError};

/// A log as the catalog lists it.
pub(crate) struct ListedLog {
    pub(crate) id: LogId,
    pub(crate) log: CatalogLog,
    /// The nodes with a replica.
    pub(crate) replicas: Vec<NodeAddress>,
}

impl CatalogClient {
    /// Finds the log `name` in the catalog, and the nodes with a replica of it. If an `id` is
    /// given, only the log with that id counts.
    pub(crate) async fn look_up(&self, name: &LogName, id: Option<LogId>) -> Result<ListedLog, LogLookupError> {
        let has_requested_id = |listed: &ListedLog| id.is_none_or(|id| id == listed.id);
        match self.find_in_copy(name) {
            Some(listed) if has_requested_id(&listed) => return Ok(listed),
            // A newer log has its name now: ids only grow.
            Some(listed) if id.is_some_and(|id| id < listed.id) => return Err(unknown(name)),
            // The log may have been created through another node just now.
            _ => {}
        }
        let refresh = async { self.refresh().await.map_err(|error| error.to_string()) };
        let refreshed = self.shared_refreshes.run_or_share(refresh).await;
        if let Some(listed) = self.find_in_copy(name).filter(has_requested_id) {
            return Ok(listed);
        }
        match refreshed {
            Ok(()) => Err(unknown(name)),
            Err(reason) => Err(LogLookupError::Starting { reason, replicas: Vec::new() }),
        }
    }

    fn find_in_copy(&self, name: &LogName) -> Option<ListedLog> {
        let listed = self.view(|catalog| {
            let (id, log) = catalog.log_named(name)?;
            Some(ListedLog { id, log: log.clone(), replicas: catalog.peers_of(log) })
        });
        let mut listed = listed.flatten()?;
        listed.replicas = self.context.located(listed.replicas);
        Some(listed)
    }

    /// Like [`look_up`](Self::look_up), but only for a log with a replica on this node.
    pub(crate) async fn look_up_local(
        &self,
        name: &LogName,
        id: Option<LogId>,
    ) -> Result<(LogId, Vec<NodeAddress>), LogLookupError> {
        let ListedLog { id, log, replicas } = self.look_up(name, id).await?;
        match log.replica_on(self.context.config().node) {
            Some(_) => Ok((id, replicas)),
            None => Err(LogLookupError::NoReplicaHere { replicas }),
        }
    }

    /// Changes the log `name`, or only the log with this `id` if one is given. `command`
    /// creates the command from the log's id. Returns that id, too.
    pub(crate) async fn change_log(
        &self,
        name: &LogName,
        id: Option<LogId>,
        command: impl Fn(LogId) -> Command,
    ) -> Result<(LogId, Outcome), ChangeLogError> {
        let mut last_tried_id = None;
        loop {
            let id = match self.look_up(name, id).await {
                Ok(listed) => listed.id,
                Err(LogLookupError::Unknown { name }) => return Err(ChangeLogError::Unknown { name }),
                Err(other) => return Err(unavailable(other.to_string()).into()),
            };
            match self.change_log_as(name, command(id)).await {
                Ok(outcome) => return Ok((id, outcome)),
                // The local copy was out of date: the name belongs to another log now, or to
                // none. Ids only grow, so this loop ends.
                Err(ChangeLogError::Unknown { .. }) if last_tried_id != Some(id) => last_tried_id = Some(id),
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends `command`, which contains the id of the log already. `name` is used only for the error if that log is
    /// unknown.
    pub(crate) async fn change_log_as(&self, name: &LogName, command: Command) -> Result<Outcome, ChangeLogError> {
        match self.change(command).await? {
            Outcome::Error(v1::Error { kind: Some(Kind::UnknownLog(_)), .. }) => {
                Err(ChangeLogError::Unknown { name: name.as_str().to_owned() })
            }
            Outcome::Error(error) => Err(ChangeLogError::Refused(error)),
            outcome => Ok(outcome),
        }
    }
}

fn unknown(name: &LogName) -> LogLookupError {
    LogLookupError::Unknown { name: name.as_str().to_owned() }
}
