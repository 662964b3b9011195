//! Finds a cluster through the *seeds*: the nodes for which the address to join stands.
//!
//! All nodes of a cluster may have the same address to join, such as the name of a headless service. That name may
//! stand for the asking node too, for nodes that are new as well, and for nodes that are gone. So each round resolves
//! it again, and asks all its addresses. A stale address may belong to another cluster by now, so nodes with another
//! `cluster_name` are ignored.
//!
//! # Invariant
//! A permit names the founders by their count: they are the nodes 1 to that number. Two nodes that get the same permit
//! therefore create the same cluster. They do so only once all seeds answer, because a silent one may have a cluster,
//! and only if no member of a cluster has called.

use std::collections::BTreeMap;

use futures_util::FutureExt as _;
use quipu_formats::peer::Introduction;
use quipu_protocol::{Incarnation, NodeId};

use super::{
    Decision, Founders, HELLO_TIMEOUT, Inquiry, cluster_id, decide_among_members, highest_level, other_cluster_name,
    other_levels, wait,
};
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
    let mut reached = Vec::new();
    let mut silent = Vec::new();
    for (address, answer) in futures_util::future::join_all(calls).await {
        let from = match answer {
            Ok(from) => from,
            Err(error) => {
                failures.push(format!("{address}: {error}"));
                silent.push(address);
                continue;
            }
        };
        reached.push(address.clone());
        if let Some(difference) = other_cluster_name(&me, &from) {
            failures.push(difference);
        } else if from.incarnation != me.incarnation {
            answers.push(Answer { address, from });
        }
    }
    let permit = context.progress().permit();
    let decision = match (decide_among_members(&me, &answers, round), permit) {
        (Some(decision), _) => decision,
        (None, None) => wait(why_no_member(name, &answers, &failures)),
        (None, Some(permit)) => match sign_of_a_cluster(context, name, &reached, &silent) {
            Some(sign) => wait(sign),
            None => found(&me, &answers, permit.nodes),
        },
    };
    Inquiry { decision, failures }
}

/// Describes a reason to believe that the cluster exists already, although no seed has named it.
fn sign_of_a_cluster(context: &NodeContext, name: &str, reached: &[String], silent: &[String]) -> Option<String> {
    let caller = context.peers().first_caller().now_or_never();
    if let Some(Introduction { node, address, .. }) = caller {
        return Some(format!(
            "node {node} at {address} has a cluster already, and expects this node: add it to {name}. If that cluster \
             is gone for good, restart this node"
        ));
    }
    let address = possible_member(reached, silent)?;
    Some(format!(
        "{address} does not answer, and may have a cluster already: start that node, or remove it from {name}"
    ))
}

/// Returns a silent address at which a member of a cluster may be.
///
/// A name often stands for addresses of both IPv4 and IPv6, while the nodes listen on one kind only. So if any node
/// answers, only the kinds at which one does are considered.
fn possible_member<'a>(reached: &[String], silent: &'a [String]) -> Option<&'a String> {
    let is_ipv6 = |address: &String| address.starts_with('[');
    let is_of_used_kind = |address: &&String| reached.iter().any(|other| is_ipv6(other) == is_ipv6(address));
    silent.iter().find(|address| reached.is_empty() || is_of_used_kind(address))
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
        if let Some(difference) = other_levels(me, founder) {
            return wait(difference);
        }
        founders.insert(NodeId::new(node), (Incarnation::new(founder.incarnation), founder.address.clone()));
    }
    Decision::Create { cluster: cluster_id(&founders), founders, level: highest_level(me) }
}

fn why_no_member(name: &str, answers: &[Answer], failures: &[String]) -> String {
    if let ([], [failure, ..]) = (answers, failures) {
        return format!("no other node of this cluster answers at {name}: {failure}");
    }
    format!(
        "no node at {name} has a cluster to join. If the cluster has existed, check the data directories of its nodes. \
         Only for a new cluster, run `quipu init`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_address_counts_unless_the_nodes_listen_only_on_the_other_kind() {
        let ipv4 = ["10.0.0.1:7001".to_owned()];
        let ipv6 = ["[fd00::1]:7001".to_owned()];
        assert_eq!(possible_member(&ipv4, &ipv6), None);
        assert_eq!(possible_member(&ipv4, &ipv4), Some(&ipv4[0]));
        assert_eq!(possible_member(&[], &ipv6), Some(&ipv6[0]));
    }
}
