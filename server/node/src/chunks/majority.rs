//! The leader's part: secures chunks on a majority of the voters.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quipu_formats::peer::secure_chunks_request::{Chunks, Part};
use quipu_protocol::{Digest, NodeId, ReplicaId};
use quipu_raft::group::Membership;
use quipu_raft::peers::convert;
use quipu_state::log::LogReplica;
use quipu_storage::chunks::PinId;
use quipu_storage::journal::{LowSpace, ReplicaKey};
use tokio::sync::oneshot;

use super::{ChunkError, ChunkReplication, Room};

/// Longest wait for the answer of one replica: its time to work, and one fetch.
const SECURE_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest wait for a majority. The calls to the replicas continue beyond it.
pub(super) const MAJORITY_TIMEOUT: Duration = Duration::from_secs(1);

impl ChunkReplication {
    /// Stores `chunks` on a majority, and pins them. A chunk without data is only pinned. Returns the positions in
    /// `chunks` of the chunks without data that this node lacks.
    pub(crate) async fn store_on_majority(
        &self,
        log: &LogReplica,
        pin: PinId,
        chunks: Vec<(Digest, Option<Bytes>)>,
        room: Room,
    ) -> Result<Vec<u32>, ChunkError> {
        let mut missing = Vec::new();
        let mut hashes = Vec::new();
        for (position, (hash, data)) in (0..).zip(chunks) {
            match self.chunks.pin(log.key().group, pin, hash, data, room).await? {
                Some(_) => hashes.push(hash.to_bytes()),
                None => missing.push(position),
            }
        }
        if hashes.is_empty() {
            return Ok(missing);
        }
        let part = Chunks::Part(Part { pin: pin.get(), hashes, frees_space: room == Room::Reserve });
        let _same_voters = log.voters_lock().read_owned().await;
        let before = log.group().status();
        if self.secure_on_majority(log, &before.membership, part).await? {
            // Another leader may have admitted voters without these chunks.
            log.linearizable_range().await?;
            if log.group().status().term == before.term {
                return Ok(missing);
            }
        }
        Err(ChunkError::Unavailable("a majority of the replicas has not stored the chunks yet".to_owned()))
    }

    /// Makes this replica and then the other voters secure `chunks`. Returns true once a majority of
    /// each set of voters has them, and false if they need more time.
    pub(crate) async fn secure_on_majority(
        &self,
        log: &LogReplica,
        membership: &Membership,
        chunks: Chunks,
    ) -> Result<bool, ChunkError> {
        let here = log.key();
        if !self.secure_chunks(here, &chunks, None).await? {
            return Ok(false);
        }
        // Learners are asked too, because they will need the chunks.
        let others = membership.replicas.iter().filter(|(replica, _)| **replica != here.replica);
        let calls = others.map(|(&replica, &node)| {
            let call = self.secure_on_peer(node, ReplicaKey { replica, ..here }, chunks.clone());
            call.map(move |answer| (replica, node, answer))
        });
        let mut answers = pin!(calls.collect::<FuturesUnordered<_>>().peekable());
        // One poll starts the calls, even if this replica is a majority by itself.
        answers.as_mut().peek().now_or_never();
        let gather = async {
            let mut tally = Tally::new(membership, here.replica);
            while !tally.is_complete() {
                let Some((replica, node, answer)) = answers.next().await else {
                    tally.check_can_complete()?;
                    return Ok(false);
                };
                tally.add(replica, node, answer)?;
            }
            Ok(true)
        };
        self.context.clock().timeout(MAJORITY_TIMEOUT, gather).await.unwrap_or(Ok(false))
    }

    /// Makes the replica `key` on `node` secure `chunks`. Once the call has been sent, it continues even if this future
    /// is dropped. If the future is dropped earlier, the replica gets the chunks during the commit, or by its own
    /// checks after it.
    async fn secure_on_peer(&self, node: NodeId, key: ReplicaKey, chunks: Chunks) -> SecureAnswer {
        let permit = self.chunks.permit_to_call(node).await;
        let peers = Arc::clone(self.context.peers());
        let (answer, answered) = oneshot::channel();
        self.context.spawn("secure-chunks", async move {
            let secured = peers.secure_chunks(node, key, chunks, SECURE_TIMEOUT).await;
            drop(permit);
            let _ = answer.send(match secured {
                Ok(Ok(true)) => SecureAnswer::Complete,
                Ok(Ok(false)) => SecureAnswer::Working,
                Ok(Err(low)) => SecureAnswer::NoSpace(convert::receive_low_space(low)),
                Err(error) => SecureAnswer::Failed { reason: error.to_string() },
            });
        });
        answered.await.unwrap_or_else(|_| SecureAnswer::Failed { reason: "this node is shutting down".to_owned() })
    }
}

/// The outcome of a call in which a peer secures chunks.
enum SecureAnswer {
    Complete,
    /// The peer needs another call.
    Working,
    NoSpace(LowSpace),
    Failed {
        reason: String,
    },
}

/// The answers of the replicas so far.
struct Tally<'a> {
    membership: &'a Membership,
    /// The replicas that have secured all chunks.
    complete: BTreeSet<ReplicaId>,
    /// The replicas that are complete, or will be after further calls.
    working: BTreeSet<ReplicaId>,
    /// The replicas that have not reported a full disk.
    with_space: BTreeSet<ReplicaId>,
    /// The last error of a peer, for the message if no majority is possible.
    last_failure: String,
}

impl<'a> Tally<'a> {
    /// Begins with the `leader`, which has the chunks.
    fn new(membership: &'a Membership, leader: ReplicaId) -> Self {
        Self {
            membership,
            complete: BTreeSet::from([leader]),
            working: BTreeSet::from([leader]),
            with_space: membership.replicas.keys().copied().collect(),
            last_failure: String::new(),
        }
    }

    /// Counts the answer of `replica` on `node`. Fails once no majority has space.
    fn add(&mut self, replica: ReplicaId, node: NodeId, answer: SecureAnswer) -> Result<(), ChunkError> {
        match answer {
            SecureAnswer::Complete => {
                self.working.insert(replica);
                self.complete.insert(replica);
            }
            SecureAnswer::Working => {
                self.working.insert(replica);
            }
            SecureAnswer::NoSpace(low) => {
                let shortage = ChunkError::NoSpace(low);
                self.with_space.remove(&replica);
                if !has_majority(self.membership, &self.with_space) {
                    return Err(shortage);
                }
                self.last_failure = format!("node {node}: {shortage}");
            }
            SecureAnswer::Failed { reason } => self.last_failure = format!("node {node}: {reason}"),
        }
        Ok(())
    }

    fn is_complete(&self) -> bool {
        has_majority(self.membership, &self.complete)
    }

    /// Fails unless further calls can complete a majority. The caller has added all answers.
    fn check_can_complete(&self) -> Result<(), ChunkError> {
        if has_majority(self.membership, &self.working) {
            return Ok(());
        }
        Err(ChunkError::Unavailable(format!("no majority can store the chunks: {}", self.last_failure)))
    }
}

/// Returns true if `replicas` include a majority of each set of voters. There are two sets during a membership change.
fn has_majority(membership: &Membership, replicas: &BTreeSet<ReplicaId>) -> bool {
    let is_majority = |voters: &BTreeSet<ReplicaId>| voters.intersection(replicas).count() > voters.len() / 2;
    !membership.voters.is_empty() && membership.voters.iter().all(is_majority)
}
