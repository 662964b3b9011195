//! The actions that permissions allow and deny, and sets of them.

use std::ops::{BitOr, BitOrAssign};
use std::str::FromStr;

use super::ParseError;

/// Something that a user may do.
///
/// The actions [on logs](Self::ON_LOGS) are broad: each includes seeing the log. The actions
/// [on Kafka's resources](Self::ON_RESOURCES) are Kafka's operations, one for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{}", self.name())]
pub enum Action {
    /// Append records, acquire the writer epoch, and use cursors. Kafka calls it Write.
    Append,
    /// Read records and checkpoints, join reader groups, and use cursors.
    Read,
    /// Upload checkpoints. They replace older ones, and may trim the log.
    Checkpoint,
    /// Create the log.
    Create,
    /// Add partitions, and move leaders. On a pattern of logs, also change their configuration.
    Alter,
    /// Delete the log, its checkpoints, or its oldest records.
    Delete,
    /// See the log's name, configuration and offsets. Every other action on a pattern of logs includes it.
    Monitor,
    /// Use the consumer groups of Kafka's clients whose ids match the pattern. Allows nothing on logs.
    Group,
    /// Use the transactional ids that match the pattern. Allows nothing on logs.
    Transact,
    /// All other actions, and granting them to others. On `*`, also managing users and nodes.
    Administer,
    /// See a resource of Kafka. `read`, `append`, `delete` and `alter` include it.
    Describe,
    /// See the settings of a resource of Kafka. `alter-configs` includes it.
    DescribeConfigs,
    /// Change the settings of a resource of Kafka.
    AlterConfigs,
    /// On the cluster: get the id of an idempotent producer.
    IdempotentWrite,
    /// On the cluster: send the requests of Kafka's brokers, as far as Quipu answers them.
    ClusterAction,
    /// All of Kafka's operations on a resource.
    All,
}

impl Action {
    /// The actions of a permission for a [pattern of logs](super::ResourcePattern::Logs).
    pub const ON_LOGS: [Self; 10] = [
        Self::Append,
        Self::Read,
        Self::Checkpoint,
        Self::Create,
        Self::Alter,
        Self::Delete,
        Self::Monitor,
        Self::Group,
        Self::Transact,
        Self::Administer,
    ];

    /// The actions of a permission for topics, consumer groups, transactional ids or the cluster.
    pub const ON_RESOURCES: [Self; 11] = [
        Self::Append,
        Self::Read,
        Self::Create,
        Self::Alter,
        Self::Delete,
        Self::Describe,
        Self::DescribeConfigs,
        Self::AlterConfigs,
        Self::IdempotentWrite,
        Self::ClusterAction,
        Self::All,
    ];

    /// Name on the wire and in commands.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Read => "read",
            Self::Checkpoint => "checkpoint",
            Self::Create => "create",
            Self::Alter => "alter",
            Self::Delete => "delete",
            Self::Monitor => "monitor",
            Self::Group => "group",
            Self::Transact => "transact",
            Self::Administer => "administer",
            Self::Describe => "describe",
            Self::DescribeConfigs => "describe-configs",
            Self::AlterConfigs => "alter-configs",
            Self::IdempotentWrite => "idempotent-write",
            Self::ClusterAction => "cluster-action",
            Self::All => "all",
        }
    }

    /// Returns the actions that a grant of this one on a pattern of logs allows on these logs.
    pub(super) const fn allowed_on_logs(self) -> ActionSet {
        let seeing = ActionSet::of(&[Self::Monitor, Self::Describe, Self::DescribeConfigs]);
        match self {
            Self::Group | Self::Transact => ActionSet::NONE,
            Self::Administer => ActionSet::EVERYTHING,
            Self::Alter => seeing.with(Self::Alter).with(Self::AlterConfigs),
            action => seeing.with(action),
        }
    }

    /// Returns the actions that a grant of this one allows on a resource of Kafka. These are Kafka's implications.
    ///
    /// `monitor` goes with `describe`, because the SDK cannot use a log that it may not monitor.
    pub(super) const fn allowed_on_resources(self) -> ActionSet {
        match self {
            Self::All => ActionSet::of(&Self::ON_RESOURCES).with(Self::Monitor),
            Self::Append | Self::Read | Self::Alter | Self::Delete | Self::Describe => {
                ActionSet::of(&[self, Self::Describe, Self::Monitor])
            }
            Self::AlterConfigs => ActionSet::of(&[self, Self::DescribeConfigs]),
            action => ActionSet::of(&[action]),
        }
    }

    /// Returns the actions that a denial of this one on a pattern of logs forbids on these logs.
    pub(super) const fn denied_on_logs(self) -> ActionSet {
        match self {
            Self::Group | Self::Transact => ActionSet::NONE,
            Self::Administer => ActionSet::EVERYTHING,
            Self::Alter => self.denied_on_resources().with(Self::AlterConfigs),
            Self::Monitor => self.denied_on_resources().with(Self::Describe).with(Self::DescribeConfigs),
            _ => self.denied_on_resources(),
        }
    }

    /// Returns the actions that a denial of this one forbids on a resource of Kafka.
    ///
    /// As in Kafka, a denial implies no other operation. But it closes the ways around it that only Quipu has:
    /// `administer` can do everything, a checkpoint is a write, and `monitor` shows both a log and its settings.
    pub(super) const fn denied_on_resources(self) -> ActionSet {
        let denied = ActionSet::of(&[self, Self::Administer]);
        match self {
            Self::All => ActionSet::EVERYTHING,
            Self::Append => denied.with(Self::Checkpoint),
            Self::Describe | Self::DescribeConfigs => denied.with(Self::Monitor),
            _ => denied,
        }
    }
}

impl FromStr for Action {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let only_on_resources = Self::ON_RESOURCES.into_iter().filter(|action| !Self::ON_LOGS.contains(action));
        let all = Self::ON_LOGS.into_iter().chain(only_on_resources);
        all.clone().find(|action| action.name() == text).ok_or_else(|| {
            let names: Vec<&str> = all.map(Self::name).collect();
            ParseError(format!("unknown action {text:?}: expected {}", names.join(", ")))
        })
    }
}

/// A set of actions, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ActionSet(u32);

impl ActionSet {
    /// The empty set.
    pub const NONE: Self = Self(0);
    pub(super) const EVERYTHING: Self = Self(u32::MAX);

    /// Returns the set of `actions`.
    pub const fn of(actions: &[Action]) -> Self {
        match actions {
            [] => Self::NONE,
            [first, rest @ ..] => Self::of(rest).with(*first),
        }
    }

    /// Returns true if `action` is in the set.
    pub const fn contains(self, action: Action) -> bool {
        self.0 & (1 << action as u32) != 0
    }

    const fn with(self, action: Action) -> Self {
        Self(self.0 | (1 << action as u32))
    }

    pub(super) const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl BitOr for ActionSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for ActionSet {
    fn bitor_assign(&mut self, other: Self) {
        *self = *self | other;
    }
}
