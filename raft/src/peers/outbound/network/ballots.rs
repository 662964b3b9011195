//! Requests for votes, and the questions that decide whether a vote may count.

use std::sync::Arc;

use futures_util::future::{join, try_join_all};
use openraft::network::RPCTypes;
use openraft::raft::{VoteRequest, VoteResponse};
use quipu_formats::peer::{self, reply, request};
use quipu_protocol::{NodeId, ReplicaId, Term};
use quipu_storage::journal::{EntryId, ReplicaKey};

use super::{FlowKind, GroupNetwork, ReplicaLink, RpcError, WrongReply, unreachable};
use crate::peers::bounds::MAX_VOTE_WAIT;
use crate::peers::framing::{StreamKind, convert};
use crate::peers::outbound::link::CallError;
use crate::peers::outbound::vetoes::Veto;
use crate::types::{Member, TypeConfig};

impl GroupNetwork {
    /// Checks that this replica's vote may count for a candidate whose log ends with `last`: see
    /// [`vetoes`](crate::peers::outbound::vetoes). `other` is the other party of the vote request. It is not asked,
    /// because Raft compares its log anyway.
    pub(in crate::peers) async fn check_candidate(&self, other: ReplicaId, last: Option<EntryId>) -> Result<(), Veto> {
        let peers = &self.peers;
        let key = ReplicaKey { group: self.group, replica: self.from };
        let Some(local) = peers.registry().get(self.group) else { return Ok(()) };
        let status = local.endpoint.status();
        let has_followed = local.endpoint.has_followed();
        drop(local);
        let voters = peers.vetoes.lock().voters_to_ask(key, &status, has_followed, last);
        let answers =
            voters.into_iter().filter(|(voter, _)| *voter != other).map(|voter| self.ask_for_veto(voter, last));
        let outcome = try_join_all(answers).await.map(drop);
        if let Err(veto) = &outcome {
            quipu_protocol::point!("candidate-vetoed");
            if peers.vetoes.lock().on_veto(key, peers.environment().clock.monotonic()) {
                tracing::warn!(group = self.group.get(), reason = %veto, "veto has expired without a leader");
            }
        }
        outcome
    }

    /// Returns true if another voter vetoes this replica as a candidate, because it has an entry after `last`. Sends
    /// no message unless this replica is unconfirmed.
    pub async fn has_voter_with_newer_log(&self, last: Option<EntryId>) -> bool {
        matches!(self.check_candidate(self.from, last).await, Err(Veto::NewerLog(_)))
    }

    /// Asks one voter if it has an entry after `last`. A voter that is absent, down or unable to lead has no veto.
    async fn ask_for_veto(&self, (voter, node): (ReplicaId, NodeId), last: Option<EntryId>) -> Result<(), Veto> {
        let peers = &self.peers;
        let key = ReplicaKey { group: self.group, replica: self.from };
        let is_awaited = || {
            let last_message = peers.disk_history.lock().last_message(node);
            peers.vetoes.lock().awaits(node, last_message, peers.environment().clock.monotonic())
        };
        let link = self.to(voter.get(), &Member { node }, StreamKind::Control);
        let question = request::Kind::CheckCandidate(peer::CheckCandidate { last: last.map(convert::send_entry_id) });
        let ask = || link.send(StreamKind::Control, FlowKind::Ballot, question);
        if !is_awaited() {
            // The answer is not awaited. Sending the question still opens the link, so that a node that is back
            // stops counting as absent.
            drop(ask());
            return Ok(());
        }
        peers.resume_links(node);
        match ask().await {
            Ok(reply::Kind::Agrees(true)) => peers.vetoes.lock().on_accepted(key, voter, last),
            Ok(_) => return Err(Veto::NewerLog(node)),
            Err(CallError::Refused(_)) => {}
            Err(CallError::Unreachable(_)) if Box::pin(peers.is_down(node)).await => {
                peers.vetoes.lock().on_absent(node);
            }
            Err(_) if is_awaited() => return Err(Veto::NoAnswer(node)),
            Err(_) => {}
        }
        Ok(())
    }
}

impl ReplicaLink {
    /// Requests a vote or a pre-vote.
    pub(super) async fn ballot(
        &self,
        rpc: &VoteRequest<TypeConfig>,
        kind: fn(peer::Vote) -> request::Kind,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let reply = self.ask_until_saved(rpc, kind);
        // A candidate votes for itself.
        let network = GroupNetwork::new(Arc::clone(&self.peers), self.group, self.from);
        let own_vote = network.check_candidate(self.to, rpc.last_log_id.as_ref().map(crate::types::entry_id));
        let (reply, own_vote) = join(reply, own_vote).await;
        match reply {
            Ok(reply::Kind::Vote(vote) | reply::Kind::PreVote(vote)) => {
                let response = convert::receive_vote_reply(vote).map_err(|error| unreachable(&error))?;
                convert::check_answer(&response.vote, rpc.vote.leader_id.term).map_err(|error| unreachable(&error))?;
                Ok(VoteResponse::new(response.vote, response.last_log_id, response.vote_granted && own_vote.is_ok()))
            }
            Ok(_) => Err(unreachable(&WrongReply)),
            Err(error) => Err(self.failed(RPCTypes::Vote)(error)),
        }
    }

    /// Sends a ballot, and repeats it for as long as the voter is saving its vote and the candidate needs that vote.
    async fn ask_until_saved(
        &self,
        rpc: &VoteRequest<TypeConfig>,
        kind: fn(peer::Vote) -> request::Kind,
    ) -> Result<reply::Kind, CallError> {
        let clock = &self.peers.environment().clock;
        let started = clock.monotonic();
        loop {
            let reply = self.send(StreamKind::Control, FlowKind::Ballot, kind(convert::send_vote(rpc))).await?;
            if !matches!(reply, reply::Kind::VotePending(_)) {
                return Ok(reply);
            }
            let waited = clock.monotonic().saturating_sub(started);
            if waited >= MAX_VOTE_WAIT || !self.awaits_vote(Term::new(rpc.vote.leader_id.term)) {
                return Err(CallError::Timeout(waited));
            }
        }
    }

    /// Tells the candidate that a vote in `term` is pending. Returns false if it does not need that vote any more.
    fn awaits_vote(&self, term: Term) -> bool {
        let candidate = self.peers.registry().get(self.group).filter(|local| local.replica == self.from);
        candidate.is_some_and(|candidate| candidate.endpoint.on_vote_pending(term))
    }
}
