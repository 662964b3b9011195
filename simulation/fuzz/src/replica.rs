//! Messages of other replicas, sent to a running replica.
//!
//! Input: a byte (0: a node's introduction follows), then an encoded request. Terms and indexes
//! below `RELATIVE` count from the replica's own, so that an input means the same whatever came
//! before it. Nothing may panic, and afterwards the replica has to vote for a candidate of a later
//! term and to follow it.
//!
//! Only appends that the replica accepts contain a committed entry, which may be any: openraft uses
//! the one of a refused append as well.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quipu_formats::peer::{self, appended, reply, request};
use quipu_formats::stored;
use quipu_protocol::{Index, ReplicaId};
use quipu_raft::fuzzing::{CLUSTER, KEY, Replica};
use quipu_storage::journal::EntryId;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::choice;

/// First value that does not count from the replica's own; see the module.
const RELATIVE: u64 = 1 << 16;
/// Number of inputs before the replica is replaced by a new one.
const INPUTS: u32 = 2_000;
/// Maximum time for any answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of a transfer of leadership, which may wait for entries that never come.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1);
/// Replica that leads in the end.
const LEADER: u64 = 2;

thread_local! {
    static RUNNING: RefCell<Option<(Runtime, Replica, u32)>> = const { RefCell::new(None) };
}

/// Sends the input to the replica.
pub fn run(input: &[u8]) {
    RUNNING.with_borrow_mut(|running| {
        if running.as_ref().is_some_and(|(_, _, inputs)| *inputs >= INPUTS) {
            *running = None;
        }
        let (runtime, replica, inputs) = running.get_or_insert_with(|| {
            let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
            let replica = runtime.block_on(Replica::start(quipu_sdk::system::environment()));
            (runtime, replica, 0)
        });
        *inputs += 1;
        let (how, bytes) = choice(input);
        match how {
            0 => introduce(replica, bytes, *inputs),
            _ => runtime.block_on(request(replica, bytes)),
        }
    });
}

fn introduce(replica: &Replica, bytes: &[u8], input: u32) {
    let Ok(from) = peer::Introduction::decode(bytes) else { return };
    replica.admit(&from);
    // Incarnation of a disk that no input contains.
    let incarnation = u64::from(input) << 32 | 0x00D1_5C00;
    let next = peer::Introduction { node: u64::MAX - 1, incarnation, boot_count: 1, boot: 7, ..introduction() };
    assert!(replica.admit(&next), "a new disk is refused after {from:?}");
}

async fn request(replica: &Replica, bytes: &[u8]) {
    let Ok(peer::Request { kind: Some(kind), .. }) = peer::Request::decode(bytes) else { return };
    let kind = placed(replica, kind);
    if let request::Kind::NodeHeartbeat(heartbeat) = &kind {
        let own = Progress::of(replica);
        for claim in heartbeat.changed.iter().filter(|claim| replica.accept_claim(claim)) {
            assert!(claim.term >= own.term, "a replica in term {} accepts {claim:?}", own.term);
        }
    }
    let patience = if matches!(kind, request::Kind::TransferLeader(_)) { TRANSFER_TIMEOUT } else { ANSWER_TIMEOUT };
    let answered = timeout(patience, replica.answer(kind)).await;
    assert!(answered.is_ok() || patience == TRANSFER_TIMEOUT, "the replica does not answer");
    timeout(ANSWER_TIMEOUT, follows_a_later_leader(replica)).await.expect("the replica answers");
    let stopped = replica.stopped();
    assert!(stopped.is_none(), "the replica has stopped: {stopped:?}");
}

/// Progress of the replica.
struct Progress {
    term: u64,
    voted_for: u64,
    last: peer::EntryId,
    /// Last entry that is known to be committed. Every leader has it, and none replaces it.
    committed: peer::EntryId,
}

impl Progress {
    fn of(replica: &Replica) -> Self {
        let held = replica.journal().replica(KEY).expect("a founder has an entry");
        let committed = [held.purged, held.snapshot, replica.committed()].into_iter().flatten();
        let committed = committed.max_by_key(|id| id.index);
        // A snapshot may be ahead of the last entry in the journal, which is purged soon.
        let last = held.last.into_iter().chain(committed).max_by_key(|id| id.index);
        Self {
            term: held.vote.map_or(0, |vote| vote.term.get()),
            voted_for: held.vote.and_then(|vote| vote.voted_for).map_or(0, ReplicaId::get),
            last: last.map(sent).unwrap_or_default(),
            committed: committed.map(sent).unwrap_or_default(),
        }
    }
}

fn sent(id: EntryId) -> peer::EntryId {
    peer::EntryId { term: id.term.get(), index: id.index.get() }
}

fn held(replica: &Replica, index: u64) -> Option<peer::EntryId> {
    replica.journal().entry_id(KEY, Index::new(index)).ok().flatten().map(sent)
}

