//! The settings of Kafka's groups, which the catalog stores.

use std::sync::Arc;

use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;

use super::RaftNode;
use crate::catalog_client;
use crate::errors::CreateLogError;

impl RaftNode {
    /// The settings of `group` by the local copy of the catalog; `None` if all of them have their defaults.
    pub fn group_settings(&self, group: &str) -> Option<Arc<stored::GroupSettings>> {
        self.parts.catalog.view(|catalog| catalog.group_settings().get(group).cloned())?
    }

    /// Sets and resets settings of a group.
    ///
    /// # Errors
    /// If the catalog refuses the change, or its leader does not answer. The call may be repeated.
    pub async fn change_group_settings(&self, change: stored::ChangeGroupSettings) -> Result<(), CreateLogError> {
        match self.parts.catalog.change(Command::ChangeGroupSettings(change)).await? {
            Outcome::Done(_) => Ok(()),
            Outcome::Error(error) => Err(CreateLogError::Refused(error)),
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }
}
