//! Leader epochs across deletions and recoveries.

use quipu_protocol::environment::Random;
use quipu_protocol::{NodeAddress, Offset};

use super::*;

struct Ones;

impl Random for Ones {
    fn next(&self) -> u64 {
        1
    }
}

impl Story {
    fn epoch(&self, name: &str) -> LeaderEpoch {
        self.catalog.leader_epoch(self.id(name)).expect("the log exists")
    }

    fn ancestry(&self, name: &str, epoch: LeaderEpoch) -> Ancestry {
        self.catalog.ancestry(self.id(name), epoch).expect("the log exists")
    }

    fn create_again(&mut self, name: &str) {
        let id = self.id(name);
        self.apply(Command::DeleteLog(stored::DeleteLog { name: name.to_owned(), log: id.get() }));
        self.created(name, 1);
    }

    /// Recovers the cluster. The log `name` keeps the committed records before `committed_end`, and two further ones.
    fn recover(&mut self, name: &str, committed_end: u64) {
        let now = Timestamp::new(self.now);
        let survived = Survived { committed_end: Offset::new(committed_end), end: Offset::new(committed_end + 2) };
        let origin = Origin {
            cluster: self.catalog.cluster,
            recovered_at: now,
            numbered_after: self.catalog.unissued_number(now, &Ones),
            leader_epoch: self.catalog.unissued_leader_epoch(now),
            logs: [(self.id(name), survived)].into(),
        };
        let here = NodeAddress { node: NodeId::new(1), address: "n1:1".to_owned() };
        self.catalog.recover(ClusterId::new(origin.numbered_after), origin, here, &Ones);
    }
}

fn recovered(shared_end: u64) -> Ancestry {
    Ancestry::Recovered { shared_end: Offset::new(shared_end) }
}

#[test]
fn epoch_ends_at_the_committed_records_that_all_later_recoveries_have_kept() {
    let mut story = Story::founded(1);
    story.created("orders", 1);
    let first = story.epoch("orders");
    story.recover("orders", 40);
    let second = story.epoch("orders");
    story.recover("orders", 90);
    let third = story.epoch("orders");
    assert!(first < second && second < third, "the clock has not advanced");
    let ancestries = [first, second, third].map(|epoch| story.ancestry("orders", epoch));
    assert_eq!(ancestries, [recovered(40), recovered(90), Ancestry::Present]);

    story.recover("orders", 10);
    assert_eq!([first, third].map(|epoch| story.ancestry("orders", epoch)), [recovered(10); 2]);
    story.created("users", 1);
    assert_eq!(story.ancestry("users", story.epoch("users")), Ancestry::Present);
}

#[test]
fn later_recovery_of_the_same_copy_shares_only_the_copy_with_an_earlier_one() {
    let [earlier, later] = [5_000, 9_000].map(|delay_ms| {
        let mut story = Story::founded(1);
        story.created("orders", 1);
        story.now += delay_ms;
        story.recover("orders", 40);
        story
    });
    assert_eq!(later.ancestry("orders", earlier.epoch("orders")), recovered(40));
}

#[test]
fn log_that_is_created_again_in_the_same_second_has_a_higher_epoch() {
    let mut story = Story::founded(1);
    story.created("orders", 1);
    story.created("users", 1);
    let before = story.epoch("orders");
    story.create_again("orders");
    assert_eq!(story.ancestry("orders", before), Ancestry::EarlierLog { survived_end: None });
    assert_eq!(story.epoch("users"), before, "other logs keep their epoch");
}

#[test]
fn deletions_in_a_loop_do_not_use_up_the_epochs() {
    let mut story = Story::founded(1);
    story.created("orders", 1);
    let first = story.epoch("orders");
    for _ in 0..3_700 {
        story.create_again("orders");
    }
    assert_eq!(story.epoch("orders").get() - first.get(), 3_600);
}
