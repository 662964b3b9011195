use std::collections::BTreeMap;

use quipu_formats::peer::{Founder, Introduction, NodeAddress};
use quipu_protocol::{ClusterId, ClusterLevel, NodeId, WITH_TEST_LEVEL, v1};
use quipu_raft::peers::refusal;

use super::seeds::{self, Answer};
use super::{
    Decision, Fatal, JoinOutcome, Reason, classify_refusal, cluster_id, decide, decide_among_members, founders_of,
};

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
            decide(me, &answers(&others), 0)
        })
        .collect();
    assert!(matches!(&decisions[0], Decision::Create { founders, .. } if founders.len() == 3));
    assert!(decisions.iter().all(|decision| *decision == decisions[0]), "{decisions:?}");
}

#[test]
fn cluster_is_not_created_while_a_peer_is_silent() {
    let decision = decide(&new_node(1, 10), &answers(&[(2, Some(new_node(2, 20))), (3, None)]), 0);
    assert!(waits(&decision), "{decision:?}");
}

#[test]
fn cluster_is_not_created_if_the_lists_of_peers_differ() {
    let mut other = new_node(2, 20);
    other.configured.pop();
    let decision = decide(&new_node(1, 10), &answers(&[(2, Some(other)), (3, Some(new_node(3, 30)))]), 0);
    assert!(waits(&decision), "{decision:?}");
}

#[test]
fn node_that_lost_its_disk_joins_even_when_others_are_new_or_silent() {
    let founders = [founder(1, 10), founder(2, 20), founder(3, 30)];
    let wiped = new_node(1, 11);
    for second in [None, Some(new_node(2, 21))] {
        let decision = decide(&wiped, &answers(&[(2, second), (3, Some(member(3, 30, &founders)))]), 0);
        assert_eq!(decision, Decision::Join { via: NodeId::new(3), address: "n3:1".to_owned() });
    }
}

#[test]
fn late_founder_joins_the_cluster_that_lists_it() {
    let founders = [founder(1, 10), founder(2, 20), founder(3, 30)];
    let decision = decide(&new_node(2, 20), &answers(&[(1, Some(member(1, 10, &founders))), (3, None)]), 0);
    assert_eq!(
        decision,
        Decision::Create { cluster: ClusterId::new(77), founders: founders_of(&founders), level: ClusterLevel::FIRST }
    );
}

#[test]
fn late_founder_with_a_later_build_keeps_the_level_that_the_others_have_decided() {
    let founders = [founder(1, 10), founder(2, 20), founder(3, 30)];
    let upgraded = Introduction { supported_levels: Some(v1::SupportedLevels::of(WITH_TEST_LEVEL)), ..new_node(2, 20) };
    let decision = decide(&upgraded, &answers(&[(1, Some(member(1, 10, &founders))), (3, None)]), 0);
    assert!(matches!(decision, Decision::Create { level: ClusterLevel::FIRST, .. }), "{decision:?}");
}

#[test]
fn peers_of_two_clusters_are_never_joined() {
    let other = Introduction { cluster_id: 78, ..member(2, 20, &[]) };
    let decision = decide(&new_node(1, 10), &answers(&[(2, Some(other)), (3, Some(member(3, 30, &[])))]), 0);
    let Decision::Divided { reason } = decision else { panic!("{decision:?}") };
    let named = "node 2 to 000000000000004e, node 3 to 000000000000004d";
    assert!(reason.contains(named), "{reason}");
}

#[test]
fn address_that_leads_to_another_node_is_reported() {
    let decision = decide(&new_node(1, 10), &answers(&[(2, Some(new_node(3, 30))), (3, Some(new_node(3, 30)))]), 0);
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

fn at_seeds(nodes: &[Introduction]) -> Vec<Answer> {
    nodes.iter().map(|from| Answer { address: format!("10.0.0.{}:1", from.node), from: from.clone() }).collect()
}

#[test]
fn nodes_with_the_same_permit_create_the_same_cluster_whichever_further_nodes_answer() {
    let node = |number: u64| new_node(number, 10 * number);
    let of_first = seeds::found(&node(1), &at_seeds(&[node(2), node(3)]), 3);
    let of_second = seeds::found(&node(2), &at_seeds(&[node(4), node(3), node(1), node(3)]), 3);
    assert!(matches!(&of_first, Decision::Create { founders, .. } if founders.len() == 3), "{of_first:?}");
    assert_eq!(of_first, of_second);
}

#[test]
fn permit_creates_no_cluster_while_a_founder_is_silent_or_exists_twice() {
    let silent = at_seeds(&[new_node(2, 20), new_node(4, 40)]);
    assert!(waits(&seeds::found(&new_node(1, 10), &silent, 3)));
    let twice = at_seeds(&[new_node(2, 20), new_node(2, 21)]);
    assert!(waits(&seeds::found(&new_node(1, 10), &twice, 2)));
}

#[test]
fn each_member_among_the_seeds_is_asked_in_turn() {
    let answers = at_seeds(&[member(1, 10, &[]), new_node(5, 50), member(2, 20, &[])]);
    let asked = |round| match decide_among_members(&new_node(4, 40), &answers, round) {
        Some(Decision::Join { address, .. }) => address,
        other => panic!("{other:?}"),
    };
    assert_eq!([0, 1, 2].map(asked), ["10.0.0.1:1", "10.0.0.2:1", "10.0.0.1:1"]);
}
