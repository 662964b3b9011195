//! Gives a new node its cluster. It creates one together with all other nodes, or joins one.
//!
//! ```text
//!   IDENTITY names a cluster? ── yes ─▶ take part in it, unless its peers
//!        │                              belong to another one (`cluster_check`)
//!        ▼ no
//!   an address to join? ─── yes ─▶ ask its `seeds` until one has a cluster, or until a `permit` comes
//!        ▼ no
//!   ask every listed peer for its introduction
//!        ├ one has a cluster, with this very disk as a founder ─▶ take part as a founder
//!        ├ one has a cluster ────────────────────▶ join it, with new replica ids
//!        ├ all are new and list the same nodes ──▶ create a cluster, with a `permit` if that is needed
//!        ├ none is listed, and a cluster calls ──▶ end
//!        └ one is silent, or lists other nodes ──▶ ask again
//! ```
//!
//! # Invariant
//! Only nodes that are all new create a cluster (invariant 7 of the architecture). A node that
//! lost its disk finds peers that know the cluster, or waits for them. It never creates a
//! second one. A decision is durable before it takes effect, and all founders decide the same:
//! the cluster's id and its founders are computed from their introductions.
//!
//! A node that lists no peers has nobody to ask. Its cluster may have grown since the list was
//! written, so it first waits for calls of members.
//!
//! Invariant: A replica is initialized once. An empty disk gets new replica ids, and never votes under the old ones. A
//! disk that is older than its peers remember is refused.

mod cluster_check;
mod old_disk;
mod permit;
mod seeds;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::Duration;

use cluster_check::MERGE;
use quipu_formats::peer::refusal::Reason;
use quipu_formats::peer::{self, Founder, Introduction, JoinReply, Joined, Refusal, join_reply};
use quipu_formats::stored;
use quipu_protocol::{ClusterId, ClusterLevel, Incarnation, NodeId};
use quipu_state::catalog::bootstrap_nodes;
use quipu_storage::identity::{self, EMPTIED_FILE};
use seeds::Answer;

use crate::context::NodeContext;
use crate::errors::Fatal;

pub(crate) use cluster_check::{check_caller, check_peer_clusters, wait_for_peer};
pub(crate) use old_disk::{check_disk, check_not_refused, forget_refusal, watch_for_removal};
pub(crate) use permit::create_on_request;

/// Pause before the peers are asked again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Pause before the next request while the node waits for an operator, which may take days.
const OPERATOR_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A peer that does not answer within this time counts as silent.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// Longest time for the catalog's leader to add a node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(6);

/// Longest wait while the node's former disk still answers.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between two log messages about the wait.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Incarnation and address of each node that creates the cluster.
type Founders = BTreeMap<NodeId, (Incarnation, String)>;

/// Next step of a node without a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Decision {
    /// Take part in this cluster as one of its founders. It begins at `level`.
    Create { cluster: ClusterId, founders: Founders, level: ClusterLevel },
    /// Ask the node at this address to be added to its cluster.
    Join { via: NodeId, address: String },
    /// Ask again. The reason says what is missing.
    Wait { reason: String },
    /// Ask again. The peers belong to several clusters, so an operator has to decide.
    Divided { reason: String },
}

/// Result of one round of questions.
struct Inquiry {
    decision: Decision,
    /// Errors of the calls to silent peers, for the operator.
    failures: Vec<String>,
}

/// Returns once the node has a cluster, and its IDENTITY file names it.
pub(crate) async fn find_cluster(context: &NodeContext) -> Result<(), Fatal> {
    create_or_join(context).await?;
    context.progress().report_no_cluster(None);
    if let Err(error) = context.disk().remove(EMPTIED_FILE)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, file = EMPTIED_FILE, "cannot delete the mark of an emptied data directory");
    }
    Ok(())
}

