//! Refuses requests that no other replica of the group can have sent.
//!
//! openraft trusts the messages of its peers. A message that was changed by a defect or a
//! flipped bit could make it persist a term after which no election is possible, lead without
//! an election, or fail an assertion.

use openraft::raft::AppendEntriesRequest;
use quipu_protocol::{LogId, Term};
use quipu_storage::journal::{EntryId, Journal, ReplicaKey};
use tokio::sync::watch;

use super::Group;
use crate::machine::Machine;
use crate::types::{self, RaftLogId, TypeConfig, Vote};

/// Largest difference between the terms of two replicas. Terms increase one by one, so no
/// replica is further behind.
pub(crate) const MAX_TERM_STEP: u64 = 1 << 32;

/// Reason why no other replica of the group can have sent a request.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the variants and their fields")]
pub enum ImplausibleRequest {
    #[error("the request names its receiver, replica {sender}, as its sender")]
    FromItself { sender: u64 },
    #[error("term {term} is more than {MAX_TERM_STEP} above this replica's term {own}")]
    TermTooHigh { term: u64, own: u64 },
    #[error("in group {group}, the sender's log has {sent} where this replica has applied {own}")]
    OtherEntry { group: LogId, sent: EntryId, own: EntryId },
    #[error("the snapshot ends with {last}, and this replica has applied {applied}")]
    OtherSnapshot { last: EntryId, applied: EntryId },
}

/// State of a replica against which requests are checked.
#[derive(Clone)]
pub(crate) struct Admission {
    key: ReplicaKey,
    journal: Journal,
    applied: watch::Receiver<Option<EntryId>>,
}

impl<M: Machine> Group<M> {
    /// Returns the state against which requests are checked. A clone does not keep the
    /// replica running.
    pub(crate) fn admission(&self) -> &Admission {
        &self.inner.admission
    }
}

impl Admission {
    pub(super) fn new(key: ReplicaKey, journal: Journal, applied: watch::Receiver<Option<EntryId>>) -> Self {
        Self { key, journal, applied }
    }

    /// Checks the vote that comes with a request.
    pub(crate) fn check_vote(&self, vote: &Vote) -> Result<(), ImplausibleRequest> {
        let term = vote.leader_id.term;
        let sender = vote.leader_id.voted_for;
        if sender == self.key.replica.get() {
            return Err(ImplausibleRequest::FromItself { sender });
        }
        // A term this low is within the allowed step of any own term, so the journal need not be read.
        if term <= MAX_TERM_STEP {
            return Ok(());
        }
        let vote = self.journal.replica(self.key).and_then(|state| state.vote);
        let own = vote.map_or(0, |vote| Term::get(vote.term));
        match term.saturating_sub(own) {
            0..=MAX_TERM_STEP => Ok(()),
            _ => Err(ImplausibleRequest::TermTooHigh { term, own }),
        }
    }

    /// Checks an append. Entries that are applied here are in the log of every later leader.
    pub(crate) fn check_append(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), ImplausibleRequest> {
        self.check_vote(&request.vote)?;
        // A deposed leader may have other entries. openraft rejects it, and reports the newer term.
        let applied = self.applied.borrow().filter(|applied| applied.term.get() <= request.vote.leader_id.term);
        let Some(applied) = applied else { return Ok(()) };
        let sent = request.prev_log_id.iter().chain(request.entries.iter().map(|entry| &entry.log_id));
        for sent in sent.map(types::entry_id).take_while(|sent| sent.index <= applied.index) {
            let own = if sent.index == applied.index {
                Some(applied)
            } else {
                // An entry that is purged, or unreadable at the moment, is not compared.
                self.journal.entry_id(self.key, sent.index).ok().flatten()
            };
            if let Some(own) = own
                && own != sent
            {
                return Err(ImplausibleRequest::OtherEntry { group: self.key.group, sent, own });
            }
        }
        Ok(())
    }

    /// Checks a snapshot that ends with the entry `last`. Terms never decrease along a log, so the snapshot cannot
    /// have a higher term than an entry that was applied here at the same or a later index.
    pub(crate) fn check_snapshot(&self, vote: &Vote, last: Option<&RaftLogId>) -> Result<(), ImplausibleRequest> {
        self.check_vote(vote)?;
        match (last.map(types::entry_id), *self.applied.borrow()) {
            (Some(last), Some(applied)) if last.index <= applied.index && last.term > applied.term => {
                Err(ImplausibleRequest::OtherSnapshot { last, applied })
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry as _;
    use quipu_formats::peer::{appended, reply, request};
    use quipu_protocol::Index;

    use super::*;
    use crate::fuzzing::Replica;
    use crate::peers::convert;

    /// Append of the leader of `term` with entry 1, which is of the term `written_in`, as committed.
    fn append(term: u64, written_in: u64) -> request::Kind {
        let id = |term, index| types::log_id(EntryId { term: Term::new(term), index: Index::new(index) });
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(term, 2),
            prev_log_id: Some(id(0, 0)),
            entries: vec![types::Entry::new_blank(id(written_in, 1))],
            leader_commit: Some(id(written_in, 1)),
        };
        request::Kind::Append(convert::send_append(&request, 0))
    }

    #[tokio::test]
    async fn other_entries_than_the_applied_ones_are_an_error_unless_their_leader_is_deposed() {
        let replica = Replica::start(quipu_fakes::environment(1)).await;
        replica.answer(append(2, 2)).await;
        replica.applied().wait_for(|applied| applied.is_some_and(|entry| entry.index.get() == 1)).await.unwrap();
        let reply::Kind::Appended(to_deposed) = replica.answer(append(1, 1)).await else { panic!("a refusal") };
        assert!(matches!(to_deposed.outcome, Some(appended::Outcome::Higher(_))), "{to_deposed:?}");
        assert!(matches!(replica.answer(append(3, 1)).await, reply::Kind::Refusal(_)));
    }
}
