//! Converts openraft's messages to messages between nodes, and back.
//!
//! A message is refused with a reason in three cases:
//!
//! - It cannot be decoded.
//! - A term or an index is above `MAX_COUNTER`. openraft increments these numbers, and a replica that saved the
//!   largest possible term could never campaign again.
//! - No Raft log can produce it. openraft relies on terms that never decrease along a log, and on leaders without
//!   entries of a later term than their own.
//!
//! The commit index in an append is lowered to the append's last entry.

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{Snapshot, SnapshotMeta};
use prost::Message;
use quipu_formats::{peer, stored};
use quipu_protocol::{Index, Term, lossless, v1};
use quipu_storage::journal::{EntryId, LowSpace, ReplicaKey};

use crate::group::{ElectionState, MAX_TERM_STEP};
use crate::types::{self, AppendAnswer, RaftLogId, TypeConfig, Vote, entry};

/// Largest accepted term or index. Real ones increase one by one, and stay far below it.
const MAX_COUNTER: u64 = 1 << 62;

/// Largest last index of a snapshot. The receiver continues from there, and needs indexes
/// after it.
const MAX_SNAPSHOT_INDEX: u64 = MAX_COUNTER / 2;

/// A message that cannot be decoded, has a number out of range, or cannot come from a correct Raft replica.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} cannot be read: {reason}")]
pub struct Unreadable {
    what: &'static str,
    reason: String,
}

fn unreadable(what: &'static str, reason: impl ToString) -> Unreadable {
    Unreadable { what, reason: reason.to_string() }
}

pub(crate) fn vote_to_wire(vote: &Vote) -> peer::Ballot {
    peer::Ballot { term: vote.leader_id.term, voted_for: vote.leader_id.voted_for, committed: vote.committed }
}

pub(crate) fn vote_from_wire(ballot: Option<peer::Ballot>) -> Result<Vote, Unreadable> {
    let ballot = ballot.ok_or_else(|| unreadable("a message", "it has no ballot"))?;
    check_counter("term", ballot.term)?;
    Ok(if ballot.committed {
        Vote::new_committed(ballot.term, ballot.voted_for)
    } else {
        Vote::new(ballot.term, ballot.voted_for)
    })
}

/// Converts the vote in a leader's message, which a majority must have granted.
fn leader_vote(ballot: Option<peer::Ballot>) -> Result<Vote, Unreadable> {
    let vote = vote_from_wire(ballot)?;
    if !vote.committed {
        return Err(unreadable("a leader's message", "its vote was not granted by a majority"));
    }
    Ok(vote)
}

/// Converts the vote in a candidate's message, which no majority can have granted yet.
fn candidate_vote(ballot: Option<peer::Ballot>) -> Result<Vote, Unreadable> {
    let vote = vote_from_wire(ballot)?;
    if vote.committed {
        return Err(unreadable("a candidate's message", "its vote is that of a leader"));
    }
    Ok(vote)
}

/// Refuses an answer whose vote is more than [`MAX_TERM_STEP`] above `term`, the term of the request. No correct
/// replica is that far ahead, and adopting its term would use up the range of terms.
pub(crate) fn check_answer(vote: &Vote, term: u64) -> Result<(), Unreadable> {
    let answered = vote.leader_id.term;
    if answered.saturating_sub(term) > MAX_TERM_STEP {
        return Err(unreadable("an answer", format!("term {answered} is more than {MAX_TERM_STEP} above term {term}")));
    }
    Ok(())
}

/// Converts the id of a journal entry to its wire form.
pub fn send_entry_id(id: EntryId) -> peer::EntryId {
    peer::EntryId { term: id.term.get(), index: id.index.get() }
}

fn log_id_to_wire(id: &RaftLogId) -> peer::EntryId {
    peer::EntryId { term: id.leader_id.term, index: id.index }
}

fn log_id_from_wire(id: peer::EntryId) -> Result<RaftLogId, Unreadable> {
    check_counter("term", id.term)?;
    check_counter("index", id.index)?;
    Ok(types::log_id(EntryId { term: Term::new(id.term), index: Index::new(id.index) }))
}

