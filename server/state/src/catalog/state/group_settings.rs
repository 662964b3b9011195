//! The settings of Kafka's groups. They are in the catalog because the leader of each partition needs them.
//!
//! The proposer checks names and values. The catalog stores them as texts, so that a later release can add a setting
//! without changing how a command is applied. As in Kafka, settings may precede their group, and outlast it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_formats::stored::{ChangeGroupSettings, GroupSetting, GroupSettings};
use quipu_protocol::{ApiError, ClusterLevel, ConsumerGroupId};

use super::Catalog;
use crate::catalog::changes::Affected;
use crate::share;

/// Maximum number of groups with settings of their own. Users [share](crate::share) it.
const MAX_GROUPS_WITH_SETTINGS: usize = 10_000;

/// The setting with which the dead letters of a share group get the keys, values and headers of their records.
pub const COPY_DEAD_LETTERS: &str = "errors.deadletterqueue.copy.record.enable";

impl Catalog {
    /// The settings that differ from their defaults, by the ids of their groups.
    pub fn group_settings(&self) -> &BTreeMap<String, Arc<GroupSettings>> {
        &self.group_settings
    }

    /// Returns true if the share group `group` has turned [`COPY_DEAD_LETTERS`] on.
    pub fn copies_dead_letters(&self, group: &ConsumerGroupId) -> bool {
        let turns_on = |setting: &GroupSetting| setting.name == COPY_DEAD_LETTERS && setting.value() == "true";
        self.group_settings.get(group.as_str()).is_some_and(|known| known.settings.iter().any(turns_on))
    }

    /// Sets and resets settings of a group. Returns false if they were as requested before.
    pub(super) fn change_group_settings(&mut self, command: ChangeGroupSettings) -> Result<bool, ApiError> {
        if self.level() < ClusterLevel::QUEUES {
            return Err(ApiError::level_too_low("settings of groups", self.level(), ClusterLevel::QUEUES));
        }
        let GroupSettings { group, owner: caller, settings: changes } = command.change.unwrap_or_default();
        let known = self.group_settings.get(&group);
        let before = known.map_or(&[][..], |known| &known.settings);
        let settings = changed_by(if command.replaces_all { &[] } else { before }, changes);
        if settings == before {
            return Ok(false);
        }

        let owner = match known {
            Some(known) => known.owner.clone(),
            None => {
                self.check_room_for_group_settings(&caller)?;
                caller
            }
        };
        if settings.is_empty() {
            self.group_settings.remove(&group);
        } else {
            self.group_settings.insert(group.clone(), Arc::new(GroupSettings { group, owner, settings }));
        }
        self.changed(Affected::NoLog);
        Ok(true)
    }

    /// Adds the settings in a backup, as far as there is room. A group that has settings already keeps them.
    pub(super) fn add_missing_group_settings(&mut self, saved: Vec<GroupSettings>) {
        for settings in saved {
            if self.group_settings.len() < MAX_GROUPS_WITH_SETTINGS {
                self.group_settings.entry(settings.group.clone()).or_insert_with(|| Arc::new(settings));
            }
        }
    }

    pub(super) fn group_settings_to_stored(&self) -> Vec<GroupSettings> {
        self.group_settings.values().map(|settings| GroupSettings::clone(settings)).collect()
    }

    fn check_room_for_group_settings(&self, user: &str) -> Result<(), ApiError> {
        let used = self.group_settings.len();
        let own = self.group_settings.values().filter(|known| !user.is_empty() && known.owner == user).count();
        if share::has_room(MAX_GROUPS_WITH_SETTINGS, used, own, 1) {
            return Ok(());
        }
        let limit = MAX_GROUPS_WITH_SETTINGS.saturating_sub(own);
        Err(ApiError::too_large("groups_with_settings", limit as u64, used as u64 + 1))
    }
}

/// Returns `settings` after `changes`, sorted by name.
fn changed_by(settings: &[GroupSetting], changes: Vec<GroupSetting>) -> Vec<GroupSetting> {
    let mut by_name = BTreeMap::new();
    for setting in settings.iter().cloned().chain(changes) {
        by_name.insert(setting.name.clone(), setting);
    }
    by_name.into_values().filter(|setting| setting.value.is_some()).collect()
}
