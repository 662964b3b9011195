use std::collections::BTreeMap;

use quipu_formats::peer::{Founder, Introduction, NodeAddress};
use quipu_protocol::{ClusterId, NodeId};
use quipu_raft::peers::refusal;

use super::{Decision, Fatal, JoinOutcome, Reason, classify_refusal, cluster_id, decide, founders_of};

fn new_node(node: u64, incarnation: u64) -> Introduction {
    let configured = (1..=3).map(|node| NodeAddress { node, address: format!("n{node}:1") }).collect();
    Introduction { node, incarnation, address: format!("n{node}:1"), configured, ..Introduction::default() }
}

fn founder(node: u64, incarnation: u64) -> Founder {
    Founder { node, incarnation, address: format!("n{node}:1") }
}

fn member(node: u64, incarnation: u64, founders: &[Founder]) -> Introduction {
    Introduction { cluster_id: 77, founders: founders.to_vec(), ..new_node(node, incarnation) }
}

fn answers(answers: &[(u64, Option<Introduction>)]) -> BTreeMap<NodeId, Option<Introduction>> {
    answers.iter().map(|(node, answer)| (NodeId::new(*node), answer.clone())).collect()
}

fn waits(decision: &Decision) -> bool {
    matches!(decision, Decision::Wait { .. })
}

#[test]
fn all_founders_decide_alike() {
    let nodes: Vec<Introduction> = (1..=3).map(|node| new_node(node, 10 * node)).collect();
    let decisions: Vec<Decision> = nodes
        .iter()
        .map(|me| {
            let others = nodes.iter().filter(|other| other.node != me.node);
            let others: Vec<_> = others.map(|other| (other.node, Some(other.clone()))).collect();
            decide(me, &answers(&others))
        })
        .collect();
    assert!(matches!(&decisions[0], Decision::Create { founders, .. } if founders.len() == 3));
    assert!(decisions.iter().all(|decision| *decision == decisions[0]), "{decisions:?}");
}

#[test]
fn cluster_is_not_created_while_a_peer_is_silent() {
    let decision = decide(&new_node(1, 10), &answers(&[(2, Some(new_node(2, 20))), (3, None)]));
    assert!(waits(&decision), "{decision:?}");
}

#[test]
fn cluster_is_not_created_if_the_lists_of_peers_differ() {
    let mut other = new_node(2, 20);
    other.configured.pop();
    let decision = decide(&new_node(1, 10), &answers(&[(2, Some(other)), (3, Some(new_node(3, 30)))]));
    assert!(waits(&decision), "{decision:?}");
}

#[test]
fn node_that_lost_its_disk_joins_even_when_others_are_new_or_silent() {
    let founders = [founder(1, 10), founder(2, 20), founder(3, 30)];
    let wiped = new_node(1, 11);
    for second in [None, Some(new_node(2, 21))] {
        let decision = decide(&wiped, &answers(&[(2, second), (3, Some(member(3, 30, &founders)))]));
        assert_eq!(decision, Decision::Join { via: NodeId::new(3) });
    }
}

#[test]
fn late_founder_joins_the_cluster_that_lists_it() {
    let founders = [founder(1, 10), founder(2, 20), founder(3, 30)];
    let decision = decide(&new_node(2, 20), &answers(&[(1, Some(member(1, 10, &founders))), (3, None)]));
    assert_eq!(decision, Decision::Create { cluster: ClusterId::new(77), founders: founders_of(&founders) });
}

#[test]
fn peers_of_two_clusters_are_never_joined() {
    let other = Introduction { cluster_id: 78, ..member(2, 20, &[]) };
    let decision = decide(&new_node(1, 10), &answers(&[(2, Some(other)), (3, Some(member(3, 30, &[])))]));
    let Decision::Divided { reason } = decision else { panic!("{decision:?}") };
    let named = "node 2 to 000000000000004e, node 3 to 000000000000004d";
    assert!(reason.contains(named), "{reason}");
}

#[test]
fn address_that_leads_to_another_node_is_reported() {
    let decision = decide(&new_node(1, 10), &answers(&[(2, Some(new_node(3, 30))), (3, Some(new_node(3, 30)))]));
    assert!(waits(&decision), "{decision:?}");
}

#[test]
fn another_disk_gives_the_new_cluster_another_id() {
    let before = founders_of(&[founder(1, 10), founder(2, 20)]);
    let after = founders_of(&[founder(1, 10), founder(2, 21)]);
    assert_ne!(cluster_id(&before), cluster_id(&after));
}

#[test]
fn node_that_was_removed_stops_asking_to_join() {
    let (node, by) = (NodeId::new(4), NodeId::new(1));
    let after = |reason| classify_refusal(node, by, refusal(reason, "why"));
    assert!(matches!(after(Reason::Removed), Err(Fatal::Removed { node: removed }) if removed == node));
    assert!(matches!(after(Reason::NotNow), Ok(JoinOutcome::NotNow(_))));
}
