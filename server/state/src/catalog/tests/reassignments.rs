//! Reassignments, and the moves that belong to them.

use quipu_formats::stored::{ChangeTopic, CreateTopic, change_topic::Change};
use quipu_protocol::v1::NodePhase;

use super::*;

/// A cluster of five nodes, whose topic `t` has two partitions on the nodes 1, 2 and 3.
fn with_topic() -> Story {
    let mut story = Story::founded(5);
    let config = v1::LogConfig { replicas: Some(3), max_batch_bytes: Some(1 << 20), ..Default::default() };
    let placement = vec![v1::PartitionNodes { nodes: vec![1, 2, 3] }; 2];
    let topic = CreateTopic { name: "t".into(), partitions: 2, config: Some(config), placement, ..Default::default() };
    story.apply(Command::ChangeTopic(ChangeTopic { change: Some(Change::Create(topic)), id: 1, ..Default::default() }));
    story
}

/// Reassigns the first partitions of `t`. A refusal has to change nothing.
fn reassigns(story: &mut Story, targets: &[&[u64]]) -> Result<bool, String> {
    let log = |number: usize| story.id(&format!("t/{number}"));
    let nodes = |target: &[u64]| target.iter().copied().map(NodeId::new).collect();
    let command = reassign(targets.iter().enumerate().map(|(number, target)| (log(number), nodes(target))), true);
    let before = story.catalog.clone();
    match story.apply(command) {
        Outcome::PlacementChanged(placement) => Ok(placement.changed),
        Outcome::Error(error) if story.catalog == before => Err(error.message),
        other => panic!("{other:?}"),
    }
}

/// Begins a step of the reassignment of `t/0`.
fn step(story: &mut Story, from: u64, to: u64) -> Outcome {
    story.apply(reassignment_step(story.id("t/0"), Some(NodeId::new(from)), Some(NodeId::new(to)), None, 0))
}

fn finish(story: &mut Story) {
    let revision = story.log("t/0").moving.expect("a move").revision;
    story.apply(finish_move(story.id("t/0"), revision));
}

/// Returns the nodes of `t/0`, and true if it is being reassigned or moved.
fn state(story: &Story) -> (Vec<u64>, bool) {
    (nodes_of(&story.log("t/0").wanted), story.catalog.relocations().contains_key(&story.id("t/0")))
}

#[test]
fn new_order_of_the_same_nodes_takes_effect_at_once() {
    let mut story = with_topic();
    assert_eq!(reassigns(&mut story, &[&[1, 2, 3]]), Ok(false));
    assert_eq!(reassigns(&mut story, &[&[3, 1, 2]]), Ok(true));
    assert_eq!(state(&story), (vec![3, 1, 2], false));
    assert_eq!(story.catalog.leaders_on(NodeId::new(3)), 1);
}

#[test]
fn reassignment_ends_with_its_last_move_in_the_chosen_order() {
    let mut story = with_topic();
    assert_eq!([reassigns(&mut story, &[&[5, 3, 4]]), reassigns(&mut story, &[&[5, 3, 4]])], [Ok(true), Ok(false)]);
    assert!(matches!(step(&mut story, 3, 4), Outcome::Error(_)), "node 3 has to keep its replica");
    step(&mut story, 1, 4);
    finish(&mut story);
    let nodes = |numbers: &[u64]| numbers.iter().copied().map(NodeId::new).collect();
    let remaining = Relocation { target: nodes(&[5, 3, 4]), adding: nodes(&[5]), removing: nodes(&[2]) };
    assert_eq!(story.catalog.relocations(), [(story.id("t/0"), remaining)].into());
    step(&mut story, 2, 5);
    finish(&mut story);
    assert_eq!(state(&story), (vec![5, 3, 4], false));
}

#[test]
fn cancellation_reverses_the_current_move_and_returns_to_the_former_nodes() {
    let mut story = with_topic();
    reassigns(&mut story, &[&[5, 3, 4]]).expect("is accepted");
    step(&mut story, 1, 4);
    finish(&mut story);
    step(&mut story, 2, 5);
    assert_eq!([reassigns(&mut story, &[&[]]), reassigns(&mut story, &[&[]])], [Ok(true), Ok(false)]);
    finish(&mut story);
    assert_eq!(state(&story), (vec![4, 2, 3], true));
    step(&mut story, 4, 1);
    finish(&mut story);
    assert_eq!(state(&story), (vec![1, 2, 3], false));
}

#[test]
fn late_step_of_a_cancelled_reassignment_moves_nothing() {
    let mut story = with_topic();
    reassigns(&mut story, &[&[4, 2, 3]]).expect("is accepted");
    reassigns(&mut story, &[&[]]).expect("is cancelled");
    step(&mut story, 1, 4);
    assert_eq!(state(&story), (vec![1, 2, 3], false));
}

#[test]
fn partition_keeps_its_own_number_of_replicas_until_the_topic_is_given_one() {
    let mut story = with_topic();
    // The numbers of the topic, and of its two partitions.
    let replicas = |story: &Story| {
        let configs =
            [story.catalog.topic("t").expect("exists").config, story.log("t/0").config, story.log("t/1").config];
        configs.map(|config| config.replicas.expect("a number"))
    };
    let alter = |story: &mut Story, change: v1::LogAlteration| {
        let request = stored::AlterTopic { name: "t".into(), change: Some(change), ..Default::default() };
        let id = story.id("t/0").get();
        story.apply(Command::ChangeTopic(ChangeTopic {
            change: Some(Change::Alter(request)),
            id,
            ..Default::default()
        }));
    };
    assert!(reassigns(&mut story, &[&[1], &[2, 3]]).unwrap_err().contains("name 3 nodes"));
    assert_eq!(reassigns(&mut story, &[&[1], &[4]]), Ok(true));
    assert_eq!(replicas(&story), [1, 1, 1]);
    assert_eq!(reassigns(&mut story, &[&[1], &[]]), Ok(true));
    assert_eq!(replicas(&story), [3, 1, 3]);

    alter(&mut story, v1::LogAlteration { retention_ms: Some(Some(9)), ..Default::default() });
    assert_eq!((replicas(&story), state(&story).1), ([3, 1, 3], true));
    alter(&mut story, v1::LogAlteration { replicas: Some(Some(3)), ..Default::default() });
    assert_eq!((replicas(&story), state(&story).1), ([3, 3, 3], false));
}

#[test]
fn target_has_distinct_active_nodes_and_ends_when_one_is_drained() {
    let mut story = with_topic();
    assert!(reassigns(&mut story, &[&[1, 2, 2]]).unwrap_err().contains("named twice"));
    assert!(reassigns(&mut story, &[&[1, 2, 9]]).unwrap_err().contains("there is no node 9"));
    reassigns(&mut story, &[&[1, 2, 4]]).expect("is accepted");
    story.apply(change_node(NodeId::new(4), NodePhase::Draining, None, (1..=5).map(NodeId::new)));
    assert_eq!(state(&story), (vec![1, 2, 3], false));
    assert!(reassigns(&mut story, &[&[1, 2, 4]]).unwrap_err().contains("is drained"));
}
