//! Histories of three replicas that break one rule each.

use quipu_protocol::Index;

use super::*;
use crate::points::Point;

/// Records the promises that break.
#[derive(Default)]
struct Story(Rules, Vec<String>);

fn id(term: u64, index: u64) -> EntryId {
    EntryId { term: Term::new(term), index: Index::new(index) }
}

fn vote(term: u64, candidate: u64, committed: bool) -> Change {
    Change::Vote(Vote { term: Term::new(term), voted_for: Some(ReplicaId::new(candidate)), committed })
}

fn entry(id: EntryId, hash: u64) -> Change {
    Change::Entries(vec![Entry {
        id,
        hash,
        voters: (id.index.get() == 0).then(|| vec![vec![1, 2, 3]]),
        ..Entry::default()
    }])
}

impl Story {
    /// Replica 1 leads in term 1, and only its disk has the entry 1.
    fn new() -> Self {
        let follow = |story: Self, replica| story.stores(replica, entry(id(0, 0), 0)).stores(replica, vote(1, 1, true));
        (1..=3).fold(Self::default(), follow).stores(1, entry(id(1, 1), 0))
    }

    fn stores(mut self, replica: u64, change: Change) -> Self {
        let key = ReplicaKey { group: LogId::default(), replica: ReplicaId::new(replica) };
        self.1.extend(self.0.on_stored(key, change).err().map(|violation| violation.promise));
        self
    }

    /// Votes go to replica 3.
    fn reaches(mut self, replica: u64, name: &str, entry: EntryId, term: u64) -> Self {
        let [replica, candidate] = [replica, 3].map(ReplicaId::new);
        let point = Point {
            name: name.into(),
            replica,
            entry: Some(entry),
            term: Some(Term::new(term)),
            candidate,
            ..Point::default()
        };
        self.1.extend(self.0.on_point(Duration::ZERO, &point).err().map(|violation| violation.promise));
        self
    }
}

#[test]
fn claim_needs_the_sync_before_it() {
    for (point, promise) in [
        ("entries-acknowledged", "acknowledged-entries-are-stored"),
        ("state-saved", "saved-state-is-backed"),
        ("commit-advanced", "committed-is-durable-on-a-majority"),
    ] {
        assert_eq!(Story::new().reaches(2, point, id(1, 1), 1).1, [promise]);
        assert_eq!(Story::new().stores(2, entry(id(1, 1), 0)).reaches(2, point, id(1, 1), 1).1, [""; 0]);
    }
}

#[test]
fn vote_is_stored_and_goes_to_no_shorter_log() {
    let grant = |story: Story, voter| story.reaches(voter, "vote-granted", id(0, 0), 2).1;
    assert_eq!(grant(Story::new(), 2), ["granted-votes-are-stored"]);
    assert_eq!(grant(Story::new().stores(2, vote(2, 3, false)), 2), [""; 0]);
    assert_eq!(grant(Story::new().stores(1, vote(2, 3, false)), 1), ["no-vote-for-a-shorter-log"]);
}

#[test]
fn leader_commits_in_its_term_and_its_successor_has_that() {
    let commit = |term| Story::new().stores(2, entry(id(1, 1), 0)).reaches(2, "commit-advanced", id(1, 1), term);
    assert_eq!(commit(2).1, ["commits-are-of-the-own-term"]);
    assert_eq!(commit(1).stores(2, vote(2, 2, true)).1, [""; 0]);
    assert_eq!(commit(1).stores(3, vote(2, 3, true)).1, ["leader-has-all-that-is-committed"]);
}

#[test]
fn disks_do_not_contradict_each_other() {
    assert_eq!(Story::new().stores(2, entry(id(1, 1), 9)).1, ["logs-match"]);
    assert_eq!(Story::new().stores(2, vote(1, 2, true)).1, ["one-leader-a-term"]);
    assert_eq!(Story::new().stores(1, Change::Purge(id(1, 1))).1, ["purged-entries-have-a-snapshot"]);
    assert_eq!(
        Story::new().stores(1, Change::Snapshot(State { applied: id(1, 1), ..State::default() })).1,
        ["only-committed-entries-take-effect"]
    );
}

#[test]
fn snapshots_of_one_entry_are_equal_and_have_its_membership() {
    let snapshot = |voters: &[u64], hash| {
        Change::Snapshot(State { applied: id(1, 1), membership: (id(0, 0), vec![voters.to_vec()]), hash })
    };
    let second = |other| {
        let committed = Story::new().stores(2, entry(id(1, 1), 0)).reaches(1, "commit-advanced", id(1, 1), 1);
        committed.stores(1, snapshot(&[1, 2, 3], 7)).stores(2, other).1
    };
    assert_eq!(second(snapshot(&[1, 2, 3], 7)), [""; 0]);
    assert_eq!(second(snapshot(&[1, 2, 3], 8)), ["stored-states-follow-the-entries"]);
    assert_eq!(second(snapshot(&[1, 2], 7)), ["stored-states-follow-the-entries"]);
}

#[test]
fn half_of_the_voters_commit_only_after_the_leader_has_appended_another_membership() {
    let four =
        || Change::Entries(vec![Entry { id: id(1, 2), voters: Some(vec![vec![1, 2, 3, 4]]), ..Entry::default() }]);
    let violations = [id(1, 2), id(2, 4), id(1, 4)].map(|newest| {
        let story = Story::new().stores(2, entry(id(1, 1), 0));
        let story =
            (1..=2).fold(story, |story, replica| story.stores(replica, four()).stores(replica, entry(id(1, 3), 0)));
        story.reaches(1, "membership-appended", newest, 1).reaches(1, "commit-advanced", id(1, 3), 1).1.len()
    });
    assert_eq!(violations, [1, 1, 0]);
}
