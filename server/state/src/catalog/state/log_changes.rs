//! Creates, alters and deletes logs.

use quipu_formats::peer::LogDeleted;
use quipu_formats::stored;
use quipu_protocol::access::Quota;
use quipu_protocol::{ApiError, LogAlteration, LogConfig, LogId, LogName, NodeId, ReplicaId, UserName, v1};

use super::placement::Loads;
use super::{Catalog, CatalogLog, GroupKind, Outcome, Place};
use crate::catalog::changes::Affected;
use crate::catalog::{DEFAULT_REPLICAS, MAX_LOGS};

impl Catalog {
    /// Creates a log. It is no error if the log exists with the requested configuration.
    pub(super) fn create_log(&mut self, creation: stored::CreateLog) -> Result<Outcome, ApiError> {
        let name: LogName = creation.name.parse().map_err(|error| ApiError::invalid_argument("log", error))?;
        let requested = creation.config.unwrap_or_default();
        if let Some((id, log)) = self.log_named(&name) {
            // A request without a number of replicas agrees with any number.
            let completed = LogConfig { replicas: requested.replicas.or(log.config.replicas), ..requested };
            if completed != log.config {
                return Err(ApiError::log_exists(name.as_str(), log.config));
            }
            return Ok(Outcome::LogCreated(v1::CreateLogResponse { log: self.summary(id), created: false }));
        }
        // The owner is empty, and so does not parse, for a client without a login.
        let owner: Option<UserName> = creation.owner.parse().ok();
        self.check_quota(owner.as_ref(), 1)?;
        self.check_name_not_owned_by_topic(&name)?;
        let config = self.resolve_config(&name, requested)?;
        let created = self.add_log(name.clone(), config, owner, &creation.reachable);
        self.set_default_replicas(&[self.names[&name]], requested.replicas.is_none());
        Ok(created)
    }

    /// Fails if `added_logs` further logs would exceed the quota of `owner`.
    pub(super) fn check_quota(&self, owner: Option<&UserName>, added_logs: u64) -> Result<(), ApiError> {
        if let Some(owner) = owner
            && let Some(limit) = self.access.limit(owner, Quota::Logs).amount()
            && self.logs_of(owner) + added_logs > limit
        {
            return Err(ApiError::quota_exceeded(Quota::Logs.name(), limit));
        }
        Ok(())
    }

    /// Validates the configuration that was requested for a new log, and fills in the number of replicas. Also fails if
    /// the cluster has the maximum number of logs.
    pub(super) fn resolve_config(&self, name: &LogName, requested: LogConfig) -> Result<LogConfig, ApiError> {
        let replicas =
            if name.is_audit() { self.audit_replicas(requested.replicas)? } else { self.replicas(requested.replicas)? };
        if requested.max_batch_bytes.is_none() {
            return Err(ApiError::invalid_argument("max_batch_bytes", "the proposing node has to choose it"));
        }
        requested.check()?;
        requested.check_relations()?;
        if self.count() as u64 >= MAX_LOGS {
            return Err(ApiError::too_large("max_logs", MAX_LOGS, MAX_LOGS + 1));
        }
        Ok(LogConfig { replicas: Some(replicas), ..requested })
    }

    /// Returns the number of replicas for a log: the requested one, or else the default as far as there are nodes.
    /// Fails if too few nodes can hold a replica.
    fn replicas(&self, requested: Option<u32>) -> Result<u32, ApiError> {
        let nodes = u32::try_from(self.active_nodes().count()).unwrap_or(u32::MAX);
        let replicas = requested.unwrap_or(DEFAULT_REPLICAS.min(nodes));
        // Nodes that have not rejoined since a recovery have no disk, so their replicas could not vote.
        let nodes_without_disk = self.nodes.values().filter(|node| node.is_active() && node.lacks_disk()).count();
        let nodes = nodes.saturating_sub(u32::try_from(nodes_without_disk).unwrap_or(u32::MAX));
        if replicas > nodes || nodes == 0 {
            return Err(ApiError::too_few_nodes(replicas, nodes));
        }
        Ok(replicas)
    }

    /// Returns the number of replicas for the audit log, which is always the number of the catalog's voters.
    fn audit_replicas(&self, requested: Option<u32>) -> Result<u32, ApiError> {
        let voters = u32::try_from(self.voters().count()).unwrap_or(u32::MAX);
        if self.voters().all(|node| self.nodes[&node].lacks_disk()) {
            return Err(ApiError::too_few_nodes(voters.max(1), 0));
        }
        if requested.is_some_and(|requested| requested != voters) {
            let reason = format!("the audit log has as many as the catalog has voters, which is {voters}");
            return Err(ApiError::invalid_argument("replicas", reason));
        }
        Ok(voters)
    }