/// Repeats these steps until the node has a cluster:
///
/// 1. It asks all seeds, or all listed peers, and decides by their answers.
/// 2. It creates the cluster, or asks to be added to it.
/// 3. If neither is possible yet, it reports the reason and pauses.
async fn create_or_join(context: &NodeContext) -> Result<(), Fatal> {
    let members = context.config().members();
    let clock = context.clock();
    let seed = context.config().bootstrap.join.as_deref();
    let is_alone = members.len() == 1 && seed.is_none();
    let mut in_use_since = None;
    let mut logged_at = None;
    let mut round: u64 = 0;
    while context.peers().cluster().is_none() {
        let Inquiry { decision, failures } = match seed {
            Some(name) => seeds::ask(context, name, round).await,
            None => ask_listed_peers(context, &members, round).await,
        };
        context.progress().report_foreign_peers(foreign_peers(&decision));
        let mut pause = RETRY_DELAY;
        let reason = match decision {
            Decision::Create { cluster, founders, level } => {
                if is_alone {
                    wait_for_callers(context).await?;
                }
                return create_cluster(context, cluster, &founders, level);
            }
            Decision::Join { via, address } => {
                match join(context, via, &address).await? {
                    JoinOutcome::Joined(joined) => return record_join(context, joined),
                    JoinOutcome::NotNow(reason) => format!("node {via} cannot add this node yet: {reason}"),
                    JoinOutcome::NeedsOperator(reason) => {
                        pause = OPERATOR_RETRY_DELAY;
                        reason
                    }
                    JoinOutcome::DiskInUse(reason) => {
                        // A process that is about to end still answers.
                        let since = *in_use_since.get_or_insert_with(|| clock.monotonic());
                        if clock.monotonic().saturating_sub(since) >= IN_USE_TIMEOUT {
                            return Err(Fatal::Refused { by: via, reason });
                        }
                        reason
                    }
                }
            }
            Decision::Wait { reason } | Decision::Divided { reason } => reason,
        };
        if logged_at.is_none_or(|logged_at| clock.monotonic() >= logged_at + LOG_INTERVAL) {
            logged_at = Some(clock.monotonic());
            let silent = failures.join("; ");
            tracing::info!(node = context.config().node.get(), %reason, silent, "waiting for a cluster");
        }
        context.progress().report_no_cluster(Some(reason));
        round += 1;
        clock.sleep(pause).await;
    }
    Ok(())
}

/// Waits for the founding delay, and fails if a member of a cluster calls meanwhile. That shows that this node has lost
/// its disk, and must not create a second cluster.
async fn wait_for_callers(context: &NodeContext) -> Result<(), Fatal> {
    let delay = context.config().bootstrap.founding_delay;
    if delay.is_zero() {
        return Ok(());
    }
    match context.clock().timeout(delay, context.peers().first_caller()).await {
        Ok(Introduction { node, cluster_id, address, .. }) => {
            Err(Fatal::Expected { cluster: ClusterId::new(cluster_id), by: NodeId::new(node), address })
        }
        Err(_) => Ok(()),
    }
}

/// Asks every other listed node for its introduction, and decides by the answers.
async fn ask_listed_peers(context: &NodeContext, members: &BTreeMap<NodeId, String>, round: u64) -> Inquiry {
    let others = members.iter().filter(|(node, _)| !context.is_me(**node));
    let calls = others.map(|(node, address)| async move {
        let answer = context.peers().hello(*node, address, HELLO_TIMEOUT).await;
        (*node, address, answer)
    });
    let mut answers = BTreeMap::new();
    let mut failures = Vec::new();
    for (node, address, answer) in futures_util::future::join_all(calls).await {
        if let Err(error) = &answer {
            failures.push(format!("node {node} at {address}: {error}"));
        }
        answers.insert(node, answer.ok());
    }
    let are_all_new = answers.values().flatten().all(|answer| answer.cluster_id == 0);
    let mut decision = decide(&context.peers().me(), &answers, round);
    // A founder of a cluster that exists already needs no permit.
    let is_new_cluster = are_all_new && matches!(decision, Decision::Create { .. });
    let missing_permit = permit::why_not_found(context);
    if is_new_cluster && let Some(reason) = missing_permit {
        decision = wait(reason);
    }
    Inquiry { decision, failures }
}

/// Returns the message for the operator if the peers belong to several clusters.
fn foreign_peers(decision: &Decision) -> Option<String> {
    match decision {
        Decision::Divided { reason } => Some(reason.clone()),
        _ => None,
    }
}

