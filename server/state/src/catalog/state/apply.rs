//! Applies commands to the catalog.
//!
//! A command either takes full effect, or is refused in its reply and changes nothing. Only a
//! command of a newer version stops the replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quipu_formats::peer::{
    self, CatalogReply, Joined, LogDeleted, ProducersAllocated, Refusal, catalog_reply, refusal,
};
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::access::Quota;
use quipu_protocol::{
    ApiError, BootCount, ClusterId, Incarnation, LogAlteration, LogConfig, LogId, LogName, NodeId, ProducerId,
    ReplicaId, Timestamp, UserName, v1,
};
use quipu_raft::machine::{CompactionPoint, Machine, MachineError, check_rules};
use quipu_storage::journal::EntryId;

use super::placement::Loads;
use crate::catalog::changes::Affected;
use crate::catalog::{
    Actor, COMPACTION_POINT, COORDINATORS, Catalog, CatalogLog, CatalogNode, DEFAULT_REPLICAS, FIRST_ALLOTTED_REPLICA,
    GroupKind, MAX_LOGS, MAX_NODES, MAX_PRODUCER_BLOCK, Place, catalog_voters,
};
use crate::log::next_producer_id;

impl Machine for Catalog {
    type Reply = CatalogReply;

    const COMPACTION_POINT: CompactionPoint = COMPACTION_POINT;

    fn blank(&self) -> Self {
        Self::default()
    }

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<CatalogReply, MachineError> {
        let unreadable = |reason: String| MachineError::new("a command to the catalog", reason);
        let command = stored::CatalogCommand::decode(command.clone())
            .map_err(|error| unreadable(format!("entry {id:?}: {error}")))?;
        check_rules("a command to the catalog", command.rules)?;
        self.time = self.time.max(Timestamp::new(command.stamp));
        let outcome = match command.command {
            Some(Command::BootstrapCluster(bootstrap)) => self.bootstrap_cluster(bootstrap),
            Some(Command::RegisterNode(registration)) => self.register(registration),
            Some(Command::CreateLog(creation)) => self.create_log(creation),
            Some(Command::AlterLog(alteration)) => self.alter_log(&alteration),
            Some(Command::DeleteLog(deletion)) => self.delete_log(&deletion),
            Some(Command::ChangeTopic(change)) => {
                self.change_topic(change).map_or_else(Outcome::Error, Outcome::TopicChanged)
            }
            Some(Command::ImportCluster(import)) => {
                self.import(import).map_or_else(Outcome::Error, |()| Outcome::Done(true))
            }
            Some(Command::SetOwner(change)) => Outcome::Done(self.set_owner(&change)),
            Some(Command::SetStore(change)) => Outcome::Done(self.set_store(change)),
            Some(Command::ReportBackup(report)) => Outcome::Done(self.add_backup(report)),
            Some(Command::AllocateProducers(request)) => self.allocate_producers(request),
            Some(Command::ReplaceReplica(damaged)) => self.replace_replica(&damaged),
            Some(Command::CreateCoordinators(creation)) => self.create_coordinators(&creation),
            Some(Command::ChangeNode(change)) => {
                let changed = self.change_node(&change);
                // The node may have become active again.
                self.grow_default_replicas();
                placed(changed)
            }
            Some(Command::FinishDrain(drain)) => placed(Ok(self.finish_drain(&drain))),
            Some(Command::BeginMove(request)) => placed(self.begin_move(&request, Timestamp::new(command.stamp))),
            Some(Command::CancelMove(named)) => placed(Ok(self.cancel_move(&named))),
            Some(Command::FinishMove(named)) => placed(Ok(self.finish_move(&named))),
            Some(Command::ChangePolicy(change)) => placed(self.change_policy(change)),
            Some(Command::PreferLeader(request)) => placed(Ok(self.prefer_leader(&request))),
            Some(Command::SetDead(report)) => placed(Ok(self.set_dead(&report))),
            Some(Command::SetBalancing(is_balancing)) => placed(Ok(self.set_balancing(is_balancing))),
            Some(Command::ChangeAccess(stored::ChangeAccess {
                request_id,
                user,
                change: Some(change),
                actor,
                actor_key_id,
            })) => {
                let actor = Actor::parse(&actor, &actor_key_id);
                // Not the catalog's time, which a wrong clock may have moved far ahead.
                let applied = Arc::make_mut(&mut self.access).apply(
                    &request_id,
                    actor,
                    &user,
                    change,
                    Timestamp::new(command.stamp),
                );
                if applied.is_ok() {
                    self.changed(Affected::NoLog);
                }
                applied.map_or_else(Outcome::Error, Outcome::AccessChanged)
            }
            Some(Command::ChangeAccess(_)) | None => {
                return Err(unreadable(format!("entry {id:?} holds a command of a newer version")));
            }
        };
        let reply = CatalogReply { version: self.version, outcome: Some(outcome) };
        Ok(reply)
    }

