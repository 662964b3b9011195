//! Reads and changes the catalog's access rules.

use std::sync::Arc;
use std::time::Duration;

use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::{ApiError, UserName};
use quipu_state::catalog::AccessRules;

use super::RaftNode;
use crate::catalog_client;
use crate::errors::CatalogError;

/// This node's copy of the access rules.
pub struct LocalAccessRules {
    /// The rules.
    pub rules: Arc<AccessRules>,
    /// The rules contain every change that was acknowledged before this time of the node's monotonic clock. `None` if
    /// no such time is known.
    pub as_of: Option<Duration>,
}

impl RaftNode {
    /// Returns true if the node uses TLS, so that its clients have permissions.
    pub fn uses_tls(&self) -> bool {
        self.parts.context.environment().tls.is_some()
    }

    /// Returns the local copy of the access rules; `None` before the node has a catalog.
    pub fn access_rules(&self) -> Option<LocalAccessRules> {
        let catalog = self.parts.catalog.replica()?;
        // The time is read before the rules. The rules are then at least as new as it claims.
        let as_of = catalog.staleness().as_of;
        Some(LocalAccessRules { rules: catalog.view(|catalog| Arc::clone(catalog.access())), as_of })
    }

    /// Waits until the local copy of the catalog has every change that was acknowledged before.
    ///
    /// # Errors
    /// If the catalog's leader does not answer, or the copy lags.
    pub async fn refresh_catalog(&self) -> Result<(), CatalogError> {
        self.parts.catalog.refresh().await
    }

    /// Changes the access rules. The inner result is the catalog's answer: a refusal, or false if
    /// everything was as requested before.
    ///
    /// # Errors
    /// If the catalog's leader does not answer. The change may still take effect.
    pub async fn change_access(&self, change: stored::ChangeAccess) -> Result<Result<bool, ApiError>, CatalogError> {
        match self.parts.catalog.change(Command::ChangeAccess(change)).await? {
            Outcome::AccessChanged(changed) => Ok(Ok(changed)),
            Outcome::Error(error) => Ok(Err(error)),
            other => Err(catalog_client::unexpected(&other)),
        }
    }

    /// Number of existing logs that `user` has created, as far as this node knows.
    pub fn logs_of(&self, user: &UserName) -> u64 {
        self.parts.catalog.view(|catalog| catalog.logs_of(user)).unwrap_or(0)
    }
}