/// Decides on the basis of the other nodes' answers, each under the number by which the node is
/// listed. A silent node has `None`.
///
/// 1. The node waits if an address belongs to another node or cluster than is listed, or the peers have several clusters.
/// 2. If the peers have one cluster, the node takes part in it: as a founder if they name this disk as one.
/// 3. Otherwise it creates a cluster, once all peers have answered, list the same nodes, and support the same levels.
fn decide(me: &Introduction, answers: &BTreeMap<NodeId, Option<Introduction>>, round: u64) -> Decision {
    for (node, answer) in answers {
        if let Some(answer) = answer.as_ref().filter(|answer| answer.node != node.get()) {
            return wait(format!("node {node} is listed with the address of node {}", answer.node));
        }
        if let Some(difference) = answer.as_ref().and_then(|answer| other_cluster_name(me, answer)) {
            return wait(difference);
        }
    }
    let answered = || answers.iter().filter_map(|(node, answer)| Some((*node, answer.as_ref()?)));
    let listed_address = |node: NodeId| me.configured.iter().find(|listed| listed.node == node.get());
    let mut at_listed_addresses = Vec::new();
    for (node, from) in answered() {
        let address = listed_address(node).map_or(&from.address, |listed| &listed.address);
        at_listed_addresses.push(Answer { address: address.clone(), from: from.clone() });
    }
    if let Some(decision) = decide_among_members(me, &at_listed_addresses, round) {
        return decision;
    }
    if let Some((silent, _)) = answers.iter().find(|(_, answer)| answer.is_none()) {
        return wait(format!("node {silent} does not answer"));
    }
    if let Some((other, _)) = answered().find(|(_, answer)| answer.configured != me.configured) {
        return wait(format!("node {other} lists other nodes for the new cluster"));
    }
    if let Some(difference) = answered().find_map(|(_, answer)| other_levels(me, answer)) {
        return wait(difference);
    }
    let mut founders = Founders::new();
    for (node, answer) in answered() {
        founders.insert(node, (Incarnation::new(answer.incarnation), answer.address.clone()));
    }
    founders.insert(NodeId::new(me.node), (Incarnation::new(me.incarnation), me.address.clone()));
    Decision::Create { cluster: cluster_id(&founders), founders, level: highest_level(me) }
}

/// Decides by those `answers` that name a cluster; `None` if there is none.
///
/// Each `round` asks another member to add this node, because one of them may be cut off from the others.
fn decide_among_members(me: &Introduction, answers: &[Answer], round: u64) -> Option<Decision> {
    let members: Vec<&Answer> = answers.iter().filter(|answer| answer.from.cluster_id != 0).collect();
    let turn = round.checked_rem(members.len() as u64)?;
    let chosen = members[usize::try_from(turn).ok()?];
    let clusters: BTreeSet<u64> = members.iter().map(|member| member.from.cluster_id).collect();
    if clusters.len() > 1 {
        let cluster_of = |member: &&Answer| (NodeId::new(member.from.node), ClusterId::new(member.from.cluster_id));
        let named = cluster_check::list(members.iter().map(cluster_of));
        let reason = format!("the listed peers belong to different clusters: {named}. {MERGE}");
        return Some(Decision::Divided { reason });
    }
    let is_this_disk = |founder: &Founder| founder.node == me.node && founder.incarnation == me.incarnation;
    for Answer { from, .. } in members {
        if from.founders.iter().any(is_this_disk) {
            let cluster = ClusterId::new(from.cluster_id);
            // This node may have got another build since the others decided. If it lacks their level, they refuse it.
            let level = ClusterLevel::new(from.level).min(highest_level(me));
            return Some(Decision::Create { cluster, founders: founders_of(&from.founders), level });
        }
    }
    Some(Decision::Join { via: NodeId::new(chosen.from.node), address: chosen.address.clone() })
}

/// Describes the difference if `other` has another name for its cluster than this node.
fn other_cluster_name(me: &Introduction, other: &Introduction) -> Option<String> {
    if other.cluster_name == me.cluster_name {
        return None;
    }
    let Introduction { node, address, cluster_name, .. } = other;
    Some(format!("node {node} at {address} has the cluster_name {cluster_name:?}, and this node {:?}", me.cluster_name))
}

/// Describes the difference if the build of `other` has other levels than that of this node. A new cluster begins with
/// the highest level of its founders, so they have to agree on it.
fn other_levels(me: &Introduction, other: &Introduction) -> Option<String> {
    let [own, theirs] = [me, other].map(|from| from.supported_levels.unwrap_or_default().levels());
    (own != theirs).then(|| {
        format!(
            "node {} supports {theirs}, and this node {own}: run one release on all nodes of a new cluster",
            other.node
        )
    })
}

fn wait(reason: String) -> Decision {
    Decision::Wait { reason }
}

/// Highest level that the build of a node supports.
fn highest_level(node: &Introduction) -> ClusterLevel {
    node.supported_levels.unwrap_or_default().levels().max
}

fn founders_of(founders: &[Founder]) -> Founders {
    let founder = |founder: &Founder| {
        (NodeId::new(founder.node), (Incarnation::new(founder.incarnation), founder.address.clone()))
    };
    founders.iter().map(founder).collect()
}