    fn reach(&self) -> u64 {
        self.version
    }

    fn snapshot(&self) -> Bytes {
        self.to_snapshot()
    }

    fn install(&mut self, snapshot: &Bytes) -> Result<(), MachineError> {
        *self = Self::from_snapshot(snapshot)?;
        Ok(())
    }
}

type Outcome = catalog_reply::Outcome;

impl Catalog {
    fn bootstrap_cluster(&mut self, bootstrap: stored::BootstrapCluster) -> Outcome {
        if self.cluster().is_none() {
            self.cluster = ClusterId::new(bootstrap.cluster_id);
            let founders = bootstrap.nodes.into_iter();
            self.nodes = founders.map(|node| (NodeId::new(node.id), CatalogNode::from_stored(node))).collect();
            self.changed(Affected::All);
        }
        Outcome::Done(true)
    }

    fn register(&mut self, registration: stored::RegisterNode) -> Outcome {
        let id = NodeId::new(registration.id);
        let incarnation = Incarnation::new(registration.incarnation);
        if self.cluster().is_none() {
            return refuse(refusal::Reason::NotNow, "the cluster is being founded");
        }
        if registration.id == 0 || registration.id >= FIRST_ALLOTTED_REPLICA || registration.incarnation == 0 {
            return refuse(refusal::Reason::Malformed, "a node is numbered from 1 to 1048575 and has an incarnation");
        }
        if self.has_removed(id, incarnation) {
            return refuse(refusal::Reason::Removed, &format!("node {id} was removed from the cluster"));
        }
        let nodes = self.nodes.len() as u64;
        let outcome = match self.nodes.get_mut(&id) {
            Some(node) if node.incarnation == incarnation => node.started(&registration),
            Some(node) if node.retired.contains(&incarnation) => {
                Err(format!("node {id} has had another disk since this one"))
            }
            Some(_) => {
                self.replace_disk(id, &registration);
                Ok(true)
            }
            None if nodes >= MAX_NODES => {
                return Outcome::Error(ApiError::too_large("max_nodes", MAX_NODES, MAX_NODES + 1));
            }
            None => {
                self.add_node(id, &registration);
                Ok(true)
            }
        };
        match outcome {
            Ok(changed) => {
                self.set_balancing(false);
                self.nodes.entry(id).and_modify(|node| node.kafka_address.clone_from(&registration.kafka_address));
                if self.set_zone(id, &registration.zone) || changed {
                    self.changed(Affected::All);
                }
                let catalog_replica = self.nodes[&id].catalog_replica.get();
                let nodes = self.peers().into_iter();
                let nodes =
                    nodes.map(|peer| peer::NodeAddress { node: peer.node.get(), address: peer.address }).collect();
                let recovered_from = self.origins.iter().map(|origin| origin.cluster.get()).collect();
                Outcome::Joined(Joined { cluster_id: self.cluster.get(), catalog_replica, nodes, recovered_from })
            }
            Err(why) => refuse(refusal::Reason::OlderDisk, &why),
        }
    }