fn counted_from(own: u64, number: u64) -> u64 {
    if number < RELATIVE { own + number } else { number }
}

/// The request, with terms and indexes that count from the replica's own.
fn placed(replica: &Replica, kind: request::Kind) -> request::Kind {
    let own = Progress::of(replica);
    let ballot = |ballot: peer::Ballot| peer::Ballot { term: counted_from(own.term, ballot.term), ..ballot };
    // The index counts back from the replica's last entry. Term 0 is the term of the entry there.
    let id = |id: peer::EntryId| {
        if id.index >= RELATIVE {
            return id;
        }
        let index = own.last.index.saturating_sub(id.index);
        if index <= own.committed.index {
            return own.committed;
        }
        let there = held(replica, index).map_or(own.term, |held| held.term);
        peer::EntryId { term: if id.term == 0 { there } else { counted_from(own.term, id.term) }, index }
    };
    let vote = |vote: peer::Vote| peer::Vote { ballot: vote.ballot.map(ballot), last: vote.last.map(id), ..vote };
    match kind {
        request::Kind::Append(append) => {
            let ballot = append.ballot.map(ballot);
            let previous = Some(append.previous.map_or(own.committed, id));
            let first = previous.map_or(0, |previous| previous.index.saturating_add(1));
            let entry = |(entry, ordinal): (peer::Entry, u64)| peer::Entry {
                term: counted_from(own.term, entry.term),
                index: first.saturating_add(ordinal),
                payload: entry.payload,
            };
            let entries = append.entries.into_iter().zip(0..).map(entry).collect();
            let sent = peer::Append {
                ballot,
                previous,
                entries,
                commit: None,
                pipeline: 0,
                heartbeat: append.heartbeat,
                retained: None,
            };
            let commit = append.commit.and_then(|commit| committed(replica, &own, &sent, commit));
            request::Kind::Append(peer::Append { commit, ..sent })
        }
        request::Kind::Vote(asked) => request::Kind::Vote(vote(asked)),
        request::Kind::PreVote(asked) => request::Kind::PreVote(vote(asked)),
        request::Kind::Snapshot(snapshot) => {
            let last = |last: peer::EntryId| peer::EntryId {
                term: counted_from(own.term, last.term),
                index: counted_from(own.last.index, last.index),
            };
            request::Kind::Snapshot(peer::Snapshot {
                ballot: snapshot.ballot.map(ballot),
                last: snapshot.last.map(last),
                membership_entry: snapshot.membership_entry.map(id),
                ..snapshot
            })
        }
        request::Kind::TransferLeader(transfer) => request::Kind::TransferLeader(peer::TransferLeader {
            from: transfer.from.map(ballot),
            last: transfer.last.map(id),
            ..transfer
        }),
        request::Kind::NodeHeartbeat(mut heartbeat) => {
            for claim in &mut heartbeat.changed {
                // Term 0 is the one before the replica's.
                claim.term = counted_from(own.term.saturating_sub(1), claim.term);
                claim.matched = claim.matched.map(id);
            }
            request::Kind::NodeHeartbeat(heartbeat)
        }
        other @ (request::Kind::Sleep(_) | request::Kind::Wake(_) | request::Kind::CheckCandidate(_)) => other,
    }
}

/// Committed entry of an append, if the replica accepts its sender as leader and has the entry
/// before. The index counts back from the append's last entry, and from [`RELATIVE`] on ahead. Term
/// 0 is that of the entry there; any other counts back from the leader's.
fn committed(replica: &Replica, own: &Progress, append: &peer::Append, said: peer::EntryId) -> Option<peer::EntryId> {
    let ballot = append.ballot?;
    let is_leader = (ballot.term, ballot.voted_for) == (own.term, own.voted_for) || ballot.term > own.term;
    let has_previous = append.previous.is_none_or(|previous| held(replica, previous.index) == Some(previous));
    if !is_leader || !has_previous {
        return None;
    }
    let last = append.entries.last().map(|entry| entry.index).or(append.previous.map(|previous| previous.index))?;
    let index = match said.index.checked_sub(RELATIVE) {
        Some(ahead) => last.saturating_add(ahead),
        None => last.checked_sub(said.index)?,
    };
    // The append does not contain the terms of entries before its own.
    if said.term != 0 && append.previous.is_none_or(|previous| previous.index <= index) {
        return Some(peer::EntryId { term: ballot.term.wrapping_sub(said.term), index });
    }
    let sent = append.entries.iter().find(|entry| entry.index == index);
    let there = sent.map(|entry| peer::EntryId { term: entry.term, index }).or_else(|| held(replica, index));
    there.or((index > last).then_some(peer::EntryId { term: ballot.term, index }))
}

