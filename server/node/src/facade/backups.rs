//! The catalog's part in backups and restores.

use prost::Message as _;
use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::stored::{self, catalog_command::Command};
use quipu_protocol::{LogId, Timestamp, UserName, v1};
use quipu_state::catalog::Catalog;

use super::RaftNode;
use crate::catalog_client;
use crate::errors::{CatalogError, CreateLogError};

/// Approximate size of the users in one entry of the catalog.
const USERS_OVERHEAD_BYTES: usize = 1 << 20;

impl RaftNode {
    /// Keeps the queues of `log` from trimming it for a while, so that a backup can copy it.
    pub fn pause_trims_of_queues(&self, log: LogId) {
        let context = &self.parts.context;
        context.config().log.trim_pauses.on_export(log, context.clock().monotonic());
    }

    /// Users, revoked keys and defaults of topics, as the catalog's leader has them.
    ///
    /// # Errors
    /// If it does not answer.
    pub async fn export_cluster(&self) -> Result<stored::ImportCluster, CatalogError> {
        self.parts.catalog.refresh().await?;
        Ok(self.parts.catalog.view(Catalog::export).unwrap_or_default())
    }

    /// Begins a restore: imports the users and settings of a backup that was created at `created_at`.
    ///
    /// # Errors
    /// If `import` is invalid. The call may be repeated.
    pub async fn import_cluster(
        &self,
        mut import: stored::ImportCluster,
        created_at: Timestamp,
    ) -> Result<(), CreateLogError> {
        let environment = self.parts.context.environment();
        // New ids and epochs have to exceed all that the original cluster has issued. They are bounded below by the
        // backup's own number, and by its time in microseconds.
        let lower_bound = import.numbered_after.max(u64::try_from(created_at.get()).unwrap_or(0).saturating_mul(1_000));
        let unissued = |catalog: &Catalog| {
            catalog.unissued_number_after(lower_bound, environment.clock.wall(), &*environment.random)
        };
        let number = self.parts.catalog.view(unissued);
        import.numbered_after = number.unwrap_or(lower_bound);
        for piece in split_by_users(import) {
            match self.parts.catalog.change(Command::ImportCluster(piece)).await? {
                Outcome::Done(_) => {}
                Outcome::Error(error) => return Err(CreateLogError::Refused(error)),
                other => return Err(catalog_client::unexpected(&other).into()),
            }
        }
        Ok(())
    }

    /// The user against whose quota `log` counts, by the local copy of the catalog.
    pub fn owner_of(&self, log: LogId) -> Option<UserName> {
        self.parts.catalog.view(|catalog| catalog.owner_of(log))?
    }

    /// Makes `log` count against the quota of `owner`.
    ///
    /// # Errors
    /// If the catalog's leader does not answer. The call may be repeated.
    pub async fn set_owner(&self, log: LogId, owner: &UserName) -> Result<(), CatalogError> {
        let change = stored::SetOwner { log: log.get(), owner: owner.to_string() };
        self.parts.catalog.change(Command::SetOwner(change)).await?;
        Ok(())
    }

    /// Records that a backup is complete.
    ///
    /// # Errors
    /// If the catalog's leader does not answer. The call may be repeated.
    pub async fn report_backup(&self, report: v1::BackupReport) -> Result<(), CatalogError> {
        self.parts.catalog.change(Command::ReportBackup(report)).await?;
        Ok(())
    }

    /// The reported backups, by the local copy of the catalog.
    pub fn backups(&self) -> Vec<v1::BackupReport> {
        self.parts.catalog.view(|catalog| catalog.backups().to_vec()).unwrap_or_default()
    }

    /// Id of the restore that is filling `log`, and the number after which its epochs continue.
    pub fn restore_of(&self, log: LogId) -> Option<(u64, u64)> {
        self.parts.catalog.view(|catalog| {
            let restore = catalog.logs().get(&log)?.config.restoring?;
            Some((restore, catalog.numbered_after()))
        })?
    }
}

/// Splits `import` by its users and its settings of groups. The first piece has everything else: a key must be revoked
/// before its user exists.
fn split_by_users(mut import: stored::ImportCluster) -> Vec<stored::ImportCluster> {
    let users = import.access.as_mut().map(|rules| std::mem::take(&mut rules.users)).unwrap_or_default();
    let group_settings = std::mem::take(&mut import.group_settings);
    let mut pieces = Vec::new();
    let mut piece = import;
    let mut bytes = 0;
    for user in users {
        if bytes >= USERS_OVERHEAD_BYTES {
            pieces.push(std::mem::take(&mut piece));
            bytes = 0;
        }
        bytes += user.encoded_len();
        piece.access.get_or_insert_default().users.push(user);
    }
    for settings in group_settings {
        if bytes >= USERS_OVERHEAD_BYTES {
            pieces.push(std::mem::take(&mut piece));
            bytes = 0;
        }
        bytes += settings.encoded_len();
        piece.group_settings.push(settings);
    }
    pieces.push(piece);
    pieces
}
