//! Rules by which the cluster moves replicas without a command, and the state of the balancing.

use std::time::Duration;

use quipu_protocol::v1::PlacementPolicy;
use quipu_protocol::{ApiError, LogId, placement_policy};

use crate::catalog::Catalog;
use crate::catalog::changes::Affected;

/// The checked form of a [`PlacementPolicy`]. A field that is `None` is switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Time for which a node has to be unreachable before its replicas are restored on other nodes.
    pub restore_after: Option<Duration>,
    /// Time for which all nodes have to be up before they are balanced.
    pub balance_after: Option<Duration>,
    /// Bytes per second that each node copies to new replicas.
    pub copy_rate: Option<u64>,
    /// Bytes per second that a node copies for each of its cores while clients append.
    pub busy_copy_rate_per_core: Option<u64>,
}

impl Default for Policy {
    fn default() -> Self {
        Self::of(placement_policy::DEFAULT)
    }
}

impl Policy {
    /// Converts a valid `policy`. A value of 0 switches its rule off.
    fn of(policy: PlacementPolicy) -> Self {
        let unless_off = |value: Option<u64>| value.filter(|value| *value > 0);
        Self {
            restore_after: unless_off(policy.restore_after_ms).map(Duration::from_millis),
            balance_after: unless_off(policy.balance_after_ms).map(Duration::from_millis),
            copy_rate: unless_off(policy.copy_rate),
            busy_copy_rate_per_core: unless_off(policy.busy_copy_rate_per_core),
        }
    }

    /// Returns this policy with the fields that are set in `change`.
    pub(super) fn with(self, change: PlacementPolicy) -> Result<Self, ApiError> {
        placement_policy::check(change)?;
        let old = PlacementPolicy::from(self);
        Ok(Self::of(PlacementPolicy {
            restore_after_ms: change.restore_after_ms.or(old.restore_after_ms),
            balance_after_ms: change.balance_after_ms.or(old.balance_after_ms),
            copy_rate: change.copy_rate.or(old.copy_rate),
            busy_copy_rate_per_core: change.busy_copy_rate_per_core.or(old.busy_copy_rate_per_core),
        }))
    }
}

impl From<Policy> for PlacementPolicy {
    fn from(policy: Policy) -> Self {
        let ms = |delay: Option<Duration>| u64::try_from(delay.unwrap_or_default().as_millis()).ok();
        Self {
            restore_after_ms: ms(policy.restore_after),
            balance_after_ms: ms(policy.balance_after),
            copy_rate: Some(policy.copy_rate.unwrap_or(0)),
            busy_copy_rate_per_core: Some(policy.busy_copy_rate_per_core.unwrap_or(0)),
        }
    }
}

impl Catalog {
    /// The rules that operators have set.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// True while the planner evens out the nodes, and leaderships return to the preferred leaders. Balancing stops
    /// whenever a node starts, changes its phase, or is declared dead or alive.
    pub fn is_balancing(&self) -> bool {
        self.is_balancing
    }

    /// True if an operator has chosen the nodes or the leader of `log`. Balancing prefers to move other logs.
    pub fn is_hand_placed(&self, log: LogId) -> bool {
        self.hand_placed.contains(&log)
    }

    /// Changes the policy. Switching balancing off also stops a balancing that is under way. Returns true if anything
    /// has changed.
    pub(super) fn change_policy(&mut self, change: PlacementPolicy) -> Result<bool, ApiError> {
        let policy = self.policy.with(change)?;
        let mut has_stopped_balancing = false;
        if change.balance_after_ms == Some(0) {
            has_stopped_balancing = self.set_balancing(false);
        }
        let is_new = self.policy != policy;
        if is_new {
            self.policy = policy;
            self.changed(Affected::NoLog);
        }
        Ok(is_new || has_stopped_balancing)
    }

    /// Starts or stops balancing. Returns true if that is a change.
    pub(super) fn set_balancing(&mut self, is_balancing: bool) -> bool {
        let is_new = self.is_balancing != is_balancing;
        if is_new {
            self.is_balancing = is_balancing;
            self.changed(Affected::NoLog);
        }
        is_new
    }
}
