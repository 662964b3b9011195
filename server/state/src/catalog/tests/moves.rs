use quipu_protocol::v1::NodePhase;

use super::*;

impl Story {
    fn moves(&mut self, log: &str, from: u64, to: u64) -> Result<bool, String> {
        let node = |number| (number != 0).then(|| NodeId::new(number));
        self.changes(begin_move(self.id(log), node(from), node(to), 0))
    }

    fn revision(&self, log: &str) -> u64 {
        self.log(log).moving.expect("a move").revision
    }

    fn turns(&mut self, node: u64, phase: NodePhase, reachable: &[u64]) -> Result<bool, String> {
        self.changes(change_node(NodeId::new(node), phase, None, reachable.iter().copied().map(NodeId::new)))
    }

    /// A refusal has to change nothing.
    fn changes(&mut self, command: Command) -> Result<bool, String> {
        let before = self.catalog.clone();
        let changed = match self.apply(command) {
            Outcome::PlacementChanged(placement) => Ok(placement.changed),
            Outcome::Error(error) => Err(error.message),
            other => panic!("{other:?}"),
        };
        assert_eq!(self.catalog != before, changed == Ok(true));
        changed
    }

    fn voters(&self) -> Vec<u64> {
        self.catalog.voters().map(NodeId::get).collect()
    }
}

#[track_caller]
fn is_refused(changed: Result<bool, String>, reason: &str) {
    assert!(changed.as_ref().is_err_and(|message| message.contains(reason)), "{changed:?}");
}

#[test]
fn both_replicas_are_wanted_until_the_move_is_reported() {
    let mut story = Story::founded(4);
    story.created("orders", 3);
    assert_eq!([story.moves("orders", 1, 4), story.moves("orders", 1, 4)], [Ok(true), Ok(false)]);
    assert_eq!(nodes_of(&story.log("orders").wanted), [1, 2, 3, 4]);
    is_refused(story.moves("orders", 2, 4), "is being moved");
    let report = finish_move(story.id("orders"), story.revision("orders"));
    assert_eq!([story.changes(report.clone()), story.changes(report)], [Ok(true), Ok(false)]);
    assert_eq!(
        nodes_of(&story.log("orders").wanted),
        [4, 2, 3],
        "the new replica is the preferred leader, as the old one was"
    );
    assert_eq!(story.moves("orders", 1, 4), Ok(false), "it is done already");
}

#[test]
fn report_from_before_a_cancellation_removes_no_replica() {
    let mut story = Story::founded(4);
    let before = story.created("orders", 3);
    story.moves("orders", 1, 4).expect("begins");
    let (id, revision) = (story.id("orders"), story.revision("orders"));
    assert_eq!(story.changes(cancel_move(id, revision)), Ok(true));
    assert_eq!(story.changes(cancel_move(id, revision)), Ok(false), "a repetition does not reverse it again");
    assert_eq!(story.changes(finish_move(id, revision)), Ok(false));
    assert_eq!(story.changes(finish_move(id, story.revision("orders"))), Ok(true));
    assert_eq!(story.log("orders"), before);
}

#[test]
fn move_never_leaves_fewer_replicas_than_the_log_asks_for() {
    let mut story = Story::founded(5);
    story.created("orders", 3);
    is_refused(story.moves("orders", 1, 0), "has 3 replicas, and should have 3");
    is_refused(story.moves("orders", 0, 4), "has 3 replicas, and should have 3");
    is_refused(story.moves("orders", 1, 2), "node 2 has a replica of orders already");
    is_refused(story.moves("orders", 5, 4), "node 5 has no replica of orders: its nodes are 1, 2, 3");
    is_refused(story.moves("orders", 1, 9), "there is no node 9");
    let replicas = |count| v1::LogAlteration { replicas: Some(Some(count)), ..v1::LogAlteration::default() };
    assert!(matches!(error(story.apply(alter_log(story.id("orders"), replicas(6)))), v1::error::Kind::TooFewNodes(_)));
    story.apply(alter_log(story.id("orders"), replicas(2)));
    assert_eq!(story.moves("orders", 1, 0), Ok(true));
}

#[test]
fn drain_is_refused_if_no_node_that_answers_can_take_a_replica() {
    let mut story = Story::founded(4);
    story.created("orders", 3);
    story.created("single", 1);
    let reason = "node 1's replica of orders while node 4 does not answer:";
    is_refused(story.turns(1, NodePhase::Draining, &[1, 2, 3]), reason);
    is_refused(story.turns(1, NodePhase::Removing, &[1]), "no active node other than node 1 answers");
    assert_eq!(story.turns(1, NodePhase::Draining, &[1, 2, 3, 4]), Ok(true));
    is_refused(story.turns(2, NodePhase::Draining, &[1, 2, 3, 4]), "node 2's replica of orders:");
    is_refused(story.moves("single", 4, 1), "node 1 is drained or being drained");
    assert!(!nodes_of(&story.created("later", 3).wanted).contains(&1));
}

#[test]
fn drain_ends_only_after_the_last_replica_has_left() {
    let mut story = Story::founded(4);
    story.created("orders", 3);
    story.turns(1, NodePhase::Draining, &[1, 2, 3, 4]).expect("is accepted");
    assert_eq!(story.voters(), [2, 3, 4]);
    story.moves("orders", 1, 4).expect("begins");
    assert_eq!(story.changes(finish_drain(NodeId::new(1))), Ok(false));
    story.apply(finish_move(story.id("orders"), story.revision("orders")));
    assert_eq!(story.changes(finish_drain(NodeId::new(1))), Ok(true));
    assert_eq!(story.catalog.nodes()[&NodeId::new(1)].phase, NodePhase::Drained);
    assert_eq!(story.turns(1, NodePhase::Draining, &[1, 2, 3, 4]), Ok(false));
}

#[test]
fn voters_that_answer_stay_and_a_removed_disk_is_refused_but_not_its_number() {
    let mut story = Story::founded(5);
    story.turns(2, NodePhase::Removing, &[3, 4, 5]).expect("is accepted");
    assert_eq!(story.voters(), [3, 4, 5]);
    assert_eq!(story.changes(finish_drain(NodeId::new(2))), Ok(true));
    assert_eq!(story.turns(2, NodePhase::Removing, &[3, 4, 5]), Ok(false));
    assert_eq!(refused(story.register(2, 20, 2, 1, "n2:1")), refusal::Reason::Removed);
    assert!(joined(story.register(2, 21, 1, 1, "n2:1")).catalog_replica >= FIRST_ALLOTTED_REPLICA);
    assert_eq!(refused(story.register(2, 20, 3, 1, "n2:1")), refusal::Reason::Removed);
}

#[test]
fn replacement_of_an_arriving_replica_may_stand_for_a_voter() {
    let (mut story, target) = (Story::founded(4), NodeId::new(4));
    story.created("orders", 3);
    story.moves("orders", 1, 4).unwrap();
    assert!(story.log("orders").is_arriving_at(target));
    story.apply(replace_replica(story.id("orders"), story.log("orders").replica_on(target).unwrap()));
    assert!(!story.log("orders").is_arriving_at(target));
}
