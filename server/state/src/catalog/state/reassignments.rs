//! Reassignments: an operator chooses all nodes of a log, and their order.
//!
//! A reassignment is only a goal. The planner reaches it by [moves](super::moves), one at a time.
//!
//! ```text
//!   Reassign to E D C         move              move           reached
//!   wanted: A B C ────────▶ D B C ──────────▶ D E C ─────────▶ E D C
//! ```
//!
//! The target's size becomes the log's number of replicas. So the partitions of a topic can differ in that number.
//!
//! # Invariant
//! The target of a reassignment has as many nodes as its log should have replicas, and all of them are usable. A
//! reassignment ends where it is if another command breaks that, or if its current move is cancelled.

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored;
use quipu_protocol::{ApiError, LogAlteration, LogConfig, LogId, NodeId};

use super::{Catalog, CatalogLog, CatalogNode, Topic};
use crate::catalog::DEFAULT_REPLICAS;
use crate::catalog::changes::Affected;

/// Maximum number of reassignments in progress. It suffices for all partitions of the largest topic.
const MAX_REASSIGNMENTS: usize = 10_000;

/// A reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reassignment {
    /// The chosen nodes. The first one is the preferred leader.
    target: Vec<NodeId>,
    /// The log's nodes before the reassignment. A cancellation makes them the target.
    former_nodes: Vec<NodeId>,
    /// The log's configured number of replicas before the reassignment.
    former_replicas: u32,
}

/// The change that a log's reassignment, or else its move, still has to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relocation {
    /// The nodes that the log will have, the preferred leader first.
    pub target: Vec<NodeId>,
    /// The nodes of `target` that have no complete replica yet.
    pub adding: Vec<NodeId>,
    /// The nodes that will lose their replicas.
    pub removing: Vec<NodeId>,
}

/// The checked request for one partition.
struct Order {
    /// The new reassignment; `None` to cancel a move that belongs to no reassignment.
    reassignment: Option<Reassignment>,
    /// Number of replicas that the partition is to have.
    replicas: u32,
}

impl Catalog {
    /// The nodes to which `log` is being reassigned; `None` if it has no reassignment.
    pub fn target_of(&self, log: &CatalogLog) -> Option<&[NodeId]> {
        // The planner asks this for all logs, and there is rarely a reassignment.
        if self.reassignments.is_empty() || log.is_internal() {
            return None;
        }
        let id = self.names.get(&log.name)?;
        Some(&self.reassignments.get(id)?.target)
    }

    /// The logs that have a reassignment or a move.
    pub fn relocations(&self) -> BTreeMap<LogId, Relocation> {
        let mut relocations = BTreeMap::new();
        for id in self.reassignments.keys().chain(&self.moving) {
            let Some(log) = self.logs.get(id) else { continue };
            let target: Vec<NodeId> = match self.reassignments.get(id) {
                Some(reassignment) => reassignment.target.clone(),
                None => log.staying().map(|place| place.node).collect(),
            };
            let established: Vec<NodeId> = log.established().collect();
            let adding = target.iter().copied().filter(|node| !established.contains(node)).collect();
            let removing = log.wanted.iter().map(|place| place.node).filter(|node| !target.contains(node)).collect();
            relocations.insert(*id, Relocation { target, adding, removing });
        }
        relocations
    }

    /// Checks the nodes that an operator has chosen for `log`. They have to be distinct and usable, and a log that
    /// survives the loss of any zone has to do so afterwards too. Their number may differ from the log's number of
    /// replicas only if `may_change_replicas` is true.
    pub fn check_target(&self, log: &CatalogLog, target: &[NodeId], may_change_replicas: bool) -> Result<(), ApiError> {
        let refuse = |reason: String| Err(ApiError::invalid_argument("placement", reason));
        if log.is_internal() {
            return refuse(format!("{} stays on the voters of the catalog", log.name));
        }
        if target.is_empty() {
            return refuse("expected at least one node".to_owned());
        }
        let mut seen = BTreeSet::new();
        for node in target {
            self.check_active("placement", *node)?;
            if !self.nodes[node].is_usable() {
                return refuse(format!("node {node} is dead or has no disk: start it, or choose another one"));
            }
            if !seen.insert(node) {
                return refuse(format!("node {node} is named twice: expected different nodes"));
            }
        }
        self.check_replicas(log, target.len(), may_change_replicas)?;
        self.check_zones("placement", log, target)
    }