    fn add_node(&mut self, id: NodeId, registration: &stored::RegisterNode) {
        let catalog_replica = self.next_replica();
        let node = CatalogNode {
            address: registration.address.clone(),
            incarnation: Incarnation::new(registration.incarnation),
            boot_count: BootCount::new(registration.boot_count),
            boot: registration.boot,
            catalog_replica,
            catalog_voter: false,
            retired: BTreeSet::new(),
            phase: v1::NodePhase::Active,
            successor: None,
            zone: registration.zone.clone(),
            kafka_address: String::new(),
            is_dead: false,
        };
        self.nodes.insert(id, node);
        self.choose_voters(|_| true, None);
        self.complete_internal_groups();
        self.grow_default_replicas();
    }

    /// Every replica on the old disk gets a new id, so that the node never sends messages, and
    /// above all never votes, under an old one.
    pub(in crate::catalog) fn replace_disk(&mut self, id: NodeId, registration: &stored::RegisterNode) {
        let catalog_replica = self.next_replica();
        if let Some(node) = self.nodes.get_mut(&id) {
            node.retired.insert(node.incarnation);
            node.kafka_address.clear();
            node.address.clone_from(&registration.address);
            node.incarnation = Incarnation::new(registration.incarnation);
            node.boot_count = BootCount::new(registration.boot_count);
            node.boot = registration.boot;
            node.catalog_replica = catalog_replica;
        }
        let mut next = self.next_replica;
        for place in self.logs.values_mut().flat_map(|log| &mut log.wanted).filter(|place| place.node == id) {
            place.replica = ReplicaId::new(next);
            next += 1;
        }
        self.next_replica = next;
    }

    fn create_log(&mut self, creation: stored::CreateLog) -> Outcome {
        let name: LogName = match creation.name.parse() {
            Ok(name) => name,
            Err(error) => return Outcome::Error(ApiError::invalid_argument("log", error)),
        };
        let asked = creation.config.unwrap_or_default();
        if let Some((id, log)) = self.log_named(&name) {
            // A request without a number of replicas agrees with any number.
            let replicas_agree = asked.replicas.is_none() || asked.replicas == log.config.replicas;
            let agree = replicas_agree && LogConfig { replicas: log.config.replicas, ..asked } == log.config;
            return if agree {
                Outcome::LogCreated(v1::CreateLogResponse { log: self.summary(id), created: false })
            } else {
                Outcome::Error(ApiError::log_exists(name.as_str(), log.config))
            };
        }
        let owner: Option<UserName> = creation.owner.parse().ok();
        let checked = self.check_quota(owner.as_ref(), 1).and_then(|()| self.check_no_topic(&name));
        let config = match checked.and_then(|()| self.config(&name, asked)) {
            Ok(config) => config,
            Err(error) => return Outcome::Error(error),
        };
        let created = self.add_log(name.clone(), config, owner, &creation.reachable);
        self.set_default_replicas(&[self.names[&name]], asked.replicas.is_none());
        created
    }

    /// Checks that `owner` may create so many `more` logs.
    pub(super) fn check_quota(&self, owner: Option<&UserName>, more: u64) -> Result<(), ApiError> {
        match owner.and_then(|owner| Some((self.logs_of(owner), self.access.limit(owner, Quota::Logs).amount()?))) {
            Some((logs, limit)) if logs + more > limit => Err(ApiError::quota_exceeded(Quota::Logs.name(), limit)),
            _ => Ok(()),
        }
    }

    /// Completes a requested configuration with defaults, and validates it.
    pub(super) fn config(&self, name: &LogName, asked: LogConfig) -> Result<LogConfig, ApiError> {
        let replicas =
            if name.is_audit() { self.audit_replicas(asked.replicas)? } else { self.replicas(asked.replicas)? };
        if asked.max_batch_bytes.is_none() {
            return Err(ApiError::invalid_argument("max_batch_bytes", "the proposing node has to choose it"));
        }
        asked.check()?;
        asked.check_relations()?;
        if self.count() as u64 >= MAX_LOGS {
            return Err(ApiError::too_large("max_logs", MAX_LOGS, MAX_LOGS + 1));
        }
        Ok(LogConfig { replicas: Some(replicas), ..asked })
    }

