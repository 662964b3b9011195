//! The leader's part: secures chunks on a majority, and on new voters.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quipu_formats::peer::secure_chunks_request::{Chunks, Kept, Part, Shared};
use quipu_protocol::v1::LowSpace;
use quipu_protocol::{Digest, LogId, NodeId, ReplicaId, point};
use quipu_raft::group::{Membership, MembershipChange};
use quipu_raft::peers::convert;
use quipu_state::log::LogReplica;
use quipu_storage::chunks::PinId;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::{OwnedRwLockWriteGuard, oneshot};

use super::{ChunkError, ChunkReplication, Room};

/// Longest wait for the answer of one replica: its time to work, and one fetch.
const SECURE_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest wait for a majority. The calls to the replicas continue beyond it.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(1);

/// A new voter does not have all chunks yet.
pub(crate) struct NotReady;

impl ChunkReplication {
    /// Stores `chunks` on a majority, and pins them. Returns the positions of those that have no data and are missing here.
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
            let pinned = self.chunks.pin(log.key().group, pin, hash, data, room).await;
            match pinned? {
                Some(_) => hashes.push(hash.to_bytes()),
                None => missing.push(position),
            }
        }
        let is_empty = hashes.is_empty();
        let part = Chunks::Part(Part { pin: pin.get(), hashes, frees_space: room == Room::Reserve });
        if is_empty {
            return Ok(missing);
        }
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
    /// each set of voters has them.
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
        // Learners are asked too: they will need the chunks.
        let others = membership.replicas.iter().filter(|(replica, _)| **replica != here.replica);
        let calls = others.map(|(&replica, &node)| {
            let call = self.secure_on_peer(node, ReplicaKey { replica, ..here }, chunks.clone());
            call.map(move |secured| (replica, node, secured))
        });
        let mut answers = pin!(calls.collect::<FuturesUnordered<_>>().peekable());
        // Starts the calls, even if this replica is a majority by itself.
        answers.as_mut().peek().now_or_never();
        let gather = async {
            let mut complete = BTreeSet::from([here.replica]);
            let mut working = BTreeSet::from([here.replica]);
            let mut with_space: BTreeSet<ReplicaId> = membership.replicas.keys().copied().collect();
            let mut failure = String::new();
            while !has_majority(membership, &complete) {
                match answers.next().await {
                    Some((replica, _, Ok(Ok(is_complete)))) => {
                        working.insert(replica);
                        if is_complete {
                            complete.insert(replica);
                        }
                    }
                    Some((replica, node, Ok(Err(low)))) => {
                        let shortage = ChunkError::NoSpace(convert::receive_low_space(low));
                        with_space.remove(&replica);
                        if !has_majority(membership, &with_space) {
                            return Err(shortage);
                        }
                        failure = format!("node {node}: {shortage}");
                    }
                    Some((_, node, Err(error))) => failure = format!("node {node}: {error}"),
                    None if has_majority(membership, &working) => return Ok(false),
                    None => {
                        return Err(ChunkError::Unavailable(format!("no majority can store the chunks: {failure}")));
                    }
                }
            }
            Ok(true)
        };
        self.context.clock().timeout(MAJORITY_TIMEOUT, gather).await.unwrap_or(Ok(false))
    }

    /// Makes the replica `key` on `node` secure `chunks`. A call that has begun continues without its caller. A
    /// replica whose call has not begun gets the chunks with the commit, or by its own checks after it.
    async fn secure_on_peer(
        &self,
        node: NodeId,
        key: ReplicaKey,
        chunks: Chunks,
    ) -> Result<Result<bool, LowSpace>, String> {
        let permit = self.chunks.permit_to_call(node).await;
        let peers = Arc::clone(self.context.peers());
        let (answer, answered) = oneshot::channel();
        self.context.spawn("secure-chunks", async move {
            let secured = peers.secure_chunks(node, key, chunks, SECURE_TIMEOUT).await;
            drop(permit);
            let _ = answer.send(secured.map_err(|error| error.to_string()));
        });
        answered.await.unwrap_or_else(|_| Err("this node is shutting down".to_owned()))
    }

    /// Checks that the voters which `step` adds to `group` have the chunks of its checkpoints and its archive,
    /// and all pinned ones. No chunks are confirmed while the caller has the result.
    pub(crate) async fn admit_voters(
        &self,
        group: LogId,
        step: &MembershipChange,
    ) -> Result<Option<OwnedRwLockWriteGuard<()>>, NotReady> {
        let local = self.table.lock().get(group);
        let (MembershipChange::SetVoters { voters }, Some(log)) =
            (step, local.as_ref().and_then(|here| here.state.log()))
        else {
            return Ok(None);
        };
        let lock = log.voters_lock().write_owned().await;
        let status = log.group().status();
        let added: Vec<ReplicaId> =
            voters.iter().copied().filter(|voter| !status.membership.is_voter(*voter)).collect();
        if added.is_empty() {
            return Ok(Some(lock));
        }
        // The caller of a commit may have stopped waiting, or a former leader may have proposed one.
        let index = |entry: &Option<_>| entry.map(|entry: quipu_storage::journal::EntryId| entry.index);
        log.group()
            .applied()
            .wait_for(|applied| index(applied) >= index(&status.last))
            .await
            .map(drop)
            .map_err(|_| NotReady)?;
        let roots: Vec<u64> = log.local_chunk_owners().root_ids().into_iter().map(PinId::get).collect();
        for replica in added {
            let node = *status.membership.replicas.get(&replica).ok_or(NotReady)?;
            // Each confirmed chunk is on a majority, but not always on this replica.
            for pin in log.local_chunk_owners().running() {
                let shared = Chunks::Shared(Shared { pin: pin.get(), node: node.get(), replica: replica.get() });
                if !self.secure_on_majority(log, &status.membership, shared).await.unwrap_or(false) {
                    return Err(NotReady);
                }
            }
            if roots.is_empty() {
                continue;
            }
            let kept = Chunks::Kept(Kept { roots: roots.clone() });
            if self.context.peers().secure_chunks(node, ReplicaKey { group, replica }, kept, MAJORITY_TIMEOUT).await
                != Ok(Ok(true))
            {
                point!("voter-waits-for-chunks");
                return Err(NotReady);
            }
        }
        Ok(Some(lock))
    }
}

fn has_majority(membership: &Membership, replicas: &BTreeSet<ReplicaId>) -> bool {
    let is_majority = |voters: &BTreeSet<ReplicaId>| voters.intersection(replicas).count() > voters.len() / 2;
    !membership.voters.is_empty() && membership.voters.iter().all(is_majority)
}