/// Lets another replica be elected, and lets the replica follow it.
async fn follows_a_later_leader(replica: &Replica) {
    let Progress { term, mut last, .. } = Progress::of(replica);
    let mut term = term + 1;
    let mut transfer_from = None;
    for _ in 0..4 {
        let ballot = Some(peer::Ballot { term, voted_for: LEADER, committed: false });
        // The leader before it agrees, so that no lease has to end first.
        let vote = peer::Vote { ballot, last: Some(last), transfer_from };
        match replica.answer(request::Kind::Vote(vote)).await {
            reply::Kind::Vote(reply) if reply.granted => return takes_an_entry(replica, term, last).await,
            // The replica may have a later term by now.
            reply::Kind::Vote(reply) => {
                term = reply.ballot.map_or(term, |ballot| ballot.term.max(term)) + 1;
                last = reply.last.unwrap_or(last);
                transfer_from = reply.ballot;
            }
            other => panic!("the replica does not vote in term {term}: {other:?}"),
        }
    }
    panic!("the replica gives no vote up to term {term}");
}

async fn takes_an_entry(replica: &Replica, term: u64, last: peer::EntryId) {
    let payload = stored::Entry { payload: Some(stored::entry::Payload::Blank(stored::Blank {})) };
    let entry = peer::Entry { term, index: last.index + 1, payload: payload.encode_to_vec().into() };
    let append = peer::Append {
        ballot: Some(peer::Ballot { term, voted_for: LEADER, committed: true }),
        previous: Some(last),
        entries: vec![entry],
        ..peer::Append::default()
    };
    let answer = replica.answer(request::Kind::Append(append)).await;
    let is_done = |appended: &peer::Appended| appended.outcome == Some(appended::Outcome::Done(true));
    assert!(
        matches!(&answer, reply::Kind::Appended(appended) if is_done(appended)),
        "the replica does not follow the leader of term {term}: {answer:?}"
    );
}

fn introduction() -> peer::Introduction {
    peer::Introduction {
        node: LEADER,
        incarnation: 9,
        boot_count: 3,
        boot: 5,
        cluster_id: CLUSTER.get(),
        address: "node-2:1".to_owned(),
        starts: vec![peer::DiskStart { boot_count: 3, boot: 5, journal_commit: 40 }],
        ..peer::Introduction::default()
    }
}

/// One message of every kind.
pub fn seeds() -> Vec<Vec<u8>> {
    let ballot = |committed| Some(peer::Ballot { term: 1, voted_for: LEADER, committed });
    let here = |index| Some(peer::EntryId { term: 0, index });
    let payload = |payload| Bytes::from(stored::Entry { payload: Some(payload) }.encode_to_vec());
    let command = || payload(stored::entry::Payload::Command(Bytes::from_static(b"a command")));
    let membership = stored::Membership {
        configs: vec![stored::Voters { replicas: vec![1, 2] }],
        members: vec![stored::Member { replica: 1, node: 1 }, stored::Member { replica: 2, node: 2 }],
    };
    let payloads = [command(), payload(stored::entry::Payload::Membership(membership.clone())), command()];
    let entries = payloads.map(|payload| peer::Entry { term: 1, index: 0, payload });
    let append = peer::Append {
        ballot: ballot(true),
        previous: here(0),
        commit: here(1),
        entries: entries.to_vec(),
        ..peer::Append::default()
    };
    // Entries that nobody has, of the leader's term and of the one before.
    let commit = |term| Some(peer::EntryId { term, index: RELATIVE + 5 });
    let ahead = [0, 1].map(|term| request::Kind::Append(peer::Append { commit: commit(term), ..append.clone() }));
    let vote = peer::Vote { ballot: ballot(false), last: here(0), transfer_from: None };
    let snapshot = peer::Snapshot {
        ballot: ballot(true),
        last: here(5),
        membership_entry: here(0),
        membership: membership.encode_to_vec().into(),
        data: Bytes::from_static(b"state"),
    };
    let transfer = peer::TransferLeader { from: ballot(true), to: 3, last: here(0) };
    let claims =
        [0, 1].map(|term| peer::Claim { from: LEADER, to: 1, term, matched: here(0), ..peer::Claim::default() });
    let requests = [
        request::Kind::NodeHeartbeat(peer::NodeHeartbeat { changed: claims.into(), ..peer::NodeHeartbeat::default() }),
        request::Kind::Append(append),
        request::Kind::Vote(vote),
        request::Kind::PreVote(vote),
        request::Kind::Snapshot(snapshot),
        request::Kind::TransferLeader(transfer),
    ];
    let requests = requests.into_iter().chain(ahead).map(|kind| {
        let request = peer::Request { group: 1, from: LEADER, to: 1, kind: Some(kind), ..peer::Request::default() };
        [&[1][..], &request.encode_to_vec()[..]].concat()
    });
    let introduction = [&[0][..], &introduction().encode_to_vec()[..]].concat();
    requests.chain([introduction]).collect()
}