    /// Checks that a reassignment may give `log` this number of `replicas`.
    fn check_replicas(&self, log: &CatalogLog, replicas: usize, may_change: bool) -> Result<(), ApiError> {
        let refuse = |reason: String| Err(ApiError::invalid_argument("replicas", reason));
        let name = &log.name;
        let present = self.replicas_due(log);
        if replicas == present {
            return Ok(());
        }
        if !may_change {
            return refuse(format!("{name} has {present}, and the request does not allow a change to {replicas}"));
        }
        if replicas == 2 && self.active_nodes().count() >= DEFAULT_REPLICAS as usize {
            return refuse(format!("with 2, {name} would stop whenever one of its nodes does: name 3 nodes"));
        }
        Ok(())
    }

    /// Refuses the nodes `after` if `log` would then no longer survive the loss of a zone. The error names `field`.
    pub fn check_zones(&self, field: &str, log: &CatalogLog, after: &[NodeId]) -> Result<(), ApiError> {
        let before: Vec<NodeId> = log.established().collect();
        let (None, Some((zone, count @ 2..))) = (self.fatal_zone(&before), self.fatal_zone(after)) else {
            return Ok(());
        };
        let reason = format!(
            "zone {zone} would have {count} of the {} replicas of {}: choose a node in another zone",
            after.len(),
            log.name
        );
        Err(ApiError::invalid_argument(field, reason))
    }

    /// Begins, replaces or cancels the reassignments of some partitions of a topic. Returns true if that is a change.
    ///
    /// 1. The request for each partition is checked.
    /// 2. Each partition gets its number of replicas and its target. Its move is reversed if it leads away from there.
    /// 3. The topic gets the largest number of replicas that one of its partitions has.
    pub(super) fn reassign(&mut self, command: &stored::Reassign) -> Result<bool, ApiError> {
        let Some(first) = command.partitions.first() else { return Ok(false) };
        let unknown = || ApiError::unknown_log(&format!("with id {}", first.log));
        let (topic, _) = self.topic_of(LogId::new(first.log)).ok_or_else(unknown)?;
        let mut orders = BTreeMap::new();
        for partition in &command.partitions {
            orders.insert(LogId::new(partition.log), self.check_order(&topic, partition, command.may_change_replicas)?);
        }
        let added = orders.keys().filter(|id| !self.reassignments.contains_key(id)).count();
        let total = self.reassignments.len() + added;
        if total > MAX_REASSIGNMENTS {
            return Err(ApiError::too_large("max_reassignments", MAX_REASSIGNMENTS as u64, total as u64));
        }

        let version = self.version;
        let mut has_new_replicas = false;
        for (id, order) in orders {
            has_new_replicas |= self.set_replicas(id, order.replicas);
            match order.reassignment {
                Some(reassignment) => self.set_reassignment(id, reassignment),
                None => self.undo_move(id),
            }
        }
        if has_new_replicas {
            self.set_default_replicas(&topic.partitions, false);
            let replicas = topic.partitions.iter().filter_map(|id| self.logs.get(id)?.config.replicas).max();
            self.topics.replace_config(&topic.name, LogConfig { replicas, ..topic.config });
        }
        Ok(self.version != version)
    }

    /// Checks the request for one partition of `topic`.
    fn check_order(
        &self,
        topic: &Topic,
        request: &stored::reassign::Partition,
        may_change_replicas: bool,
    ) -> Result<Order, ApiError> {
        let id = LogId::new(request.log);
        if self.topic_of(id).is_none_or(|(own_topic, _)| own_topic.id() != topic.id()) {
            return Err(ApiError::unknown_log(&format!("with id {id} in the topic {}", topic.name)));
        }
        let log = &self.logs[&id];
        let configured = log.config.replicas.unwrap_or_default();
        let present = self.reassignments.get(&id).cloned();
        if request.nodes.is_empty() {
            let Some(present) = present else {
                return Ok(Order { reassignment: None, replicas: configured });
            };
            let replicas = present.former_replicas;
            // The cluster may have too few nodes for that number by now.
            self.altered_config(id, LogAlteration { replicas: Some(Some(replicas)), ..LogAlteration::default() })?;
            let way_back = Reassignment { target: present.former_nodes.clone(), ..present };
            return Ok(Order { reassignment: Some(way_back), replicas });
        }
        let target: Vec<NodeId> = request.nodes.iter().copied().map(NodeId::new).collect();
        self.check_target(log, &target, may_change_replicas)?;
        let replicas = u32::try_from(target.len()).unwrap_or(u32::MAX);
        let reassignment = match present {
            Some(present) => Reassignment { target, ..present },
            None => Reassignment { target, former_nodes: log.established().collect(), former_replicas: configured },
        };
        Ok(Order { reassignment: Some(reassignment), replicas })
    }

