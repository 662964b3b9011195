//! Finds the recipient of a peer's request, and returns its answer.

use std::fmt::Display;
use std::sync::Arc;

use quipu_formats::peer::{self, Refusal, Request, refusal as refused, reply, request};
use quipu_protocol::{Index, LogId, ReplicaId, Term};
use quipu_storage::journal::{EntryId, ReplicaKey};

use super::endpoint::Endpoint;
use crate::peers::framing::convert;
use crate::peers::{GroupNetwork, Peers, refusal};
use crate::points::replica_point;

/// Identifies the appends from one replica to another: their group, their sender and their recipient.
pub(super) type LaneKey = (LogId, ReplicaId, ReplicaId);

/// Recipient and sender of a request.
#[derive(Clone, Copy)]
pub(super) struct Address {
    group: LogId,
    from: ReplicaId,
    to: ReplicaId,
    /// Version of the sender's catalog. The recipient waits for it if it does not know the replica yet.
    catalog_version: u64,
    /// Term of the sender, if it claims to lead.
    leader_term: Option<Term>,
}

impl Address {
    pub(super) fn of(request: &Request) -> Self {
        let leader_term = request.kind.as_ref().and_then(|kind| match kind {
            request::Kind::Append(append) => Some(append.ballot?.term),
            request::Kind::Snapshot(snapshot) => Some(snapshot.ballot?.term),
            request::Kind::TransferLeader(transfer) => Some(transfer.from?.term),
            request::Kind::Sleep(sleep) => Some(sleep.last?.term),
            request::Kind::Vote(_)
            | request::Kind::PreVote(_)
            | request::Kind::Wake(_)
            | request::Kind::CheckCandidate(_)
            | request::Kind::NodeHeartbeat(_) => None,
        });
        Self {
            group: LogId::new(request.group),
            from: ReplicaId::new(request.from),
            to: ReplicaId::new(request.to),
            catalog_version: request.catalog_version,
            leader_term: leader_term.map(Term::new),
        }
    }

    pub(super) fn key(&self) -> LaneKey {
        (self.group, self.from, self.to)
    }

    pub(super) async fn find(&self, peers: &Peers) -> Result<Arc<dyn Endpoint>, Refusal> {
        peers.registry().find(self.group, self.to, self.catalog_version, self.leader_term).await
    }

    /// Returns the recipient's answer to a single request, which is any request but a pipelined append.
    pub(super) async fn answer(&self, peers: &Arc<Peers>, kind: request::Kind) -> Result<reply::Kind, Refusal> {
        let key = ReplicaKey { group: self.group, replica: self.to };
        let control = || peers.registry().sleep_control().ok_or_else(|| stopped("the node has ended"));
        let id = |entry: peer::EntryId| EntryId { term: Term::new(entry.term), index: Index::new(entry.index) };
        if let request::Kind::CheckCandidate(candidate) = kind {
            let agrees = control()?.accepts_candidate(key, candidate.last.map(id));
            return agrees.map(reply::Kind::Agrees).ok_or_else(|| stopped("the replica cannot lead"));
        }
        let found = self.find(peers).await;
        if let (request::Kind::Vote(vote) | request::Kind::PreVote(vote), Ok(_)) = (&kind, &found) {
            let network = GroupNetwork::new(Arc::clone(peers), self.group, self.to);
            let checked = Box::pin(network.check_candidate(self.from, vote.last.map(id))).await;
            checked.map_err(|veto| refusal(refused::Reason::NotNow, veto.to_string()))?;
        }
        match kind {
            request::Kind::Sleep(sleep) => {
                let agrees = control()?.on_sleep(key, sleep);
                agrees.map(reply::Kind::Agrees).ok_or_else(|| stopped("the replica does not take part"))
            }
            request::Kind::Wake(_) => Ok(reply::Kind::Agrees(control()?.on_wake(key).await)),
            request::Kind::Vote(vote) => {
                let reply = answer_vote(peers, &*found?, vote).await?;
                announce(key, vote.last.map(id), &reply);
                Ok(reply)
            }
            kind => {
                let reply = answer_one(&*found?, kind).await;
                announce(key, None, &reply);
                Ok(reply)
            }
        }
    }
}