/// Computes a cluster's id from its founders, whose incarnations are random. Uses FNV-1a,
/// because its specification is two lines long and never changes.
fn cluster_id(founders: &Founders) -> ClusterId {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    let mut add = |bytes: &[u8]| {
        for byte in bytes {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    };
    for (node, (incarnation, _)) in founders {
        add(&node.get().to_le_bytes());
        add(&incarnation.get().to_le_bytes());
    }
    // The id 0 is reserved: in an introduction it means "no cluster".
    ClusterId::new(hash.max(1))
}

/// Records durably that this node is a founder of `cluster`.
fn create_cluster(
    context: &NodeContext,
    cluster: ClusterId,
    founders: &Founders,
    level: ClusterLevel,
) -> Result<(), Fatal> {
    quipu_protocol::point!("cluster-bootstrapped");
    let nodes = bootstrap_nodes(founders);
    tracing::info!(%cluster, founders = founders.len(), "creating a cluster");
    context.remember_cluster(|identity| {
        identity.cluster_id = cluster.get();
        identity.catalog_replica = identity.node;
        let peer = |node: &stored::Node| stored::NodeAddress { node: node.id, address: node.address.clone() };
        identity.peers = nodes.iter().map(peer).collect();
        identity.founders = nodes;
        identity::raise_level(identity, level);
    })
}

/// Result of a request to join.
#[derive(Debug)]
enum JoinOutcome {
    Joined(Joined),
    /// The node asks again later, for this reason.
    NotNow(String),
    /// The node asks again until an operator has acted, for this reason.
    NeedsOperator(String),
    /// The node's former disk answers.
    DiskInUse(String),
}

/// Asks the node `via` to add this node to its cluster.
async fn join(context: &NodeContext, via: NodeId, address: &str) -> Result<JoinOutcome, Fatal> {
    match context.peers().join(via, address, JOIN_TIMEOUT).await {
        Ok(JoinReply { outcome: Some(join_reply::Outcome::Joined(joined)) }) => Ok(JoinOutcome::Joined(joined)),
        Ok(JoinReply { outcome: Some(join_reply::Outcome::Refusal(refusal)) }) => {
            classify_refusal(context.config().node, via, refusal)
        }
        Ok(JoinReply { outcome: None }) => Ok(JoinOutcome::NotNow("its answer is empty".to_owned())),
        Err(error) => Ok(JoinOutcome::NotNow(error.to_string())),
    }
}

/// Interprets the `refusal` with which the node `by` has answered the join request of `node`. Fails if it is final.
fn classify_refusal(node: NodeId, by: NodeId, refusal: Refusal) -> Result<JoinOutcome, Fatal> {
    match refusal.reason() {
        Reason::OlderDisk | Reason::OtherCluster | Reason::Malformed => {
            Err(Fatal::Refused { by, reason: refusal.message })
        }
        Reason::UnsupportedLevel => Err(Fatal::OtherRelease { reason: refusal.message }),
        // An earlier request has added the node, and its answer was lost.
        Reason::Removed => Err(Fatal::Removed { node }),
        Reason::LossNotConfirmed | Reason::NotResumed => Ok(JoinOutcome::NeedsOperator(refusal.message)),
        Reason::DiskInUse => Ok(JoinOutcome::DiskInUse(refusal.message)),
        Reason::NotNow
        | Reason::NoCluster
        | Reason::NotLeader
        | Reason::NoSuchReplica
        | Reason::Stopped
        | Reason::Unspecified => Ok(JoinOutcome::NotNow(refusal.message)),
    }
}

/// Records durably that this node has joined a cluster.
fn record_join(context: &NodeContext, joined: Joined) -> Result<(), Fatal> {
    quipu_protocol::point!("cluster-joined");
    tracing::info!(
        cluster = %ClusterId::new(joined.cluster_id),
        replica = joined.catalog_replica,
        "joining a cluster with a new disk"
    );
    context.remember_cluster(|identity| {
        identity.cluster_id = joined.cluster_id;
        identity.catalog_replica = joined.catalog_replica;
        identity::raise_level(identity, ClusterLevel::new(joined.level));
        let peer = |peer: peer::NodeAddress| stored::NodeAddress { node: peer.node, address: peer.address };
        identity.peers = joined.nodes.into_iter().filter(|node| !node.address.is_empty()).map(peer).collect();
        identity.recovered_from = joined.recovered_from;
        identity.founders.clear();
    })
}

#[cfg(test)]
mod tests;