    /// Number of replicas of a new log.
    fn replicas(&self, asked: Option<u32>) -> Result<u32, ApiError> {
        let nodes = u32::try_from(self.active_nodes().count()).unwrap_or(u32::MAX);
        let replicas = asked.unwrap_or(DEFAULT_REPLICAS.min(nodes));
        // A founder on a disk that does not exist would never vote.
        let lacking = self.nodes.values().filter(|node| node.is_active() && node.lacks_disk()).count();
        let nodes = nodes.saturating_sub(u32::try_from(lacking).unwrap_or(u32::MAX));
        if replicas > nodes || nodes == 0 {
            return Err(ApiError::too_few_nodes(replicas, nodes));
        }
        Ok(replicas)
    }

    /// Number of replicas of a new audit log.
    fn audit_replicas(&self, asked: Option<u32>) -> Result<u32, ApiError> {
        let voters = u32::try_from(self.voters().count()).unwrap_or(u32::MAX);
        if self.voters().all(|node| self.nodes[&node].lacks_disk()) {
            return Err(ApiError::too_few_nodes(voters.max(1), 0));
        }
        if asked.is_some_and(|asked| asked != voters) {
            let why = format!("the audit log has as many as the catalog has voters, which is {voters}");
            return Err(ApiError::invalid_argument("replicas", why));
        }
        Ok(voters)
    }

    fn alter_log(&mut self, alteration: &stored::AlterLog) -> Outcome {
        let id = LogId::new(alteration.log);
        let config = match self
            .check_no_partition(id, "alter")
            .and_then(|()| self.altered_config(id, alteration.change.unwrap_or_default()))
        {
            Ok(config) => config,
            Err(error) => return Outcome::Error(error),
        };
        let mut changed = self.logs.get_mut(&id).is_some_and(|log| log.set_config(config));
        if let Some(replicas) = alteration.change.and_then(|change| change.replicas) {
            changed |= self.set_default_replicas(&[id], replicas.is_none());
        }
        if changed {
            self.changed(Affected::One(id));
        }
        Outcome::LogAltered(v1::AlterLogResponse { log: self.summary(id), changed })
    }

    pub(super) fn altered_config(&self, id: LogId, change: LogAlteration) -> Result<LogConfig, ApiError> {
        let log = self.logs.get(&id).filter(|log| log.kind == GroupKind::Records);
        let log = log.ok_or_else(|| ApiError::unknown_log(&format!("with id {id}")))?;
        let config = change.applied_to(log.config)?;
        config.check_relations()?;
        if change.restoring.flatten().is_some() {
            return Err(ApiError::invalid_argument("restoring", "a restore fills only new logs"));
        }
        let replicas = match config.replicas {
            asked if asked == log.config.replicas => return Ok(config),
            asked if log.name.is_audit() => self.audit_replicas(asked)?,
            asked => self.replicas(asked)?,
        };
        Ok(LogConfig { replicas: Some(replicas), ..config })
    }

    fn delete_log(&mut self, deletion: &stored::DeleteLog) -> Outcome {
        let id = LogId::new(deletion.log);
        if self.is_deleted(id) {
            return Outcome::LogDeleted(LogDeleted { deleted: false });
        }
        if !self.logs.get(&id).is_some_and(|log| log.kind == GroupKind::Records && log.name.as_str() == deletion.name) {
            return Outcome::Error(ApiError::unknown_log(&deletion.name));
        }
        match self.topic_of(id).filter(|(topic, _)| !topic.is_plain_log) {
            Some((topic, number)) => {
                if let Err(error) = self.replace_partition(&topic, number) {
                    return Outcome::Error(error);
                }
            }
            None => self.remove_log(id),
        }
        Outcome::LogDeleted(LogDeleted { deleted: true })
    }

    pub(super) fn remove_log(&mut self, id: LogId) {
        let Some(log) = self.logs.remove(&id) else { return };
        self.names.remove(&log.name);
        self.loads.remove(&log);
        self.moving.remove(&id);
        self.hand_placed.remove(&id);
        self.owners.remove(id);
        for origin in &mut self.origins {
            origin.logs.remove(&id);
        }
        self.changed(Affected::One(id));
    }

