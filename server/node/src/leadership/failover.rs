//! Replaces the leaders on a node whose process has ended, without waiting for timeouts.
//!
//! ```text
//!   a peer's streams end ─▶ it refuses connections ─▶ ask the other voters, for 32 groups at a time
//!                                                         │ a majority has lost it, too
//!                                                         ▼
//!                                       the voter with the newest log campaigns
//! ```
//!
//! The question to the other voters replaces Raft's pre-vote: a node that alone cannot reach a leader does not depose
//! it. If a step fails, nothing is repeated, and the election timeout applies.
//!
//! The election does not wait for the end of the leader's lease. That is safe even if the leader
//! lives: no read relies on the lease, since each barrier asks a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt as _, Shared, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quipu_formats::peer;
use quipu_formats::peer::refusal::Reason;
use quipu_protocol::{LogId, NodeId, ReplicaId, point};
use quipu_raft::group::{ElectionState, GroupStatus, is_successor};
use quipu_raft::peers::{LocalReplica, convert, refusal};
use quipu_storage::journal::ReplicaKey;

use super::{Leadership, MAX_ELECTIONS};

/// Replicas that one node has reported, by group.
type NodeReplicas = BTreeMap<LogId, (ReplicaId, ElectionState)>;

/// Answer of one node, for which several groups wait.
type PendingAnswer<'a> = Shared<BoxFuture<'a, Arc<NodeReplicas>>>;

/// A local replica whose leader is on the lost node.
struct Follower {
    group: LogId,
    local: LocalReplica,
    status: GroupStatus,
}

impl Leadership {
    /// Checks each peer that disconnects, until the node ends.
    pub(crate) async fn watch_peers(self: Arc<Self>) {
        loop {
            let disconnected = self.context.peers().take_disconnected().await;
            join_all(disconnected.into_iter().map(|peer| self.fail_over(peer))).await;
        }
    }

    /// Replaces the leaders on the node `down`.
    ///
    /// 1. This node checks that the process has ended.
    /// 2. The local replicas that follow it learn that their leader is lost.
    /// 3. Their groups elect new leaders, [`MAX_ELECTIONS`] at a time.
    async fn fail_over(&self, down: NodeId) {
        if !self.has_lost(down).await {
            return;
        }
        let replicas = self.replicas_by_urgency().into_iter();
        let followers: Vec<Follower> = replicas
            .map(|(group, local)| Follower { group, status: local.endpoint.status(), local })
            .filter(|follower| follower.status.leader.is_some_and(|(_, node)| node == down))
            .collect();
        tracing::info!(peer = down.get(), led_groups = followers.len(), "peer refuses connections");
        for follower in &followers {
            follower.local.endpoint.on_leader_lost(follower.status.term);
        }
        for followers in followers.chunks(MAX_ELECTIONS) {
            self.elect(down, followers).await;
            // The next batch waits briefly for these elections, since it would slow them down.
            let elected = join_all(followers.iter().map(|follower| follower.local.endpoint.leader_known()));
            let _ = self.context.clock().timeout(self.context.config().group.heartbeat, elected).await;
        }
    }

    /// Asks each other node once about all `followers`, and lets the successors campaign. A follower waits only for the
    /// answers of its own group's voters.
    async fn elect(&self, down: NodeId, followers: &[Follower]) {
        let mut questions: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        for follower in followers {
            for node in follower.nodes_to_ask(down) {
                questions.entry(node).or_default().push(follower.group.get());
            }
        }
        let answers: BTreeMap<_, _> =
            questions.into_iter().map(|(node, groups)| (node, self.ask(node, down, groups).boxed().shared())).collect();
        let campaigns = followers.iter().map(|follower| {
            let answers = follower.nodes_to_ask(down).into_iter().map(|node| answers[&node].clone()).collect();
            self.campaign_if_successor(follower, answers)
        });
        // A replica that is this slow campaigns after its election timeout.
        let _ = self.context.clock().timeout(self.context.config().group.election_max, join_all(campaigns)).await;
    }