/// Answers a request for a vote before its deadline, even if the disk needs longer to save the vote.
async fn answer_vote(peers: &Peers, endpoint: &dyn Endpoint, vote: peer::Vote) -> Result<reply::Kind, Refusal> {
    let answer = answer_one(endpoint, request::Kind::Vote(vote));
    match peers.environment().clock.timeout(peers.limits.control / 2, answer).await {
        Ok(reply) => Ok(reply),
        Err(_) if endpoint.is_stalled() => Err(refusal(refused::Reason::NotNow, "the disk completes no writes")),
        Err(_) => Ok(reply::Kind::VotePending(peer::VotePending {})),
    }
}

/// Returns a replica's answer to a single request.
pub(crate) async fn answer_one(endpoint: &dyn Endpoint, kind: request::Kind) -> reply::Kind {
    match try_answer(endpoint, kind).await {
        Ok(kind) => kind,
        Err(refusal) => reply::Kind::Refusal(refusal),
    }
}

async fn try_answer(endpoint: &dyn Endpoint, kind: request::Kind) -> Result<reply::Kind, Refusal> {
    let malformed = |error: convert::Unreadable| refusal(refused::Reason::Malformed, error.to_string());
    Ok(match kind {
        request::Kind::Append(mut append) => {
            let heartbeat = append.heartbeat;
            let retained = append.retained.take();
            // The leader's commit index is read first, because the conversion lowers it to the append's last entry.
            let commit = append.commit.map_or(0, |id| id.index);
            let answer = endpoint.append(convert::receive_append(append).map_err(malformed)?).await.map_err(stopped)?;
            if let Some(heartbeat) = heartbeat {
                endpoint.on_heartbeat(heartbeat, commit);
            }
            if let Some(retained) = retained
                && answer.is_success()
            {
                endpoint.on_retained(retained);
            }
            let low_space = endpoint.low_space().map(convert::send_low_space);
            reply::Kind::Appended(peer::Appended {
                stamp: endpoint.stamp(),
                low_space,
                ..convert::send_appended(answer)
            })
        }
        request::Kind::Vote(vote) => {
            let answer = endpoint.vote(convert::receive_vote(vote).map_err(malformed)?).await.map_err(stopped)?;
            reply::Kind::Vote(convert::send_vote_reply(&answer))
        }
        request::Kind::PreVote(vote) => {
            let answer = endpoint.pre_vote(convert::receive_vote(vote).map_err(malformed)?).await.map_err(stopped)?;
            reply::Kind::PreVote(convert::send_vote_reply(&answer))
        }
        request::Kind::Snapshot(snapshot) => {
            let (vote, snapshot) = convert::receive_snapshot(snapshot).map_err(malformed)?;
            let answer = endpoint.install(vote, snapshot).await.map_err(stopped)?;
            reply::Kind::Snapshot(peer::SnapshotReply { ballot: Some(convert::vote_to_wire(&answer.vote)) })
        }
        request::Kind::TransferLeader(transfer) => {
            let transfer = convert::receive_transfer(transfer).map_err(malformed)?;
            let refused = endpoint.transfer(transfer).await.map_err(stopped)?.unwrap_or_default();
            reply::Kind::TransferLeader(peer::TransferLeaderReply { refused })
        }
        // These requests are for a node, and not for one of its replicas.
        request::Kind::Sleep(_)
        | request::Kind::Wake(_)
        | request::Kind::CheckCandidate(_)
        | request::Kind::NodeHeartbeat(_) => reply::Kind::Agrees(false),
    })
}

/// Reports to the simulator that `reply` is being sent. `last` is the last entry of the acknowledged append, or of
/// the candidate that gets the vote.
pub(super) fn announce(key: ReplicaKey, last: Option<EntryId>, reply: &reply::Kind) {
    match reply {
        reply::Kind::Appended(peer::Appended { outcome: Some(peer::appended::Outcome::Done(_)), .. }) => match last {
            Some(_) => replica_point!("entries-acknowledged", key, last),
            None => replica_point!("heartbeat-answered", key, last),
        },
        reply::Kind::Vote(peer::VoteReply { granted: true, ballot: Some(ballot), .. }) => {
            replica_point!("vote-granted", key, last, term = ballot.term, candidate = ballot.voted_for);
        }
        _ => {}
    }
}

pub(super) fn stopped(why: impl Display) -> Refusal {
    refusal(refused::Reason::Stopped, why.to_string())
}
