//! The settings of Kafka's share groups, and the settings of a queue that follow from them.
//!
//! `alter-configs` on a group allows changing them. Two settings act on topics, and so need a further permission of the
//! user who has chosen them: `append` on the dead-letter topic, and `delete` on each topic that the group trims. The
//! group's consumers need neither.

mod table;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use quipu_formats::stored;
use quipu_node::RaftNode;
use quipu_protocol::access::{Action, Resource};
use quipu_protocol::{ClusterLevel, ConsumerGroupId, LogId, LogName, QueueName, UserName, v1};

use super::directory::Directory;
use super::permit::Permit;
use super::upgrades::require_level;
use super::{error_mapping, parse};
use crate::security::Need;

pub(super) use table::Start;
pub(crate) use table::{GROUP_SETTINGS, Setting, Values};

/// The id of a share group, with the name of the queue that the group has in each of its partitions.
#[derive(Clone)]
pub(crate) struct ShareGroupId {
    pub(crate) id: ConsumerGroupId,
    pub(super) queue: QueueName,
}

impl ShareGroupId {
    /// Checks that the caller may perform `action` on the group `id`, and that the cluster's level has share groups.
    pub(crate) async fn open(directory: &Directory, action: Action, id: &str) -> Result<Self, v1::Error> {
        directory.require(Need::ConsumerGroup(action, parse("group", id)?)).await?;
        require_level(&directory.permit, "share groups", ClusterLevel::QUEUES).await?;
        Self::parse(id)
    }

    pub(super) fn parse(id: &str) -> Result<Self, v1::Error> {
        let Ok(queue) = format!("{}{id}", QueueName::SHARE_GROUPS).parse() else {
            let max_bytes = QueueName::MAX_BYTES - QueueName::SHARE_GROUPS.len();
            let reason = format!("the id of a share group has at most {max_bytes} bytes, and no control characters");
            return Err(v1::Error::invalid_argument("group", reason));
        };
        Ok(Self { id: parse("group", id)?, queue })
    }
}

/// The settings of a group, by this node's copy of the catalog.
pub(crate) struct GroupSettings(Option<Arc<stored::GroupSettings>>);

impl GroupSettings {
    pub(crate) fn of(node: &RaftNode, group: &ConsumerGroupId) -> Self {
        Self(node.group_settings(group.as_str()))
    }

    /// The value that somebody has chosen for `setting`; `None` if it has its default.
    pub(crate) fn chosen(&self, setting: Setting) -> Option<&str> {
        self.find(setting)?.value.as_deref()
    }

    /// Time for which a record is locked for a member, in ms.
    pub(crate) fn lock_ms(&self) -> u64 {
        self.number(table::LOCK_DURATION).into()
    }

    /// Returns true if members may renew their locks.
    pub(crate) fn allows_renewals(&self) -> bool {
        self.is_on(table::RENEW)
    }

    /// Time without a heartbeat after which a member is removed, in ms.
    pub(crate) fn session_ms(&self) -> u32 {
        self.number(table::SESSION_TIMEOUT)
    }

    /// Interval of heartbeats, in ms. It is short enough that a member survives the loss of one.
    pub(crate) fn heartbeat_interval_ms(&self) -> u32 {
        self.number(table::HEARTBEAT_INTERVAL).min(self.session_ms() / 3)
    }

    pub(super) fn start(&self) -> Start {
        Start::parse(self.value(table::START)).unwrap_or(Start::Latest)
    }

    /// Returns the settings of a new queue of the group. They lack the two that need a further permission.
    pub(super) fn for_new_queue(&self) -> v1::QueueConfig {
        v1::QueueConfig {
            lock_ms: Some(self.lock_ms()),
            max_attempts: Some(self.number(table::DELIVERY_LIMIT)),
            max_unfinished: Some(self.number(table::MAX_LOCKS)),
            dead_letter_log: Some(String::new()),
            hold: Some(self.is_on(table::HOLD)),
            trim: Some(false),
        }
    }

    /// Returns the settings that the group's queue has to have in the log `name` with this `id`.
    pub(super) fn for_queue_in(&self, node: &RaftNode, id: LogId, name: &LogName) -> v1::QueueConfig {
        v1::QueueConfig {
            dead_letter_log: Some(self.dead_letter_log(node, id)),
            trim: Some(self.is_on(table::TRIM) && may_trim(node, self.user_of(table::TRIM), name)),
            ..self.for_new_queue()
        }
    }

    /// User that has chosen the dead-letter topic; empty without access control.
    pub(super) fn dead_letter_user(&self) -> &str {
        self.user_of(table::DEAD_LETTER_TOPIC)
    }

    /// Returns the log for the dead letters of the partition `source`; empty for none. It is the partition with the same
    /// number, modulo the size of the dead-letter topic.
    fn dead_letter_log(&self, node: &RaftNode, source: LogId) -> String {
        let name = self.value(table::DEAD_LETTER_TOPIC);
        let Some((source_topic, number)) = node.topic_of(source) else { return String::new() };
        // A group that reads its own dead letters would pass them around for ever.
        if name.is_empty() || source_topic.name.as_str() == name {
            return String::new();
        }
        // While the topic is missing, the queue keeps its dead letters, and its description says why.
        let partition = node.topic(name).and_then(|topic| topic.partition(number % topic.count()));
        partition.map_or_else(|| format!("{name}/0"), |(_, log)| log.to_string())
    }

    fn find(&self, setting: Setting) -> Option<&stored::GroupSetting> {
        self.0.as_ref()?.settings.iter().find(|stored| stored.name == setting.name)
    }