    /// Sets the number of replicas that the log `id` should have. Returns true if that is a change.
    pub(super) fn set_replicas(&mut self, id: LogId, replicas: u32) -> bool {
        let Some(log) = self.logs.get_mut(&id) else { return false };
        let has_changed = log.set_config(LogConfig { replicas: Some(replicas), ..log.config });
        if has_changed {
            self.changed(Affected::One(id));
        }
        has_changed
    }

    /// Stores the reassignment of the log `id`, unless the log has it or is at its target. Reverses a move of which
    /// no part leads to the target.
    fn set_reassignment(&mut self, id: LogId, reassignment: Reassignment) {
        let log = &self.logs[&id];
        let target = &reassignment.target;
        let is_there = log.moving.is_none() && log.wanted.iter().map(|place| &place.node).eq(target);
        let present = self.reassignments.get(&id);
        if present == Some(&reassignment) || (present.is_none() && is_there) {
            return;
        }
        let leads_away = log.moving.as_ref().is_some_and(|moving| {
            let drops_only_chosen = moving.from.is_none_or(|node| target.contains(&node));
            let adds_other = moving.to.is_none() || moving.targets().any(|node| !target.contains(&node));
            drops_only_chosen && adds_other
        });
        if leads_away {
            self.undo_move(id);
        }
        self.reassignments.insert(id, reassignment);
        self.hand_placed.insert(id);
        self.changed(Affected::One(id));
    }

    /// Cancels the move of the log `id`, unless it has none or that is cancelled already.
    fn undo_move(&mut self, id: LogId) {
        if let Some(moving) = self.logs[&id].moving.as_ref().filter(|moving| !moving.is_cancelled) {
            let named = stored::MoveRevision { log: id.get(), revision: moving.revision };
            self.cancel_move(&named);
        }
    }

    /// Ends the reassignments that the changes after `version` have completed or made impossible. A completed one gives
    /// its log the chosen order of replicas.
    pub(super) fn settle_reassignments(&mut self, version: u64) {
        if self.reassignments.is_empty() {
            return;
        }
        let affected = self.changed_since(version).unwrap_or_else(|| self.reassignments.keys().copied().collect());
        for id in affected {
            let Some(Reassignment { target, .. }) = self.reassignments.get(&id) else { continue };
            let Some(log) = self.logs.get(&id) else {
                self.reassignments.remove(&id);
                continue;
            };
            let is_usable = |node: &NodeId| self.nodes.get(node).is_some_and(CatalogNode::is_usable);
            let is_possible = target.len() == self.replicas_due(log) && target.iter().all(is_usable);
            let is_reached = log.moving.is_none()
                && log.wanted.len() == target.len()
                && target.iter().all(|node| log.replica_on(*node).is_some());
            if is_reached {
                let order = target.clone();
                self.change_places(id, |log| {
                    log.wanted.sort_by_key(|place| order.iter().position(|node| *node == place.node));
                });
            }
            if is_reached || !is_possible {
                self.reassignments.remove(&id);
            }
        }
    }
}

impl Reassignment {
    pub(super) fn to_stored(&self, log: LogId) -> stored::Reassignment {
        let numbers = |nodes: &[NodeId]| nodes.iter().copied().map(NodeId::get).collect();
        stored::Reassignment {
            log: log.get(),
            target: numbers(&self.target),
            former_nodes: numbers(&self.former_nodes),
            former_replicas: self.former_replicas,
        }
    }

    pub(super) fn from_stored(stored: stored::Reassignment) -> (LogId, Self) {
        let nodes = |numbers: Vec<u64>| numbers.into_iter().map(NodeId::new).collect();
        let reassignment = Self {
            target: nodes(stored.target),
            former_nodes: nodes(stored.former_nodes),
            former_replicas: stored.former_replicas,
        };
        (LogId::new(stored.log), reassignment)
    }
}
