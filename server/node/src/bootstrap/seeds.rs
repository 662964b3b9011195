//! Finds a cluster through the *seeds*: the nodes for which the address to join stands.
//!
//! All nodes of a cluster may have the same address to join, such as the name of a headless service. That name may
//! stand for the asking node too, for nodes that are new as well, and for nodes that are gone. So each round resolves
//! it again, and asks all its addresses.
//!
//! # Invariant
//! A permit names the founders by their count: they are the nodes 1 to that number. Two nodes that get the same permit
//! therefore create the same cluster.

use std::collections::BTreeMap;

use quipu_formats::peer::Introduction;
use quipu_protocol::{Incarnation, NodeId};

use super::{Decision, Founders, HELLO_TIMEOUT, Inquiry, cluster_id, decide_among_members, wait};
use crate::context::NodeContext;

/// Maximum number of addresses that are asked in one round.
const MAX_SEEDS: usize = 256;

/// A node that has answered, and the address at which it did.
pub(super) struct Answer {
    pub(super) address: String,
    pub(super) from: Introduction,
}

/// Asks all addresses of `name` for their introductions, and decides by the answers.
pub(super) async fn ask(context: &NodeContext, name: &str, round: u64) -> Inquiry {
    let resolving = context.environment().network.resolve(name);
    // Resolvers often repeat a lost query only after some seconds.
    let addresses = match context.clock().timeout(10 * HELLO_TIMEOUT, resolving).await {
        Ok(Ok(addresses)) => addresses,
        Ok(Err(error)) => return Inquiry { decision: wait(error.to_string()), failures: Vec::new() },
        Err(_) => {
            return Inquiry { decision: wait(format!("no name server answers for {name}")), failures: Vec::new() };
        }
    };
    let calls = addresses.into_iter().take(MAX_SEEDS).map(|address| async move {
        let answer = context.peers().hello(None, &address, HELLO_TIMEOUT).await;
        (address, answer)
    });
    let me = context.peers().me();
    let mut answers = Vec::new();
    let mut failures = Vec::new();
    for (address, answer) in futures_util::future::join_all(calls).await {
        match answer {
            Ok(from) if from.incarnation == me.incarnation => {}
            Ok(from) => answers.push(Answer { address, from }),
            Err(error) => failures.push(format!("{address}: {error}")),
        }
    }
    let permit = context.progress().permit(context.clock().monotonic());
    let decision = match (decide_among_members(&me, &answers, round), permit) {
        (Some(decision), _) => decision,
        (None, Some(permit)) => found(&me, &answers, permit.nodes),
        (None, None) => wait(why_no_member(name, &answers, &failures)),
    };
    Inquiry { decision, failures }
}

/// Decides to create a cluster of the nodes 1 to `count`, once each of them has answered. No answer names a cluster.
pub(super) fn found(me: &Introduction, answers: &[Answer], count: u32) -> Decision {
    let mut by_node: BTreeMap<u64, &Introduction> = BTreeMap::from([(me.node, me)]);
    for Answer { from, .. } in answers {
        // A node with several addresses answers several times, with the same disk.
        let other = by_node.insert(from.node, from);
        if other.is_some_and(|other| other.incarnation != from.incarnation) {
            return wait(format!("two processes have the number {}", from.node));
        }
    }
    let mut founders = Founders::new();
    for node in 1..=u64::from(count) {
        let Some(founder) = by_node.get(&node) else { return wait(format!("node {node} does not answer")) };
        founders.insert(NodeId::new(node), (Incarnation::new(founder.incarnation), founder.address.clone()));
    }
    Decision::Create { cluster: cluster_id(&founders), founders }
}

fn why_no_member(name: &str, answers: &[Answer], failures: &[String]) -> String {
    if let ([], [failure, ..]) = (answers, failures) {
        return format!("no other node at {name} answers: {failure}");
    }
    format!(
        "no node at {name} has a cluster to join. If the cluster has existed, check the data directories of its nodes. \
         Only for a new cluster, run `quipu init`"
    )
}
