//! Limits of what a node holds: for queues the bounds that the code declares, for tasks a sum over
//! the node's work.
//!
//! ```text
//!   tasks ≤ OWN
//!           + replicas × (A_REPLICA + other members × (A_MEMBER + A_QUESTION))
//!           + peers × A_PEER + logs with retention
//!           + with TLS: OF_SECURITY + nodes × AN_AUDIT_LINK
//!           + connections × A_CONNECTION + requests × A_REQUEST + calls + ENDING
//!           + calls for chunks × A_CHUNK_CALL + searches for routes × A_ROUTE_SEARCH
//!   once calm: no questions, requests, searches or ending tasks, and only the peers' connections
//! ```

use quipu_protocol::{LogId, ReplicaId};
use quipu_raft::Gauge;
use quipu_raft::GroupStatus;

use super::Observation;
use crate::violation::Violation;

// The highest numbers of seeds 40000 to 40149, and a little more. A leak shows by its growth.

/// Tasks of an idle node with a listener for Kafka's clients. A run with one node reaches this number exactly.
const OWN: u64 = 37;
/// Tasks that are just ending: all connections break at once when they are reset.
const ENDING: u64 = 24;
/// 7 workers of openraft, compaction, 3 watchers, the keeper of queues, and the append queue or a coordinator.
const A_REPLICA: u64 = 13;
/// A leader's replication to another member.
const A_MEMBER: u64 = 2;
/// Unanswered requests of a replica to another member, in both rounds of an election. All groups of
/// a node elect at once when another node is lost.
const A_QUESTION: u64 = 2;
/// The links to a peer, with the connections that they have opened.
const A_PEER: u64 = 8;
/// An open connection, and a peer's stream on it.
const A_CONNECTION: u64 = 3;
/// A client's request that is being answered.
const A_REQUEST: u64 = 2;
/// A call that secures chunks, on either side: the call, and the fetch that it causes in the other direction.
const A_CHUNK_CALL: u64 = 3;
/// A search for the route to a peer, and its probes: each of up to three relays gets a channel of its own, with four tasks.
const A_ROUTE_SEARCH: u64 = 1 + 3 * 4;
/// Connections that a peer opens: one for each kind of stream, and one for unary calls.
const CONNECTIONS_OF_A_PEER: u64 = 3;
/// Three tasks of access control, the audit log's retention, and its client and producer.
const OF_SECURITY: u64 = 8;
/// The audit log's client for one node, and that node's connection and stream in the other direction.
const AN_AUDIT_LINK: u64 = 8;

/// The tasks of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tasks {
    /// Number of live tasks.
    pub(crate) alive: u64,
    /// Number of other nodes.
    pub(crate) peers: u64,
    /// Number of logs with retention, each of which has a task for it.
    pub(crate) retention_logs: u64,
    /// Number of replicas that are being started or stopped.
    pub(crate) changing: u64,
    /// Number of clients' calls without an answer. A peer may have forwarded each of them to this
    /// node, which does not count it as a request.
    pub(crate) calls: u64,
    /// Number of peers to which the node is searching a route.
    pub(crate) route_searches: u64,
    /// True if the node uses TLS.
    pub(crate) is_secured: bool,
}

/// Checks that no queue exceeds its bound.
pub(super) fn bounds_hold(observed: &Observation<'_>, violations: &mut Vec<Violation>) {
    for Gauge { name, value, bound } in observed.footprint.iter().filter(|gauge| gauge.is_over()) {
        let details = format!("node {} (boot {}): {name} is {value}, its bound {bound}", observed.node, observed.boot);
        violations.push(Violation::new("bounds-hold", details));
    }
}

/// Checks that a node has no more tasks than its work needs.
pub(super) fn tasks_are_bounded(observed: &Observation<'_>, violations: &mut Vec<Violation>) {
    let of = |name| observed.footprint.iter().find(|gauge| gauge.name == name).map_or(0, |gauge| gauge.value);
    let connections = of("connections");
    let requests = of("requests");
    let needed = base(&observed.replicas, observed.tasks) + connections * A_CONNECTION + requests * A_REQUEST;
    let questions = observed.replicas.iter().map(|(_, _, status)| others(status) * A_QUESTION).sum::<u64>();
    let changing = observed.tasks.changing * (A_REPLICA + observed.tasks.peers * A_MEMBER);
    let bound = needed
        + questions
        + changing
        + observed.tasks.calls
        + (of("chunk-calls") + of("served-chunk-calls")) * A_CHUNK_CALL
        + of("transaction-steps") * A_REQUEST
        + observed.tasks.route_searches * A_ROUTE_SEARCH
        + ENDING;
    let Tasks { alive, peers, .. } = observed.tasks;
    if alive > bound {
        let details = format!(
            "node {} (boot {}) has {alive} tasks; {bound} are what {} replicas, {peers} peers, {connections} \
             connections and {requests} requests need",
            observed.node,
            observed.boot,
            observed.replicas.len()
        );
        violations.push(Violation::new("tasks-are-bounded", details));
    }
}

/// Checks that a node without requests, whose connections were opened anew, has only the tasks of
/// its replicas and peers.
pub(crate) fn tasks_end(node: u64, tasks: Tasks, replicas: &[(LogId, ReplicaId, GroupStatus)]) -> Option<Violation> {
    let Tasks { alive, peers, .. } = tasks;
    let base = base(replicas, tasks) + peers * CONNECTIONS_OF_A_PEER * A_CONNECTION;
    let replicas = replicas.len();
    let details = format!("node {node} has {alive} tasks left; {replicas} replicas and {peers} peers need {base}");
    (alive > base).then(|| Violation::new("tasks-end", details))
}

/// Tasks that depend on replicas and peers only.
fn base(replicas: &[(LogId, ReplicaId, GroupStatus)], tasks: Tasks) -> u64 {
    let replicas = replicas.iter().map(|(_, _, status)| A_REPLICA + others(status) * A_MEMBER);
    let security = if tasks.is_secured { OF_SECURITY + (tasks.peers + 1) * AN_AUDIT_LINK } else { 0 };
    OWN + security + replicas.sum::<u64>() + tasks.retention_logs + tasks.peers * A_PEER
}

fn others(status: &GroupStatus) -> u64 {
    (status.membership.replicas.len() as u64).saturating_sub(1)
}
