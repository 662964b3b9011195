//! Cached addresses of a cluster's nodes, and of the leaders of logs and reader groups.
//!
//! Entries may be outdated. A wrong one costs an attempt, but never causes a wrong answer: the node
//! that receives a request checks whether it is the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_protocol::{LogName, NodeId, ReaderGroupName, TransactionalId, v1};

/// Maximum number of cached leaders, of logs and reader groups together.
const MAX_LEADERS: usize = 10_000;
/// Maximum number of cached nodes.
const MAX_NODES: usize = 1_024;
/// Time for which a node is tried last after it has left a request unanswered.
const AVOIDED_FOR: Duration = Duration::from_secs(10);

/// The node that a request needs.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// Any node. If it cannot answer, it names others.
    Any,
    /// The leader of this log.
    Leader(LogName),
    /// Any node, preferably a follower: the cached leader of this log is tried last.
    Follower(LogName),
    /// The coordinator of this reader group.
    Coordinator(ReaderGroupName),
    /// The coordinator of the writer sessions with this shard.
    Shard(u32),
    /// The coordinator of this transactional id.
    Transaction(TransactionalId),
    /// This node.
    Node(NodeId),
}

/// A log, reader group, transactional id or shard, whose leader can be cached.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LeaderKey {
    Log(LogName),
    ReaderGroup(ReaderGroupName),
    Transaction(TransactionalId),
    Shard(u32),
}

impl Target {
    /// Returns the key of the leader that is needed; `None` if none is.
    fn leader_key(&self) -> Option<LeaderKey> {
        match self {
            Self::Leader(log) => Some(LeaderKey::Log(log.clone())),
            Self::Coordinator(group) => Some(LeaderKey::ReaderGroup(group.clone())),
            Self::Transaction(id) => Some(LeaderKey::Transaction(id.clone())),
            Self::Shard(shard) => Some(LeaderKey::Shard(*shard)),
            Self::Any | Self::Follower(_) | Self::Node(_) => None,
        }
    }

    /// Returns true if the caller has chosen one node, so that no other node may answer instead.
    pub(super) const fn is_chosen(&self) -> bool {
        matches!(self, Self::Node(_))
    }
}

pub(super) struct Directory {
    bootstrap: Vec<String>,
    nodes: BTreeMap<NodeId, String>,
    leaders: BTreeMap<LeaderKey, String>,
    /// Addresses that have not answered, and the times until which they are avoided.
    silent: BTreeMap<String, Duration>,
}

impl Directory {
    pub(super) fn new(bootstrap: Vec<String>) -> Self {
        Self { bootstrap, nodes: BTreeMap::new(), leaders: BTreeMap::new(), silent: BTreeMap::new() }
    }

    /// Returns the addresses to try. If `target` needs a leader, the cached leader comes first. The other addresses are
    /// rotated by `turn`, which spreads requests over the nodes.
    pub(super) fn candidates(&self, target: &Target, turn: u64) -> Vec<String> {
        if let Target::Node(node) = target {
            return self.nodes.get(node).cloned().into_iter().collect();
        }
        let mut known: Vec<&String> = self.nodes.values().collect();
        let not_yet_named: Vec<&String> = self.bootstrap.iter().filter(|address| !known.contains(address)).collect();
        known.extend(not_yet_named);
        let count = known.len().max(1) as u64;
        known.rotate_left(usize::try_from(turn % count).unwrap_or(0));
        if let Target::Follower(log) = target {
            let leader = self.leaders.get(&LeaderKey::Log(log.clone()));
            known.sort_by_key(|address| Some(*address) == leader);
        }
        let leader = target.leader_key().and_then(|key| self.leaders.get(&key));
        let others = known.into_iter().filter(|address| Some(*address) != leader);
        leader.into_iter().chain(others).cloned().collect()
    }

    /// Same as [`candidates`](Self::candidates), with silent nodes last. Otherwise a client would wait for such a node
    /// once for each of its logs.
    pub(super) fn responsive_first(&mut self, target: &Target, turn: u64, now: Duration) -> Vec<String> {
        self.silent.retain(|_, until| now < *until);
        let mut candidates = self.candidates(target, turn);
        candidates.sort_by_key(|address| self.silent.contains_key(address));
        candidates
    }

    /// Records that `address` has left a request unanswered, so that it is tried last for a while.
    pub(super) fn on_silence(&mut self, address: &str, now: Duration) {
        self.silent.insert(address.to_owned(), now + AVOIDED_FOR);
    }

