use bytes::Bytes;
use futures_util::StreamExt;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{NetStreamAppend, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::SnapshotOf;
use quipu_fakes::TestClock;
use quipu_protocol::Index;

use super::*;
use crate::group::purges::PendingPurge;
use crate::types::{Member, RaftLogId, TypeConfig, Vote};

const MS: fn(u64) -> Duration = Duration::from_millis;

/// The answers to leader 1, and its clock.
fn leader() -> (Arc<TestClock>, AckTracker) {
    let clock = Arc::new(TestClock::stopped());
    (Arc::clone(&clock), AckTracker::new(clock))
}

fn voters<const N: usize>(sets: [&[u64]; N]) -> Vec<BTreeSet<u64>> {
    sets.into_iter().map(|set| set.iter().copied().collect()).collect()
}

fn in_term(term: u64, voters: &[BTreeSet<u64>]) -> Quorum<'_> {
    Quorum { leader: 1, term: Term::new(term), voters }
}

/// Lets `replicas` accept requests that are sent now, in term 5.
fn answers(acks: &AckTracker, replicas: &[u64]) {
    for replica in replicas {
        let request = acks.on_send();
        acks.on_answer(Term::new(5), *replica, request);
    }
}

#[test]
fn majority_is_confirmed_by_answers_to_later_requests_only() {
    let (_, acks) = leader();
    let five = voters([&[1, 2, 3, 4, 5]]);
    answers(&acks, &[2, 3, 4, 5]);
    let mark = acks.mark();
    assert!(!acks.has_majority_since(mark, in_term(5, &five)), "all of that was sent before");
    answers(&acks, &[4]);
    assert!(!acks.has_majority_since(mark, in_term(5, &five)), "two of five");
    answers(&acks, &[4, 4]);
    assert!(!acks.has_majority_since(mark, in_term(5, &five)), "two of five, one of them thrice");
    answers(&acks, &[2]);
    assert!(acks.has_majority_since(mark, in_term(5, &five)), "three of five");
}

#[test]
fn half_of_the_voters_is_no_majority() {
    let (_, acks) = leader();
    let four = voters([&[1, 2, 3, 4]]);
    let mark = acks.mark();
    answers(&acks, &[2]);
    assert!(!acks.has_majority_since(mark, in_term(5, &four)));
    answers(&acks, &[3]);
    assert!(acks.has_majority_since(mark, in_term(5, &four)));
}

#[test]
fn answer_counts_only_for_the_request_that_it_answers() {
    let (clock, acks) = leader();
    let two = voters([&[1, 2]]);
    clock.advance_to(MS(100));
    let before = acks.on_send();
    // The leader is paused and resumed. Then a barrier is requested.
    clock.advance_to(MS(9_000));
    let mark = acks.mark();
    let after = acks.on_send();
    acks.on_answer(Term::new(5), 2, before);
    assert!(!acks.has_majority_since(mark, in_term(5, &two)));
    assert_eq!(acks.majority_as_of(MS(9_000), in_term(5, &two)), Some(MS(100)));
    acks.on_answer(Term::new(5), 2, after);
    assert!(acks.has_majority_since(mark, in_term(5, &two)));
    assert_eq!(acks.majority_as_of(MS(9_000), in_term(5, &two)), Some(MS(9_000)));
}

#[test]
fn request_before_a_mark_does_not_count_at_the_same_clock_time() {
    let (_, acks) = leader();
    let two = voters([&[1, 2]]);
    let before = acks.on_send();
    let mark = acks.mark();
    acks.on_answer(Term::new(5), 2, before);
    assert!(!acks.has_majority_since(mark, in_term(5, &two)));
}

#[test]
fn late_answer_never_lowers_the_confirmed_time() {
    let (clock, acks) = leader();
    let two = voters([&[1, 2]]);
    let early = acks.on_send();
    let mark = acks.mark();
    clock.advance_to(MS(70));
    answers(&acks, &[2]);
    acks.on_answer(Term::new(5), 2, early);
    assert!(acks.has_majority_since(mark, in_term(5, &two)));
    assert_eq!(acks.majority_as_of(MS(80), in_term(5, &two)), Some(MS(70)));
}

