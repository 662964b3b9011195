//! The part of a catalog that a backup keeps beside logs and topics, and the reports of backups.

use std::sync::Arc;

use quipu_formats::stored;
use quipu_protocol::v1::BackupReport;
use quipu_protocol::{ApiError, LogId, UserName};

use super::Catalog;
use crate::catalog::AccessRules;
use crate::catalog::changes::Affected;

/// Upper bound of `numbered_after`. Readers of JSON represent integers exactly only up to this value.
const MAX_NUMBER: u64 = 1 << 53;

const MAX_BACKUP_REPORTS: usize = 20;

impl Catalog {
    /// The last report of each store and pattern, oldest first. Only the newest `MAX_BACKUP_REPORTS` are kept.
    pub fn backups(&self) -> &[BackupReport] {
        &self.backups
    }

    /// Stores the report of a backup, in place of an earlier one with the same store and pattern. Returns false if
    /// exactly this report is already stored.
    pub(super) fn add_backup(&mut self, report: BackupReport) -> bool {
        if self.backups.contains(&report) {
            return false;
        }
        self.backups.retain(|known| (&known.store, &known.pattern) != (&report.store, &report.pattern));
        self.backups.push(report);
        self.backups.drain(..self.backups.len().saturating_sub(MAX_BACKUP_REPORTS));
        self.changed(Affected::NoLog);
        true
    }

    /// User for whose quota `log` counts; `None` if it has no owner or does not exist.
    pub fn owner_of(&self, log: LogId) -> Option<UserName> {
        self.owners.of(log).cloned()
    }

    /// Sets the owner of a restored log. Returns false if the log does not exist. The owner's quota is not checked,
    /// because the log already exists.
    pub(super) fn set_owner(&mut self, change: &stored::SetOwner) -> bool {
        let log = LogId::new(change.log);
        if !self.logs.contains_key(&log) {
            return false;
        }
        self.owners.add(log, change.owner.parse().ok());
        self.changed(Affected::NoLog);
        true
    }

    /// Highest id, epoch or generation that the original cluster of a restored backup may have issued; 0 without a
    /// restore.
    pub fn numbered_after(&self) -> u64 {
        self.numbered_after
    }

    /// Returns the part of this catalog that a backup keeps beside logs and topics: the access rules without tokens,
    /// the defaults of topics, the settings of groups, and the number after which a restored cluster continues.
    pub fn export(&self) -> stored::ImportCluster {
        let access = self.access.to_stored().map(|rules| stored::AccessRules {
            tokens: Vec::new(),
            applied: Vec::new(),
            ..rules
        });
        stored::ImportCluster {
            numbered_after: self.next_log,
            level: self.level().get(),
            access,
            topic_defaults: super::topics::to_property_list(self.topic_defaults()),
            group_settings: self.group_settings_to_stored(),
        }
    }

    /// Adds the [export](Self::export) of a backup. Users and defaults that this catalog has already stay as they are.
    pub(super) fn import(&mut self, import: stored::ImportCluster) -> Result<(), ApiError> {
        if import.numbered_after > MAX_NUMBER {
            return Err(ApiError::too_large("the largest id", MAX_NUMBER, import.numbered_after));
        }
        let rules = AccessRules::from_stored(import.access.unwrap_or_default())
            .map_err(|error| ApiError::invalid_argument("state", error))?;
        Arc::make_mut(&mut self.access).add_missing(rules);
        self.add_missing_defaults(import.topic_defaults);
        self.add_missing_group_settings(import.group_settings);
        self.numbered_after = self.numbered_after.max(import.numbered_after);
        self.next_log = self.next_log.max(self.numbered_after + 1);
        self.changed(Affected::NoLog);
        Ok(())
    }
}