    /// Makes `follower` campaign if the `answers` of the other voters show that it is the successor.
    ///
    /// 1. It collects answers until they make it the successor, and gives up if they never do.
    /// 2. It waits one heartbeat for the remaining answers, which may show a better successor.
    async fn campaign_if_successor(&self, follower: &Follower, mut answers: FuturesUnordered<PendingAnswer<'_>>) {
        let Follower { group, local: LocalReplica { replica, endpoint }, status } = follower;
        let Ok(own) = endpoint.election_state().await else { return };
        let voters = &status.membership.voters;
        let mut states = BTreeMap::from([(*replica, own)]);
        while !is_successor(*replica, voters, &states) {
            let Some(answer) = answers.next().await else { return };
            if let Some((voter, state)) = answer.get(group).copied() {
                states.insert(voter, state);
            }
        }
        // One of the remaining voters may have a newer log, but may also never answer.
        let remaining = async {
            while let Some(answer) = answers.next().await {
                if let Some((voter, state)) = answer.get(group).copied() {
                    states.insert(voter, state);
                }
            }
        };
        let _ = self.context.clock().timeout(self.context.config().group.heartbeat, remaining).await;
        let has_same_leader = own.vote.leader_id.term == status.term.get();
        if has_same_leader && is_successor(*replica, voters, &states) {
            point!("early-election");
            let outcome = endpoint.succeed(own, *replica).await.map_err(|error| error.to_string());
            tracing::debug!(group = group.get(), ?outcome, "early election");
        }
    }

    /// Returns true if the process of `peer` has ended, and this node can store votes.
    async fn has_lost(&self, peer: NodeId) -> bool {
        self.context.journal().stalled().is_none() && self.context.peers().is_down(peer).await
    }

    /// Asks `node` for the election states of its replicas of `groups`. The result is empty if the call fails, or if
    /// `node` still reaches `down`.
    async fn ask(&self, node: NodeId, down: NodeId, groups: Vec<u64>) -> Arc<NodeReplicas> {
        let answer =
            self.context.peers().confirm_down(node, down, groups, self.context.config().group.election_min).await;
        let mut replicas = NodeReplicas::new();
        match answer {
            Ok(states) => {
                for sent in states {
                    let group = LogId::new(sent.group);
                    let replica = ReplicaId::new(sent.replica);
                    if let Ok(state) = convert::receive_election_state(sent) {
                        replicas.insert(group, (replica, state));
                    }
                }
            }
            Err(error) => tracing::debug!(peer = node.get(), %error, "no confirmation"),
        }
        Arc::new(replicas)
    }

    /// Answers a peer that has lost `down`: with the states of the local replicas of `groups` if
    /// this node has lost it too, and otherwise with none.
    pub(crate) async fn confirm_down(
        &self,
        down: NodeId,
        groups: &[u64],
    ) -> Result<Vec<peer::ElectionState>, peer::Refusal> {
        if groups.len() > MAX_ELECTIONS {
            return Err(refusal(
                Reason::Malformed,
                format!("{} groups exceed the limit of {MAX_ELECTIONS}", groups.len()),
            ));
        }
        if !self.has_lost(down).await {
            return Ok(Vec::new());
        }
        let states = groups.iter().copied().map(LogId::new).map(|group| async move {
            let LocalReplica { replica, endpoint } = self.context.peers().registry().get(group)?;
            // A slow replica must not delay the other groups for long.
            let limit = self.context.config().group.heartbeat;
            let Ok(Ok(state)) = self.context.clock().timeout(limit, endpoint.election_state()).await else {
                return None;
            };
            Some(convert::send_election_state(ReplicaKey { group, replica }, &state))
        });
        Ok(join_all(states).await.into_iter().flatten().collect())
    }
}

impl Follower {
    /// Nodes of the other voters, except `down`.
    fn nodes_to_ask(&self, down: NodeId) -> BTreeSet<NodeId> {
        let membership = &self.status.membership;
        let others =
            membership.replicas.iter().filter(|(id, _)| **id != self.local.replica && membership.is_voter(**id));
        others.map(|(_, node)| *node).filter(|node| *node != down).collect()
    }
}