#[test]
fn answers_of_another_term_do_not_count() {
    let (clock, acks) = leader();
    let two = voters([&[1, 2]]);
    let mark = acks.mark();
    clock.advance_to(MS(10));
    let (old, new) = (acks.on_send(), acks.on_send());
    acks.on_answer(Term::new(5), 2, old);
    assert!(acks.has_majority_since(mark, in_term(5, &two)));
    for other in [4, 6] {
        assert!(!acks.has_majority_since(mark, in_term(other, &two)), "term {other}");
        assert_eq!(acks.majority_as_of(MS(10), in_term(other, &two)), None, "term {other}");
    }
    // Elected again: answers of the previous term are discarded, and stay so.
    acks.on_answer(Term::new(7), 3, new);
    acks.on_answer(Term::new(5), 2, old);
    assert!(!acks.has_majority_since(mark, in_term(5, &two)) && !acks.has_majority_since(mark, in_term(7, &two)));
    assert!(acks.has_majority_since(mark, in_term(7, &voters([&[1, 3]]))));
}

#[test]
fn joint_membership_needs_a_majority_of_both_sets() {
    let (clock, acks) = leader();
    let joint = voters([&[1, 2, 3], &[4, 5, 6]]);
    let mark = acks.mark();
    clock.advance_to(MS(20));
    answers(&acks, &[2, 3]);
    assert!(!acks.has_majority_since(mark, in_term(5, &joint)));
    assert_eq!(acks.majority_as_of(MS(50), in_term(5, &joint)), None);
    clock.advance_to(MS(30));
    answers(&acks, &[4, 5]);
    assert!(acks.has_majority_since(mark, in_term(5, &joint)));
    // The old set as of now, through the leader, and as of 20; the new set as of 30.
    assert_eq!(acks.majority_as_of(MS(50), in_term(5, &joint)), Some(MS(20)));
}

#[test]
fn learners_and_a_leader_without_a_vote_do_not_count() {
    let (_, acks) = leader();
    let mark = acks.mark();
    answers(&acks, &[7, 8, 9, 2]);
    assert!(!acks.has_majority_since(mark, in_term(5, &voters([&[1, 3, 4]]))), "learners");
    assert!(!acks.has_majority_since(mark, in_term(5, &voters([&[2, 3, 4]]))), "the leader votes no more");
    answers(&acks, &[3]);
    assert!(acks.has_majority_since(mark, in_term(5, &voters([&[2, 3, 4]]))));
}

#[test]
fn single_voter_is_a_majority_and_an_empty_set_has_none() {
    let (_, acks) = leader();
    let alone = voters([&[1]]);
    assert!(acks.has_majority_since(acks.mark(), in_term(5, &alone)));
    assert_eq!(acks.majority_as_of(MS(3), in_term(5, &alone)), Some(MS(3)));
    let empty: [&[BTreeSet<u64>]; 2] = [&[], &[BTreeSet::new()]];
    for nobody in empty {
        assert!(!acks.has_majority_since(acks.mark(), in_term(5, nobody)));
        assert_eq!(acks.majority_as_of(MS(3), in_term(5, nobody)), None);
    }
}

#[test]
fn majority_is_never_confirmed_for_a_future_time() {
    let (clock, acks) = leader();
    clock.advance_to(MS(40));
    answers(&acks, &[2, 3]);
    assert_eq!(acks.majority_as_of(MS(39), in_term(5, &voters([&[1, 2, 3]]))), Some(MS(39)));
}

#[test]
fn waiting_barriers_are_notified_of_answers_only() {
    let (_, acks) = leader();
    let mut changes = acks.changes();
    changes.mark_unchanged();
    let request = acks.on_send();
    assert!(!changes.has_changed().expect("the answers are there"));
    acks.on_answer(Term::new(5), 2, request);
    assert!(changes.has_changed().expect("the answers are there"));
    changes.mark_unchanged();
    acks.on_answer(Term::new(5), 2, request);
    assert!(!changes.has_changed().expect("the answers are there"), "the same again");
}