    pub(super) fn on_success(&mut self, target: &Target, address: &str) {
        self.silent.remove(address);
        self.set_leader(target, address);
    }

    /// Replaces the cached nodes by the nodes in `status`, unless it lists none.
    pub(super) fn on_status(&mut self, status: &v1::StatusResponse) {
        if status.nodes.is_empty() {
            return;
        }
        let nodes = status.nodes.iter().take(MAX_NODES).filter(|node| !node.address.is_empty());
        self.nodes = nodes.map(|node| (NodeId::new(node.id), node.address.clone())).collect();
    }

    /// Returns the addresses of all nodes except the one at `address`. The result is empty if no known node has that
    /// address, since `address` may then be an alias of any node.
    pub(super) fn other_nodes(&self, address: &str) -> Vec<String> {
        let others: Vec<String> = self.nodes.values().filter(|other| *other != address).cloned().collect();
        if others.len() < self.nodes.len() { others } else { Vec::new() }
    }

    pub(super) fn has_nodes(&self) -> bool {
        !self.nodes.is_empty()
    }

    pub(super) fn address_of(&self, node: NodeId) -> Option<String> {
        self.nodes.get(&node).cloned()
    }

    /// Caches `address` as the leader that `target` needs. Ignored if it needs none.
    pub(super) fn set_leader(&mut self, target: &Target, address: &str) {
        let Some(key) = target.leader_key() else { return };
        if self.leaders.get(&key).is_some_and(|known| known == address) {
            return;
        }
        if self.leaders.len() >= MAX_LEADERS {
            self.leaders.pop_first();
        }
        self.leaders.insert(key, address.to_owned());
    }

    /// Removes `address` from the cache after it has turned out not to be the leader.
    pub(super) fn remove_leader(&mut self, target: &Target, address: &str) {
        let Some(key) = target.leader_key() else { return };
        if self.leaders.get(&key).is_some_and(|known| known == address) {
            self.leaders.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory() -> (Directory, LogName) {
        let mut directory = Directory::new(vec!["b:1".into(), "n:2".into()]);
        let node = |id, address: &str| v1::NodeStatus { id, address: address.into(), ..Default::default() };
        let nodes = vec![node(1, "n:1"), node(2, "n:2"), node(3, "n:3")];
        directory.on_status(&v1::StatusResponse { nodes, ..Default::default() });
        (directory, "orders".parse().expect("a name"))
    }

    #[test]
    fn leader_is_the_first_candidate_and_each_address_occurs_once() {
        let (mut directory, log) = directory();
        assert_eq!(directory.candidates(&Target::Any, 0), ["n:1", "n:2", "n:3", "b:1"]);
        assert_eq!(directory.candidates(&Target::Any, 6), ["n:3", "b:1", "n:1", "n:2"]);
        directory.set_leader(&Target::Leader(log.clone()), "n:3");
        assert_eq!(directory.candidates(&Target::Leader(log.clone()), 0), ["n:3", "n:1", "n:2", "b:1"]);
        assert_eq!(directory.candidates(&Target::Follower(log.clone()), 2), ["b:1", "n:1", "n:2", "n:3"]);
        directory.remove_leader(&Target::Leader(log.clone()), "n:1");
        assert_eq!(directory.candidates(&Target::Leader(log.clone()), 0)[0], "n:3", "another one was meant");
        directory.remove_leader(&Target::Leader(log.clone()), "n:3");
        assert_eq!(directory.candidates(&Target::Leader(log), 0)[0], "n:1");
    }

    #[test]
    fn target_node_has_no_fallback_address() {
        let (directory, _) = directory();
        assert_eq!(directory.candidates(&Target::Node(NodeId::new(2)), 1), ["n:2"]);
        assert!(directory.candidates(&Target::Node(NodeId::new(9)), 1).is_empty());
    }

    #[test]
    fn silent_node_is_tried_last_until_it_answers_or_time_has_passed() {
        let mut directory = Directory::new(vec!["a".to_owned(), "b".to_owned()]);
        directory.on_silence("a", Duration::ZERO);
        assert_eq!(directory.responsive_first(&Target::Any, 0, AVOIDED_FOR / 2), ["b", "a"]);
        assert_eq!(directory.responsive_first(&Target::Any, 0, AVOIDED_FOR), ["a", "b"]);
        directory.on_silence("a", AVOIDED_FOR);
        directory.on_success(&Target::Any, "a");
        assert_eq!(directory.responsive_first(&Target::Any, 0, AVOIDED_FOR), ["a", "b"]);
    }
}
