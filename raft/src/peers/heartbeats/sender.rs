//! Collects the claims of this node's leaders, and sends each peer what has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use prost::Message as _;
use quipu_formats::peer::{Claim, NodeHeartbeat, NodeHeartbeatReply, Reply, Request, reply, request};
use quipu_protocol::{LogId, NodeId};

use crate::group::{Group, PendingClaim};
use crate::machine::Machine;
use crate::peers::bounds::MAX_CLAIMS;
use crate::peers::framing::buffers::Buffers;
use crate::peers::framing::pieces::Flow;
use crate::peers::{Peers, StreamKind, convert};

/// Flow of the node's heartbeats. The flows of replicas derive from their ids, and never have this number.
const FLOW: Flow = Flow(u64::MAX);

/// Additional cost of a changed claim, as a multiple of the cost of an unchanged one. A change usually makes the
/// follower report a commit to openraft.
const COST_OF_CHANGE: usize = 4;

/// The heartbeats of one node. At most one is in flight to each peer.
pub struct HeartbeatSender {
    peers: Arc<Peers>,
    receivers: BTreeMap<NodeId, Receiver>,
    in_flight: FuturesUnordered<BoxFuture<'static, (NodeId, Option<NodeHeartbeatReply>)>>,
}

/// State of the heartbeats to one peer.
#[derive(Default)]
struct Receiver {
    /// Claims of the last heartbeat, sorted by their followers, and its time.
    sent: Vec<Claim>,
    sent_at: Duration,
    /// Stamp of the answer to the last heartbeat; 0 without an answer.
    echo: u64,
    /// Followers that have refused their claim in the last answer.
    refused: BTreeSet<u64>,
    /// Claims of the heartbeat that is being prepared, or is in flight.
    pending: Vec<PendingClaim>,
    is_in_flight: bool,
    /// Work that the last heartbeat has caused, in unchanged claims.
    cost: usize,
    /// True if the last answer has accepted all claims, and reported no follower with readers.
    can_wait: bool,
}

impl HeartbeatSender {
    /// Creates a sender of heartbeats to `peers`, with none in flight.
    pub fn new(peers: Arc<Peers>) -> Self {
        Self { peers, receivers: BTreeMap::new(), in_flight: FuturesUnordered::new() }
    }

    /// Adds the claims of a leader to the heartbeats of the beat that began at `now`. Returns false if it has to send
    /// heartbeats of its own.
    pub fn add<M: Machine>(&mut self, leader: &Group<M>, now: Duration) -> bool {
        let mut is_covered = true;
        let has_claims = leader.make_claims(now, |pending| {
            let receiver = self.receivers.entry(pending.node).or_default();
            // A follower without space needs openraft's heartbeats, which report the data that it may delete.
            is_covered &= find(&receiver.sent, pending.claim.to).is_some()
                && !receiver.refused.contains(&pending.claim.to)
                && self.peers.space().low_space(pending.node).is_none();
            if !receiver.is_in_flight && receiver.pending.len() < MAX_CLAIMS {
                receiver.pending.push(pending);
            }
        });
        has_claims && is_covered
    }

    /// Sends the heartbeats of the beat that began at `now`.
    pub fn send(&mut self, now: Duration) {
        self.receivers.retain(|_, receiver| !receiver.pending.is_empty());
        for (&node, receiver) in self.receivers.iter_mut().filter(|(_, receiver)| !receiver.is_in_flight) {
            let claims = receiver.pending.iter().map(|pending| (pending.claim, pending.majority_as_of)).collect();
            let kind = Some(request::Kind::NodeHeartbeat(receiver.next_heartbeat(claims, now)));
            let body = Buffers::encode(Request { kind, ..Request::default() });
            let call = self.peers.link(node, StreamKind::Control).call(FLOW, body, StreamKind::Control);
            let answer = call.map(move |body| (node, body.ok().and_then(decode_answer)));
            self.in_flight.push(answer.boxed());
            receiver.is_in_flight = true;
            receiver.can_wait = false;
        }
    }