    pub(super) fn add_log(
        &mut self,
        name: LogName,
        config: LogConfig,
        owner: Option<UserName>,
        reachable: &[u64],
    ) -> Outcome {
        let id = self.add_group(GroupKind::Records, name.clone(), config, reachable);
        self.names.insert(name, id);
        self.owners.add(id, owner);
        self.changed(Affected::One(id));
        Outcome::LogCreated(v1::CreateLogResponse { log: self.summary(id), created: true })
    }

    fn add_group(&mut self, kind: GroupKind, name: LogName, config: LogConfig, reachable: &[u64]) -> LogId {
        let reachable = reachable.iter().copied().map(NodeId::new).collect();
        let nodes = if kind == GroupKind::ReaderGroups || name.is_audit() {
            self.place_with_voters(&reachable)
        } else {
            self.place(config.replicas.unwrap_or_default() as usize, &reachable, &Loads::default())
        };
        self.add_group_on(nodes, kind, name, config)
    }

    pub(super) fn add_group_on(
        &mut self,
        nodes: Vec<NodeId>,
        kind: GroupKind,
        name: LogName,
        config: LogConfig,
    ) -> LogId {
        let wanted: Vec<Place> = nodes.into_iter().map(|node| Place { replica: self.next_replica(), node }).collect();
        // A founder on a disk that does not exist would never vote.
        let founders = wanted.iter().copied().filter(|place| !self.nodes[&place.node].lacks_disk()).collect();
        let id = LogId::new(self.next_log);
        self.next_log += 1;
        if kind == GroupKind::ReaderGroups {
            self.coordinators.insert(id);
        }
        let log = CatalogLog {
            kind,
            name,
            config,
            founders,
            wanted,
            moving: None,
            was_tiered: false,
            has_default_replicas: false,
        };
        self.loads.add(&log);
        self.logs.insert(id, Box::new(log));
        id
    }

    /// Creates the coordinators, unless they exist. Their number never changes, because it
    /// determines which of them keeps a reader group.
    fn create_coordinators(&mut self, creation: &stored::CreateCoordinators) -> Outcome {
        if self.nodes.is_empty() {
            return Outcome::Error(ApiError::too_few_nodes(1, 0));
        }
        if self.coordinators.is_empty() {
            let replicas = u32::try_from(self.voters().count()).unwrap_or(u32::MAX);
            // Coordinators have no batches.
            let max_batch_bytes = Some(1 << 10);
            let config = LogConfig { replicas: Some(replicas), max_batch_bytes, ..LogConfig::default() };
            for number in 0..COORDINATORS {
                // Part of the replicated state: all versions have to use the same name.
                let name = format!("registrar-{number}").parse().expect("it is made of a log name's characters");
                self.add_group(GroupKind::ReaderGroups, name, config, &creation.reachable);
            }
            self.changed(Affected::All);
        }
        Outcome::Done(true)
    }

    /// Gives the internal groups a replica on each new voter of the catalog. Those that are being
    /// moved get it by a later move.
    fn complete_internal_groups(&mut self) {
        let voters: Vec<NodeId> = self.voters().collect();
        for id in self.internal_groups() {
            let Some(log) = self.logs.get_mut(&id).filter(|log| log.moving.is_none()) else { continue };
            self.loads.remove(log);
            for node in voters.iter().copied() {
                if log.wanted.len() < voters.len() && log.replica_on(node).is_none() {
                    log.wanted.push(Place { replica: ReplicaId::new(self.next_replica), node });
                    log.config.replicas = Some(log.config.replicas.unwrap_or_default() + 1);
                    self.next_replica += 1;
                }
            }
            self.loads.add(log);
        }
    }

    fn allocate_producers(&mut self, request: stored::AllocateProducers) -> Outcome {
        if !(1..=MAX_PRODUCER_BLOCK).contains(&request.count) {
            let limit = u64::from(MAX_PRODUCER_BLOCK);
            return Outcome::Error(ApiError::too_large("max_producer_block", limit, request.count.into()));
        }
        let first = next_producer_id(ProducerId::new(self.next_producer), self.time).get();
        let Some(next) = first.checked_add(request.count.into()) else {
            return Outcome::Error(ApiError::unavailable("all producer ids have been allotted"));
        };
        self.next_producer = next;
        Outcome::Producers(ProducersAllocated { first, count: request.count, allocated_at: self.time.get() })
    }