fn check_counter(what: &str, number: u64) -> Result<(), Unreadable> {
    match number {
        0..=MAX_COUNTER => Ok(()),
        _ => Err(unreadable("a message", format!("{what} {number} is above the bound of {MAX_COUNTER}"))),
    }
}

/// Converts an append to its wire form. The group's network sets `heartbeat` and `retained` afterwards, in heartbeats.
pub(crate) fn send_append(request: &AppendEntriesRequest<TypeConfig>, pipeline: u64) -> peer::Append {
    let entries = request.entries.iter().map(|entry| {
        let stored = entry::to_stored(entry.clone());
        peer::Entry { term: stored.id.term.get(), index: stored.id.index.get(), payload: stored.payload }
    });
    peer::Append {
        ballot: Some(vote_to_wire(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_wire),
        commit: request.leader_commit.as_ref().map(log_id_to_wire),
        entries: entries.collect(),
        pipeline,
        heartbeat: None,
        retained: None,
    }
}

/// Converts an append. Fails unless its entries are consecutive, their terms never decrease, and no term is above
/// the leader's.
pub(crate) fn receive_append(append: peer::Append) -> Result<AppendEntriesRequest<TypeConfig>, Unreadable> {
    let vote = leader_vote(append.ballot)?;
    let mut next = append.previous.map_or(0, |id| id.index.saturating_add(1));
    let mut previous_term = append.previous.map_or(0, |id| id.term);
    let mut entries = Vec::new();
    for sent in append.entries {
        if sent.index != next {
            return Err(unreadable("an append", format!("entry {} comes in place of entry {next}", sent.index)));
        }
        next = next.saturating_add(1);
        if sent.term < previous_term {
            let reason = format!("entry {} of term {} follows one of term {previous_term}", sent.index, sent.term);
            return Err(unreadable("an append", reason));
        }
        previous_term = sent.term;
        check_counter("term", sent.term)?;
        check_counter("index", sent.index)?;
        let id = EntryId { term: Term::new(sent.term), index: Index::new(sent.index) };
        let entry = quipu_storage::journal::Entry { id, payload: sent.payload };
        entries.push(entry::from_stored(entry).map_err(|error| unreadable("an entry", error))?);
    }
    let highest_term = append.commit.map_or(previous_term, |commit| commit.term.max(previous_term));
    if highest_term > vote.leader_id.term {
        let reason = format!("the leader of term {} has an entry of term {highest_term}", vote.leader_id.term);
        return Err(unreadable("an append", reason));
    }
    let prev_log_id = append.previous.map(log_id_from_wire).transpose()?;
    let leader_commit = match append.commit.map(log_id_from_wire).transpose()? {
        Some(commit) => clamp_commit(commit, prev_log_id, &entries)?,
        None => None,
    };
    Ok(AppendEntriesRequest { vote, prev_log_id, leader_commit, entries })
}

/// Limits the leader's `commit` to what an append with `entries` after `previous` proves. Fails if `commit`
/// contradicts these entries.
///
/// openraft applies everything up to the result, even entries that do not exist here. As in
/// Raft, the result is therefore no later than the append's last entry. The next append reports
/// the later ones.
fn clamp_commit(
    commit: RaftLogId,
    previous: Option<RaftLogId>,
    entries: &[types::Entry],
) -> Result<Option<RaftLogId>, Unreadable> {
    let commit_term = commit.leader_id.term;
    let impossible = || unreadable("an append", format!("its leader's log cannot have the committed entry {commit}"));
    let sent_ids = previous.into_iter().chain(entries.iter().map(|entry| entry.log_id));
    let last_up_to_commit = sent_ids.take_while(|id| id.index <= commit.index).last();
    match last_up_to_commit {
        // The append names the committed index, so both must name the same entry.
        Some(id) if id.index == commit.index => {
            if id != commit {
                return Err(impossible());
            }
            Ok(Some(id))
        }
        // The committed entry comes after the append, so the whole append is committed.
        Some(last) => {
            if last.leader_id.term > commit_term {
                return Err(impossible());
            }
            Ok(Some(last))
        }
        // The committed entry comes before the append, or the append names no entry.
        None => {
            let Some(previous) = previous else { return Ok(None) };
            if commit_term > previous.leader_id.term {
                return Err(impossible());
            }
            // Pass the commit on only if it has the term of `previous`. openraft compares terms first, so it would
            // assume that it has any entry of an earlier term, whatever its index. Little is lost: the leader soon
            // commits an entry of its own term.
            Ok((commit_term == previous.leader_id.term).then_some(commit))
        }
    }
}

/// Converts a shortage of disk space to its message.
pub fn send_low_space(LowSpace { free, bound }: LowSpace) -> v1::LowSpace {
    v1::LowSpace { free_bytes: free, needed_bytes: bound }
}

/// Reads a shortage of disk space from its message.
pub fn receive_low_space(low: v1::LowSpace) -> LowSpace {
    LowSpace { free: low.free_bytes, bound: low.needed_bytes }
}

/// Converts the answer to an append. Only the outcome is set: the fields about the state of the node are added later.
pub(crate) fn send_appended(response: AppendAnswer) -> peer::Appended {
    use peer::appended::Outcome;
    // A case of a `oneof` needs a value. The receiver ignores the boolean.
    let outcome = match response {
        AppendAnswer::Success => Outcome::Done(true),
        AppendAnswer::Conflict { last } => {
            Outcome::Conflict(peer::Conflict { last: last.as_ref().map(log_id_to_wire) })
        }
        AppendAnswer::HigherVote(vote) => Outcome::Higher(vote_to_wire(&vote)),
    };
    peer::Appended { outcome: Some(outcome), ..peer::Appended::default() }
}

pub(crate) fn receive_appended(reply: peer::Appended) -> Result<AppendAnswer, Unreadable> {
    use peer::appended::Outcome;
    Ok(match reply.outcome.ok_or_else(|| unreadable("an answer to an append", "it has no outcome"))? {
        Outcome::Done(_) => AppendAnswer::Success,
        Outcome::Conflict(conflict) => {
            AppendAnswer::Conflict { last: conflict.last.map(log_id_from_wire).transpose()? }
        }
        Outcome::Higher(ballot) => AppendAnswer::HigherVote(vote_from_wire(Some(ballot))?),
    })
}

pub(crate) fn send_vote(request: &VoteRequest<TypeConfig>) -> peer::Vote {
    peer::Vote {
        ballot: Some(vote_to_wire(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to_wire),
        transfer_from: request.leadership_transfer_from.as_ref().map(vote_to_wire),
    }
}

pub(crate) fn receive_vote(request: peer::Vote) -> Result<VoteRequest<TypeConfig>, Unreadable> {
    Ok(VoteRequest {
        vote: candidate_vote(request.ballot)?,
        last_log_id: request.last.map(log_id_from_wire).transpose()?,
        leadership_transfer_from: request.transfer_from.map(|from| vote_from_wire(Some(from))).transpose()?,
    })
}

pub(crate) fn send_vote_reply(response: &VoteResponse<TypeConfig>) -> peer::VoteReply {
    peer::VoteReply {
        ballot: Some(vote_to_wire(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(log_id_to_wire),
    }
}

pub(crate) fn receive_vote_reply(reply: peer::VoteReply) -> Result<VoteResponse<TypeConfig>, Unreadable> {
    let last_log_id = reply.last.map(log_id_from_wire).transpose()?;
    Ok(VoteResponse { vote: vote_from_wire(reply.ballot)?, vote_granted: reply.granted, last_log_id })
}

/// Converts the election state of the replica `key` to its message.
pub fn send_election_state(key: ReplicaKey, state: &ElectionState) -> peer::ElectionState {
    let group = key.group.get();
    let replica = key.replica.get();
    peer::ElectionState {
        group,
        replica,
        ballot: Some(vote_to_wire(&state.vote)),
        last: state.last.as_ref().map(log_id_to_wire),
    }
}

/// Reads a replica's election state from its message. Fails if the vote or the last entry is invalid.
pub fn receive_election_state(state: peer::ElectionState) -> Result<ElectionState, Unreadable> {
    Ok(ElectionState { vote: vote_from_wire(state.ballot)?, last: state.last.map(log_id_from_wire).transpose()? })
}

/// Snapshot of openraft. Its data is the encoded state of the machine.
pub(crate) type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, Bytes>;

pub(crate) fn send_snapshot(vote: &Vote, snapshot: &RaftSnapshot) -> peer::Snapshot {
    let membership = &snapshot.meta.last_membership;
    peer::Snapshot {
        ballot: Some(vote_to_wire(vote)),
        last: snapshot.meta.last_log_id.as_ref().map(log_id_to_wire),
        membership_entry: membership.log_id().as_ref().map(log_id_to_wire),
        membership: entry::stored_membership(membership.membership()).encode_to_vec().into(),
        data: snapshot.snapshot.clone(),
    }
}

pub(crate) fn receive_snapshot(sent: peer::Snapshot) -> Result<(Vote, RaftSnapshot), Unreadable> {
    let membership: stored::Membership =
        lossless::decode(sent.membership).map_err(|error| unreadable("a snapshot", error))?;
    let membership = entry::membership_of(&membership).map_err(|error| unreadable("a snapshot", error))?;
    let meta = SnapshotMeta {
        last_log_id: sent.last.map(log_id_from_wire).transpose()?,
        last_membership: types::StoredMembership::new(
            sent.membership_entry.map(log_id_from_wire).transpose()?,
            membership,
        ),
    };
    let vote = leader_vote(sent.ballot)?;
    if *meta.last_membership.log_id() > meta.last_log_id {
        return Err(unreadable("a snapshot", "its membership was set behind its last entry"));
    }
    if let Some(last) = &meta.last_log_id
        && (last.leader_id.term > vote.leader_id.term || last.index > MAX_SNAPSHOT_INDEX)
    {
        let reason = format!("it ends with entry {last}, and comes from the leader of term {}", vote.leader_id.term);
        return Err(unreadable("a snapshot", reason));
    }
    Ok((vote, Snapshot { meta, snapshot: sent.data }))
}

pub(crate) fn receive_snapshot_reply(reply: peer::SnapshotReply) -> Result<SnapshotResponse<TypeConfig>, Unreadable> {
    Ok(SnapshotResponse::new(vote_from_wire(reply.ballot)?))
}

pub(crate) fn send_transfer(request: &TransferLeaderRequest<TypeConfig>) -> peer::TransferLeader {
    peer::TransferLeader {
        from: Some(vote_to_wire(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(log_id_to_wire),
    }
}

pub(crate) fn receive_transfer(request: peer::TransferLeader) -> Result<TransferLeaderRequest<TypeConfig>, Unreadable> {
    let from_leader = vote_from_wire(request.from)?;
    let last_log_id = request.last.map(log_id_from_wire).transpose()?;
    Ok(TransferLeaderRequest::new(from_leader, request.to, last_log_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_learns_the_last_entry_of_a_follower_from_its_conflict() {
        use openraft::raft::{AppendError, ConflictHint};

        let id = RaftLogId::new_term_index;
        let conflict =
            |log_ids| Err(AppendError::Conflict { log_id: id(3, 90), hint: Some(ConflictHint::new(log_ids)) });
        for (of_follower, for_leader) in [(vec![], vec![]), (vec![id(1, 5), id(2, 9)], vec![id(2, 9)])] {
            let sent = send_appended(AppendAnswer::from(conflict(of_follower)));
            let received = receive_appended(sent).unwrap();
            assert_eq!(received.into_result(Some(id(3, 90)), Some(id(3, 91))), Ok(conflict(for_leader)));
        }
    }

    #[test]
    fn impossible_terms_and_indexes_are_refused() {
        let ballot = |term| Some(peer::Ballot { term, voted_for: 1, committed: false });
        let last = |term, index| Some(peer::EntryId { term, index });
        let request = |ballot, last| peer::Vote { ballot, last, transfer_from: None };
        assert!(receive_vote(request(ballot(MAX_COUNTER), last(MAX_COUNTER, MAX_COUNTER))).is_ok());
        for vote in [
            request(ballot(u64::MAX), None),
            request(ballot(1), last(u64::MAX, 1)),
            request(ballot(1), last(1, MAX_COUNTER + 1)),
        ] {
            let error = receive_vote(vote).expect_err("refused").to_string();
            assert!(error.contains("above the bound"), "{error}");
        }
        let entry = |term| peer::Entry { term, index: 0, payload: Bytes::new() };
        let ballot = Some(peer::Ballot { term: MAX_COUNTER, voted_for: 1, committed: true });
        let append = peer::Append { ballot, entries: vec![entry(u64::MAX)], ..peer::Append::default() };
        let error = receive_append(append).expect_err("refused").to_string();
        assert!(error.contains("above the bound"), "{error}");
        let answer = Vote::new(MAX_TERM_STEP + 2, 1);
        assert!(check_answer(&answer, 2).is_ok() && check_answer(&answer, 1).is_err());
    }

    /// Entries without a command from index 8 on, one of each term.
    fn entries(terms: &[u64]) -> Vec<peer::Entry> {
        let blank = stored::Entry { payload: Some(stored::entry::Payload::Blank(stored::Blank {})) };
        let payload = Bytes::from(blank.encode_to_vec());
        let entry = |(term, index): (&u64, u64)| peer::Entry { term: *term, index, payload: payload.clone() };
        terms.iter().zip(8..).map(entry).collect()
    }

    #[test]
    fn commit_index_is_limited_to_the_entries_of_the_append() {
        let id = |term, index| Some(peer::EntryId { term, index });
        // The leader's log has entries 7 and 8 of term 3, entry 9 of term 4, and later ones.
        let committed = |commit| {
            let ballot = Some(peer::Ballot { term: 5, voted_for: 1, committed: true });
            let (previous, entries) = (id(3, 7), entries(&[3, 4]));
            let append = peer::Append { ballot, previous, commit, entries, ..peer::Append::default() };
            receive_append(append).map(|request| request.leader_commit.as_ref().map(log_id_to_wire))
        };
        for known in [None, id(3, 2), id(3, 7), id(3, 8), id(4, 9)] {
            assert_eq!(committed(known), Ok(known));
        }
        for beyond in [id(4, 10), id(5, 1000), id(5, MAX_COUNTER)] {
            assert_eq!(committed(beyond), Ok(id(4, 9)), "{beyond:?}");
        }
        assert_eq!(committed(id(2, 6)), Ok(None), "the last entry of term 2 is unknown");
        for impossible in [id(4, 2), id(2, 7), id(4, 8), id(3, 9), id(3, 10), id(6, 10)] {
            committed(impossible).expect_err("no leader has such a log");
        }
    }

    #[test]
    fn impossible_entries_and_snapshots_are_refused() {
        let ballot = |committed| Some(peer::Ballot { term: 5, voted_for: 1, committed });
        let id = |term, index| Some(peer::EntryId { term, index });
        let append = |ballot, previous, terms: &[u64]| {
            let append = peer::Append { ballot, previous, entries: entries(terms), ..peer::Append::default() };
            receive_append(append).map(drop).map_err(|error| error.to_string())
        };
        assert_eq!(append(ballot(true), id(3, 7), &[3, 4, 5]), Ok(()));
        for (refused, why) in [
            (append(ballot(false), id(3, 7), &[3]), "granted by a majority"),
            (append(ballot(true), id(3, 7), &[4, 3]), "follows one of term 4"),
            (append(ballot(true), id(3, 7), &[6]), "has an entry of term 6"),
            (append(ballot(true), id(6, 7), &[]), "has an entry of term 6"),
        ] {
            let error = refused.expect_err("refused");
            assert!(error.contains(why), "{error}");
        }
        let vote = peer::Vote { ballot: ballot(true), last: None, transfer_from: None };
        assert!(receive_vote(vote).is_err());
        let snapshot = |last| peer::Snapshot { ballot: ballot(true), last, ..peer::Snapshot::default() };
        assert!(receive_snapshot(snapshot(id(5, 7))).is_ok());
        assert!(receive_snapshot(snapshot(id(6, 7))).is_err());
        assert!(receive_snapshot(snapshot(id(5, MAX_COUNTER))).is_err());
    }
}
