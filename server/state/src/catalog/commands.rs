//! Constructors of the catalog's commands.

use bytes::Bytes;
use quipu_formats::stored::catalog_command::Command;
use quipu_formats::{peer, stored};
use quipu_protocol::v1::NodePhase;
use quipu_protocol::{
    ClusterId, ClusterLevel, LogAlteration, LogConfig, LogId, LogName, NodeId, ReplicaId, Timestamp, UserName,
};
use quipu_raft::machine::encode_command;

/// Bootstraps a cluster of the first level. Only the first such command has an effect.
pub fn bootstrap(cluster: ClusterId, founders: Vec<stored::Node>) -> Command {
    bootstrap_at(ClusterLevel::FIRST, cluster, founders)
}

/// Like [`bootstrap`], for a cluster of `level`.
pub fn bootstrap_at(level: ClusterLevel, cluster: ClusterId, founders: Vec<stored::Node>) -> Command {
    Command::BootstrapCluster(stored::BootstrapCluster {
        cluster_id: cluster.get(),
        nodes: founders,
        level: level.get(),
    })
}

/// Raises the cluster's level. `running` has an introduction of each node.
pub fn raise_level<'a>(level: ClusterLevel, running: impl IntoIterator<Item = &'a peer::Introduction>) -> Command {
    let starts = running.into_iter().map(|from| stored::NodeStart { node: from.node, boot: from.boot }).collect();
    Command::RaiseLevel(stored::RaiseLevel { level: level.get(), release: level.first_release().to_owned(), starts })
}

/// Registers the start of a node, with its disk and its address.
pub fn register(from: &peer::Introduction) -> Command {
    Command::RegisterNode(stored::RegisterNode {
        id: from.node,
        address: from.address.clone(),
        incarnation: from.incarnation,
        boot_count: from.boot_count,
        boot: from.boot,
        zone: from.zone.clone(),
        kafka_endpoints: from.kafka_endpoints.clone(),
        replaces_disk: false,
        follows_removal: from.follows_removal,
        version: from.version.clone(),
        supported_levels: from.supported_levels,
    })
}

/// Creates a log, preferably on nodes that are `reachable`.
pub fn create_log(name: &LogName, config: LogConfig, reachable: impl IntoIterator<Item = NodeId>) -> Command {
    create_log_of(None, name, config, reachable)
}

/// Like [`create_log`]. The log counts against the quota of `owner`.
pub fn create_log_of(
    owner: Option<&UserName>,
    name: &LogName,
    config: LogConfig,
    reachable: impl IntoIterator<Item = NodeId>,
) -> Command {
    Command::CreateLog(stored::CreateLog {
        owner: owner.map(UserName::to_string).unwrap_or_default(),
        name: name.as_str().to_owned(),
        config: Some(config),
        reachable: reachable.into_iter().map(NodeId::get).collect(),
    })
}

/// Changes the configuration of the log `log`.
pub fn alter_log(log: LogId, change: LogAlteration) -> Command {
    Command::AlterLog(stored::AlterLog { log: log.get(), change: Some(change) })
}

/// Deletes the log `log`, which has this name.
pub fn delete_log(log: LogId, name: &LogName) -> Command {
    Command::DeleteLog(stored::DeleteLog { log: log.get(), name: name.as_str().to_owned() })
}

/// Allots `count` producer ids.
pub fn allocate_producers(count: u32) -> Command {
    Command::AllocateProducers(stored::AllocateProducers { count })
}

/// Replaces a permanently damaged replica by a new one.
pub fn replace_replica(log: LogId, replica: ReplicaId) -> Command {
    Command::ReplaceReplica(stored::ReplaceReplica { log: log.get(), replica: replica.get() })
}

/// Creates the coordinators, unless they exist, preferably on nodes that are `reachable`.
pub fn create_coordinators(reachable: impl IntoIterator<Item = NodeId>) -> Command {
    let reachable = reachable.into_iter().map(NodeId::get).collect();
    Command::CreateCoordinators(stored::CreateCoordinators { reachable })
}