    /// Cost of the last heartbeats, in unchanged claims. `None` if a peer needs the next one without delay.
    pub fn avoidable_cost(&self) -> Option<usize> {
        self.receivers.values().map(|receiver| receiver.can_wait.then_some(receiver.cost)).sum()
    }

    /// Passes answers to the leaders. Never completes.
    pub async fn receive_answers(&mut self) {
        while let Some((node, answer)) = self.in_flight.next().await {
            let receiver = self.receivers.get_mut(&node).expect("it has pending claims");
            receiver.is_in_flight = false;
            receiver.refused.clear();
            let pending = receiver.pending.drain(..);
            let Some(answer) = answer else { continue };
            self.peers.space().record(node, answer.low_space.map(convert::receive_low_space));
            receiver.echo = answer.stamp;
            receiver.can_wait = answer.refused.is_empty() && !answer.is_read;
            receiver.refused.extend(answer.refused);
            for sent in pending {
                if !receiver.refused.contains(&sent.claim.to) {
                    sent.on_accepted();
                }
            }
            for group in answer.newly_read {
                if let Some(leader) = self.peers.registry().get(LogId::new(group)) {
                    leader.endpoint.spare_follower().release();
                }
            }
        }
        std::future::pending::<()>().await;
    }
}

impl Receiver {
    /// Builds the heartbeat with the differences between `claims` and those of the last answered one.
    ///
    /// Each of `claims` comes with the last moment at which a majority followed its leader.
    fn next_heartbeat(&mut self, claims: Vec<(Claim, Duration)>, now: Duration) -> NodeHeartbeat {
        // Nearly all leaders were confirmed by the previous heartbeat. Its time is sent once, and each claim states
        // only how much older its own confirmation is.
        let previous_sent_at = std::mem::replace(&mut self.sent_at, now);
        let dated = |(claim, as_of)| Claim { further_ms: millis_up(previous_sent_at.saturating_sub(as_of)), ..claim };
        let mut claims: Vec<Claim> = claims.into_iter().map(dated).collect();
        claims.sort_unstable_by_key(|claim| claim.to);
        let echo = std::mem::take(&mut self.echo);
        let known = if echo == 0 { &[][..] } else { &self.sent };
        let changed: Vec<_> = claims.iter().filter(|claim| find(known, claim.to) != Some(**claim)).copied().collect();
        let withdrawn = known.iter().map(|claim| claim.to).filter(|to| find(&claims, *to).is_none()).collect();
        self.cost = claims.len() + COST_OF_CHANGE * changed.len();
        self.sent = claims;
        NodeHeartbeat { echo, majority_ms: millis_up(now.saturating_sub(previous_sent_at)), changed, withdrawn }
    }
}

fn decode_answer(body: Buffers) -> Option<NodeHeartbeatReply> {
    match Reply::decode(body).ok()?.kind? {
        reply::Kind::NodeHeartbeat(answer) => Some(answer),
        _ => None,
    }
}

fn find(sorted: &[Claim], follower: u64) -> Option<Claim> {
    sorted.binary_search_by_key(&follower, |claim| claim.to).ok().map(|position| sorted[position])
}

/// Rounds up, so that no age is understated.
fn millis_up(age: Duration) -> u64 {
    u64::try_from(age.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_names_only_what_has_changed_since_the_last_answered_one() {
        let ms = Duration::from_millis;
        let idle = |as_of| (0..1_000).map(|to| (Claim { to, ..Claim::default() }, ms(as_of))).collect::<Vec<_>>();
        let mut receiver = Receiver::default();
        assert_eq!(receiver.next_heartbeat(idle(0), ms(100)).changed.len(), 1_000);
        assert_eq!(receiver.next_heartbeat(idle(100), ms(200)).changed.len(), 1_000, "there was no answer");
        receiver.echo = 7;
        let mut claims = idle(200);
        claims.pop();
        claims[1].0.end = 5;
        claims[2].1 = ms(130);
        let changed = vec![claims[1].0, Claim { further_ms: 70, ..claims[2].0 }];
        let expected = NodeHeartbeat { echo: 7, majority_ms: 100, changed, withdrawn: vec![999] };
        assert_eq!(receiver.next_heartbeat(claims, ms(300)), expected);
    }
}