/// A network whose replicas accept every append.
struct Accepting;

impl RaftNetworkFactory<TypeConfig> for Accepting {
    type Network = Self;

    async fn new_client(&mut self, _target: u64, _node: &Member) -> Self {
        Self
    }
}

impl RaftNetworkV2<TypeConfig> for Accepting {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        Ok(Ok(rpc.last_log_id()))
    }

    async fn vote(
        &mut self,
        _rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        unreachable!("nobody stands for election")
    }

    async fn full_snapshot(
        &mut self,
        _vote: Vote,
        _snapshot: SnapshotOf<TypeConfig, Bytes>,
        _cancel: impl Future<Output = ReplicationClosed> + openraft::OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        unreachable!("nobody needs a snapshot")
    }
}

#[tokio::test]
async fn follower_that_delays_a_purge_still_gets_heartbeats() {
    let (clock, acks) = leader();
    let purges = Arc::new(PendingPurge::new(Arc::clone(&clock) as _));
    purges.request(Index::new(10), None);
    clock.advance_to(MS(60_000));
    let mut network = AckNetwork::new(Accepting, Arc::new(acks), purges);
    let member = Member::default();
    let clients = [network.new_client(2, &member).await, network.new_heartbeat_client(2, &member).await];
    let mut answered = Vec::new();
    for mut client in clients {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(RaftLogId::new_term_index(1, 3)),
            leader_commit: None,
            entries: Vec::new(),
        };
        let requests = futures_util::stream::iter([request]);
        let mut answers = client.stream_append(requests, RPCOption::new(MS(1000))).await.expect("a stream");
        answered.push(answers.next().await.is_some_and(|answer| answer.is_ok()));
    }
    assert_eq!(answered, [false, true]);
}

#[tokio::test]
async fn recent_answer_of_each_follower_saves_one_heartbeat_but_not_that_of_a_barrier() {
    let (clock, acks) = leader();
    let acks = Arc::new(acks);
    let mut network =
        AckNetwork::new(Accepting, Arc::clone(&acks), Arc::new(PendingPurge::new(Arc::clone(&clock) as _)));
    let mut is_sent_to = async |replica| {
        let vote = Vote::new_committed(5, 1);
        let heartbeat = AppendEntriesRequest { vote, prev_log_id: None, leader_commit: None, entries: Vec::new() };
        let before = acks.state.borrow().next;
        let mut client = network.new_heartbeat_client(replica, &Member::default()).await;
        let answers = client.stream_append(futures_util::stream::iter([heartbeat]), RPCOption::new(MS(1000))).await;
        assert!(matches!(answers.expect("a stream").next().await, Some(Ok(Ok(_)))));
        acks.state.borrow().next > before
    };
    answers(&acks, &[4]);
    clock.advance_to(MS(900));
    answers(&acks, &[2, 3, 5]);
    acks.answer_next_heartbeats(MS(500));
    for (replica, is_sent) in [(2, false), (2, true), (3, false), (4, true)] {
        assert_eq!(is_sent_to(replica).await, is_sent, "replica {replica}");
    }
    acks.mark();
    assert!(is_sent_to(5).await);
}

#[test]
fn silence_spares_the_followers_whose_answers_would_renew_the_majority() {
    let (clock, acks) = leader();
    let five = voters([&[1, 2, 3, 4, 5]]);
    let majority = || acks.majority_as_of(clock.monotonic(), in_term(5, &five));
    let silent = |term| [2, 3, 4, 5].map(|replica| acks.is_silent_to(Term::new(term), replica));
    answers(&acks, &[2, 3, 4]);
    clock.advance_to(MS(1_900));
    answers(&acks, &[2]);
    acks.set_silence(Some((Term::new(5), Silence::ToReached { majority_as_of: majority() })));
    assert_eq!([silent(5), silent(6)], [[true, false, false, false], [false; 4]]);
    clock.advance_to(MS(5_000));
    answers(&acks, &[5]);
    assert_eq!(majority(), Some(MS(1_900)), "this news ends the silence");
}