/// Puts `node` into `phase`. If the node is to be emptied, its replicas and its vote in the catalog go to `reachable`
/// nodes, preferably to `successor`.
pub fn change_node(
    node: NodeId,
    phase: NodePhase,
    successor: Option<NodeId>,
    reachable: impl IntoIterator<Item = NodeId>,
) -> Command {
    Command::ChangeNode(stored::ChangeNode {
        node: node.get(),
        phase: phase.into(),
        successor: successor.map_or(0, NodeId::get),
        reachable: reachable.into_iter().map(NodeId::get).collect(),
    })
}

/// Reports that `node` has left the catalog's voters.
pub fn finish_drain(node: NodeId) -> Command {
    Command::FinishDrain(stored::FinishDrain { node: node.get() })
}

/// Begins a move of `log`: `from` loses its replica, and `to` gets one. With only one of the two, a replica is dropped
/// or added. `bytes` is the size of the log.
pub fn begin_move(log: LogId, from: Option<NodeId>, to: Option<NodeId>, bytes: u64) -> Command {
    let [from, to] = [from, to].map(|node| node.map_or(0, NodeId::get));
    Command::BeginMove(stored::BeginMove { log: log.get(), from, to, bytes, ..Default::default() })
}

/// Gives `log`, which has one replica, two more at once. See [`Move::companion`](super::Move::companion).
pub fn add_two_replicas(log: LogId, nodes: [NodeId; 2], bytes: u64) -> Command {
    let [to, companion] = nodes.map(NodeId::get);
    Command::BeginMove(stored::BeginMove { log: log.get(), to, companion, bytes, ..Default::default() })
}

/// Like [`begin_move`], for a step of the log's reassignment. A log with one replica may get a second new one, on
/// `companion`.
pub fn reassignment_step(
    log: LogId,
    from: Option<NodeId>,
    to: Option<NodeId>,
    companion: Option<NodeId>,
    bytes: u64,
) -> Command {
    let [from, to, companion] = [from, to, companion].map(|node| node.map_or(0, NodeId::get));
    let step = stored::BeginMove { log: log.get(), from, to, companion, bytes, ..Default::default() };
    Command::BeginMove(stored::BeginMove { for_reassignment: true, ..step })
}

/// Like [`begin_move`], for a move that an operator has requested. Balancing then prefers to move other logs.
pub fn move_by_operator(log: LogId, from: NodeId, to: NodeId, bytes: u64) -> Command {
    Command::BeginMove(stored::BeginMove {
        log: log.get(),
        from: from.get(),
        to: to.get(),
        bytes,
        by_operator: true,
        ..Default::default()
    })
}

/// Chooses the nodes of some partitions of one topic, each with its preferred leader first. An empty list of nodes
/// cancels the partition's reassignment or move.
pub fn reassign(targets: impl IntoIterator<Item = (LogId, Vec<NodeId>)>, may_change_replicas: bool) -> Command {
    let mut partitions = Vec::new();
    for (log, nodes) in targets {
        let nodes = nodes.into_iter().map(NodeId::get).collect();
        partitions.push(stored::reassign::Partition { log: log.get(), nodes });
    }
    Command::Reassign(stored::Reassign { partitions, may_change_replicas })
}

/// Reverses the move of `log`. Has no effect unless the move still has this [revision](super::Move::revision).
pub fn cancel_move(log: LogId, revision: u64) -> Command {
    Command::CancelMove(stored::MoveRevision { log: log.get(), revision })
}

/// Reports that the Raft group of `log` now has the voters that its move aims at. Has no effect unless the move still
/// has this `revision`.
pub fn finish_move(log: LogId, revision: u64) -> Command {
    Command::FinishMove(stored::MoveRevision { log: log.get(), revision })
}

/// Encodes a command of the first level, with the time of the proposing leader's clock.
pub fn encode(stamp: Timestamp, command: Command) -> Bytes {
    encode_at(ClusterLevel::FIRST, stamp, command)
}

/// Like [`encode`], for a leader whose node has `level`.
pub fn encode_at(level: ClusterLevel, stamp: Timestamp, command: Command) -> Bytes {
    encode_command(&stored::CatalogCommand { stamp: stamp.get(), level: level.get(), command: Some(command) }).body()
}