    /// Changes the configuration of a plain log. A partition can only be changed through its topic.
    pub(super) fn alter_log(&mut self, alteration: &stored::AlterLog) -> Result<Outcome, ApiError> {
        let id = LogId::new(alteration.log);
        let change = alteration.change.unwrap_or_default();
        self.check_no_partition(id, "alter")?;
        let config = self.altered_config(id, change)?;
        let log = self.logs.get_mut(&id).expect("a log with a configuration exists");
        let mut changed = log.set_config(config);
        if let Some(replicas) = change.replicas {
            changed |= self.set_default_replicas(&[id], replicas.is_none());
        }
        if changed {
            self.changed(Affected::One(id));
        }
        Ok(Outcome::LogAltered(v1::AlterLogResponse { log: self.summary(id), changed }))
    }

    /// Returns the valid configuration that `change` would give the log `id`.
    pub(super) fn altered_config(&self, id: LogId, change: LogAlteration) -> Result<LogConfig, ApiError> {
        let log = self.logs.get(&id).filter(|log| log.kind == GroupKind::Records);
        let log = log.ok_or_else(|| ApiError::unknown_log(&format!("with id {id}")))?;
        let config = change.applied_to(log.config)?;
        config.check_relations()?;
        if change.restoring.flatten().is_some() {
            return Err(ApiError::invalid_argument("restoring", "a restore fills only new logs"));
        }
        let replicas = match config.replicas {
            requested if requested == log.config.replicas => return Ok(config),
            requested if log.name.is_audit() => self.audit_replicas(requested)?,
            requested => self.replicas(requested)?,
        };
        Ok(LogConfig { replicas: Some(replicas), ..config })
    }

    /// Deletes a log. The partition of a topic is replaced by an empty one, because a topic has no gaps.
    pub(super) fn delete_log(&mut self, deletion: &stored::DeleteLog) -> Outcome {
        let id = LogId::new(deletion.log);
        if self.is_deleted(id) {
            return Outcome::LogDeleted(LogDeleted { deleted: false });
        }
        let log = self.logs.get(&id).filter(|log| log.kind == GroupKind::Records);
        let has_requested_name = log.is_some_and(|log| log.name.as_str() == deletion.name);
        if !has_requested_name {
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

    /// Removes a log from the catalog and from all its indexes. Does nothing if there is no such log.
    pub(super) fn remove_log(&mut self, id: LogId) {
        self.retire_leader_epoch(id);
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

    /// Adds a log whose name is free, and whose `config` comes from [`Self::resolve_config`].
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

    /// Chooses the nodes for a log or a coordinator, and adds its Raft group. Nodes in `reachable` are preferred.
    pub(super) fn add_group(&mut self, kind: GroupKind, name: LogName, config: LogConfig, reachable: &[u64]) -> LogId {
        let reachable = reachable.iter().copied().map(NodeId::new).collect();
        let nodes = if kind == GroupKind::Coordinator || name.is_audit() {
            self.place_with_voters(&reachable)
        } else {
            self.place(config.replicas.unwrap_or_default() as usize, &reachable, &Loads::default())
        };
        self.add_group_on(nodes, kind, name, config)
    }

    /// Adds the Raft group of a log or a coordinator, with a new replica on each of `nodes`. The first node is the
    /// preferred leader.
    pub(super) fn add_group_on(
        &mut self,
        nodes: Vec<NodeId>,
        kind: GroupKind,
        name: LogName,
        config: LogConfig,
    ) -> LogId {
        let mut wanted = Vec::new();
        for node in nodes {
            wanted.push(Place { replica: self.next_replica(), node });
        }
        // A node that has not rejoined since a recovery cannot be a founder: the group would wait for its vote.
        let founders = wanted.iter().copied().filter(|place| !self.nodes[&place.node].lacks_disk()).collect();
        let id = LogId::new(self.next_log);
        self.next_log += 1;
        if kind == GroupKind::Coordinator {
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
            first_leader_epoch: self.new_leader_epoch(),
        };
        self.loads.add(&log);
        self.logs.insert(id, Box::new(log));
        id
    }

    /// Replaces a damaged replica by a new one on the same node. The old id never votes again.
    pub(super) fn replace_replica(&mut self, damaged: &stored::ReplaceReplica) -> Outcome {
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
}