    /// Replaces a damaged replica by a new one on the same node. The old id never votes again.
    fn replace_replica(&mut self, damaged: &stored::ReplaceReplica) -> Outcome {
        let next = ReplicaId::new(self.next_replica);
        let log = self.logs.get_mut(&LogId::new(damaged.log));
        let place = log.and_then(|log| log.wanted.iter_mut().find(|place| place.replica.get() == damaged.replica));
        if let Some(place) = place {
            place.replica = next;
            self.next_replica += 1;
            self.changed(Affected::One(LogId::new(damaged.log)));
        }
        Outcome::Done(true)
    }

    /// Founds all coordinators again on the node `here` alone, creating them if there are none. Their
    /// state is lost. An audit log without a replica there is replaced by an empty one, since changes
    /// wait for their records. Not a command: only a recovery calls this.
    pub(in crate::catalog) fn refound_internal_groups(&mut self, here: NodeId) {
        self.create_coordinators(&stored::CreateCoordinators::default());
        let name = LogName::audit();
        let mut groups = self.coordinators();
        let lost = self.log_named(&name).filter(|(_, log)| log.replica_on(here).is_none());
        if let Some((id, config)) = lost.map(|(id, log)| (id, log.config)) {
            self.delete_log(&stored::DeleteLog { log: id.get(), name: name.to_string() });
            self.add_log(name.clone(), config, None, &[]);
            if let Some(new_id) = self.names.get(&name) {
                groups.push(*new_id);
            }
        }
        for id in groups {
            let founder = Place { replica: self.next_replica(), node: here };
            let Some(log) = self.logs.get_mut(&id) else { continue };
            self.loads.remove(log);
            let replicas = log.wanted.len();
            log.wanted.retain(|place| place.node != here);
            log.wanted.insert(0, founder);
            log.wanted.truncate(replicas);
            log.founders = vec![founder];
            self.loads.add(log);
        }
        self.changed(Affected::All);
    }

    pub(super) fn next_replica(&mut self) -> ReplicaId {
        let id = ReplicaId::new(self.next_replica);
        self.next_replica += 1;
        id
    }
}

impl CatalogNode {
    /// Registers another start of the node's current disk. Returns true if other nodes have to act
    /// upon a change. An error is the reason why the disk is not the current one.
    fn started(&mut self, registration: &stored::RegisterNode) -> Result<bool, String> {
        let count = BootCount::new(registration.boot_count);
        let boot = registration.boot;
        if count < self.boot_count || (count == self.boot_count && boot != self.boot && self.boot != 0) {
            return Err(format!(
                "this disk reports {count} starts, and {} were registered: it is an old copy",
                self.boot_count
            ));
        }
        let moved = self.address != registration.address;
        self.address.clone_from(&registration.address);
        self.boot_count = count;
        self.boot = boot;
        Ok(moved)
    }
}

fn placed(changed: Result<bool, ApiError>) -> Outcome {
    changed.map_or_else(Outcome::Error, |changed| Outcome::PlacementChanged(v1::PlacementChanged { changed }))
}

fn refuse(reason: refusal::Reason, message: &str) -> Outcome {
    Outcome::Refusal(Refusal { reason: reason.into(), message: message.to_owned(), leader: 0 })
}

/// The founders of a cluster, for the first command. Their replicas of the catalog have the numbers
/// of the nodes, and the lowest numbers vote.
pub fn bootstrap_nodes(founders: &BTreeMap<NodeId, (Incarnation, String)>) -> Vec<stored::Node> {
    let voters = catalog_voters(founders.len());
    let node = |(position, (id, (incarnation, address))): (usize, (&NodeId, &(Incarnation, String)))| stored::Node {
        id: id.get(),
        address: address.clone(),
        incarnation: incarnation.get(),
        catalog_replica: id.get(),
        catalog_voter: position < voters,
        ..stored::Node::default()
    };
    founders.iter().enumerate().map(node).collect()
}