    fn user_of(&self, setting: Setting) -> &str {
        self.find(setting).map_or("", |stored| &stored.user)
    }

    /// Returns the value of `setting`. A forged backup may contain an invalid one, which counts as the default.
    fn value(&self, setting: Setting) -> &str {
        let is_valid = |value: &&str| setting.normalized(value).is_ok_and(|normalized| normalized == *value);
        self.chosen(setting).filter(is_valid).unwrap_or(setting.default)
    }

    fn number(&self, setting: Setting) -> u32 {
        self.value(setting).parse().expect("the range of each number is within 32 bits")
    }

    fn is_on(&self, setting: Setting) -> bool {
        self.value(setting) == "true"
    }
}

/// Returns true if `user`, who has turned trimming on, may delete the records of `log`.
fn may_trim(node: &RaftNode, user: &str, log: &LogName) -> bool {
    if !node.uses_tls() {
        return true;
    }
    let Ok(user) = user.parse::<UserName>() else { return false };
    let may_delete = node.view_catalog(|catalog| {
        catalog.access().rights(&user).is_some_and(|rights| rights.allows(Action::Delete, Resource::Log(log)))
    });
    may_delete == Some(true)
}

/// A change of the settings of a group.
pub(crate) struct GroupSettingsChange {
    pub(crate) group: String,
    /// The new values by the names of their settings. `None` resets a setting.
    pub(crate) values: BTreeMap<String, Option<String>>,
    /// True if all other settings are reset.
    pub(crate) replaces_all: bool,
    /// True if the change is only checked.
    pub(crate) is_dry_run: bool,
}

/// Describes the change for its audit record. Only a request that will be refused is truncated.
impl fmt::Display for GroupSettingsChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (name, value) in self.values.iter().take(GROUP_SETTINGS.len()) {
            parts.push(format!("{name:.64}={:.255}", value.as_deref().unwrap_or("default")));
        }
        if self.replaces_all {
            parts.push("all others reset".to_owned());
        }
        if self.is_dry_run {
            parts.push("dry run".to_owned());
        }
        write!(f, "{:.255}: {}", self.group, parts.join(", "))
    }
}

pub(super) async fn change_group_settings(permit: &Permit, change: &GroupSettingsChange) -> Result<(), v1::Error> {
    require_level(permit, "settings of groups", ClusterLevel::QUEUES).await?;
    ShareGroupId::parse(&change.group)?;
    let caller = permit.caller().user().map(ToString::to_string).unwrap_or_default();
    let mut settings = Vec::new();
    for (name, value) in &change.values {
        let setting = Setting::named(name)?;
        let value = value.as_deref().map(|value| setting.normalized(value)).transpose()?;
        if setting.name == table::DEAD_LETTER_TOPIC.name
            && let Some(topic) = value.as_deref().filter(|topic| !topic.is_empty())
        {
            permit.for_need(Need::Topic(Action::Append, parse(name, topic)?)).await?;
        }
        let acts_on_topics = [table::DEAD_LETTER_TOPIC.name, table::TRIM.name].contains(&setting.name);
        let user = if acts_on_topics { caller.clone() } else { String::new() };
        settings.push(stored::GroupSetting { name: name.clone(), value, user });
    }
    if change.is_dry_run {
        return Ok(());
    }

    let command = stored::ChangeGroupSettings {
        change: Some(stored::GroupSettings { group: change.group.clone(), owner: caller, settings }),
        replaces_all: change.replaces_all,
    };
    Box::pin(permit.node().change_group_settings(command)).await.map_err(error_mapping::of_create_log)
}

/// Gives `group` the settings of its restored queue, apart from those that somebody has chosen for it.
///
/// Only the restore of a whole cluster brings the settings of groups along. After any other, the group's first fetch would
/// take the hold and the dead-letter topic from the queue. The group may also read other topics here, so it gets no setting
/// by which they could lose records: no trim, and no number below its default.
pub(super) async fn adopt_settings_of_queue(
    permit: &Permit,
    group: &ConsumerGroupId,
    queue: &v1::QueueConfig,
) -> Result<(), v1::Error> {
    let present = GroupSettings::of(permit.node(), group);
    let dead_letter_topic = queue.dead_letter_log().split('/').next().unwrap_or_default();
    let adopts_topic = !dead_letter_topic.is_empty() && present.chosen(table::DEAD_LETTER_TOPIC).is_none();
    let defaults = GroupSettings(None).for_new_queue();
    let implied = [
        (table::LOCK_DURATION, queue.lock_ms().max(defaults.lock_ms()).to_string()),
        (table::DELIVERY_LIMIT, queue.max_attempts().max(defaults.max_attempts()).to_string()),
        (table::MAX_LOCKS, queue.max_unfinished().max(defaults.max_unfinished()).to_string()),
        (table::HOLD, queue.hold().to_string()),
        (table::DEAD_LETTER_TOPIC, dead_letter_topic.to_owned()),
        // The queue does not know this one. Copies are the choice that loses nothing.
        (table::COPY_RECORDS, adopts_topic.to_string()),
    ];
    let missing =
        implied.into_iter().filter(|(setting, value)| value != setting.default && present.chosen(*setting).is_none());
    let values: BTreeMap<_, _> = missing.map(|(setting, value)| (setting.name.to_owned(), Some(value))).collect();
    if values.is_empty() {
        return Ok(());
    }
    let change = GroupSettingsChange { group: group.to_string(), values, replaces_all: false, is_dry_run: false };
    change_group_settings(permit, &change).await
}
