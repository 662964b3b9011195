//! The leader's part: uploads, commits, and the admission of new voters.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quipu_formats::peer::secure_chunks_request::{Chunks, Kept, Part, Shared, Whole};
use quipu_formats::stored;
use quipu_formats::stored::checkpoint_command::Action;
use quipu_protocol::v1::LowSpace;
use quipu_protocol::{
    Checkpoint, CheckpointId, Digest, KEPT_CHECKPOINTS, LogId, MAX_KEPT_CHECKPOINTS, NodeId, ReplicaId, point,
};
use quipu_raft::group::{Membership, MembershipChange, Role};
use quipu_raft::peers::convert;
use quipu_raft::types::CheckpointRefusal;
use quipu_state::log::LogReplica;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::{OwnedRwLockWriteGuard, oneshot};

use super::{CheckpointError, Checkpoints, Room};

/// Longest wait for the answer of one replica: its time to work, and one fetch.
const SECURE_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest wait for a majority. The calls to the replicas continue beyond it.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(1);

/// A new voter does not have all chunks yet.
pub(crate) struct NotReady;

impl Checkpoints {
    /// Begins an upload of the state before `offset`. A repeated `request_id` gets the same upload.
    ///
    /// # Errors
    /// If the offset is out of range, or the disk is nearly full.
    pub async fn begin_upload(
        &self,
        log: &LogReplica,
        request: stored::BeginUpload,
    ) -> Result<CheckpointId, CheckpointError> {
        if let Some(shortage) = log.space_shortage() {
            return Err(shortage.into());
        }
        Ok(log.run_checkpoint(Action::Begin(request)).await??)
    }

    /// Stores chunks of `upload` on a majority, and pins them. Returns the positions of those that
    /// have no data and are missing here.
    ///
    /// # Errors
    /// The call may be repeated, unless the upload has ended for lack of space.
    pub async fn put_chunks(
        &self,
        log: &LogReplica,
        upload: CheckpointId,
        chunks: Vec<(Digest, Option<Bytes>)>,
    ) -> Result<Vec<u32>, CheckpointError> {
        renew(log, upload).await?;
        self.store_chunks(log, upload, chunks, Room::Spare).await
    }

    /// Like [`put_chunks`](Self::put_chunks), also for a pass over the archive.
    pub(crate) async fn store_chunks(
        &self,
        log: &LogReplica,
        upload: CheckpointId,
        chunks: Vec<(Digest, Option<Bytes>)>,
        room: Room,
    ) -> Result<Vec<u32>, CheckpointError> {
        let mut missing = Vec::new();
        let mut hashes = Vec::new();
        for (position, (hash, data)) in (0..).zip(chunks) {
            let pinned = self.chunks.pin(log.key().group, upload, hash, data, room).await;
            match end_without_space(log, upload, pinned).await? {
                Some(_) => hashes.push(hash.to_bytes()),
                None => missing.push(position),
            }
        }
        let is_empty = hashes.is_empty();
        let part = Chunks::Part(Part { upload: upload.get(), hashes, frees_space: room == Room::Reserve });
        if is_empty {
            return Ok(missing);
        }
        let _same_voters = log.voters_lock().read_owned().await;
        let before = log.group().status();
        if self.secure_upload(log, upload, &before.membership, part).await? {
            // Another leader may have admitted voters without these chunks.
            log.linearizable_range().await?;
            if log.group().status().term == before.term {
                return Ok(missing);
            }
        }
        Err(CheckpointError::Unavailable("a majority of the replicas has not stored the chunks yet".to_owned()))
    }

    /// Turns `upload` into a checkpoint with this `root` and so many `bytes`. Returns `None` while
    /// replicas are still copying or checking chunks: the caller repeats the call.
    ///
    /// # Errors
    /// The call may be repeated, whatever the outcome of the first attempt.
    pub async fn commit_checkpoint(
        &self,
        log: &LogReplica,
        upload: CheckpointId,
        (root, bytes): (Digest, u64),
    ) -> Result<Option<Checkpoint>, CheckpointError> {
        // Without a majority, the caller gets an error instead of waiting for chunks.
        log.linearizable_range().await?;
        if let Err(error) = renew(log, upload).await {
            let repeated = log
                .local_checkpoints()
                .get(upload)
                .filter(|checkpoint| (checkpoint.root, checkpoint.bytes) == (root, bytes));
            return repeated.map(Some).ok_or(error);
        }
        let _same_voters = log.voters_lock().read_owned().await;
        let before = log.group().status();
        let whole = Chunks::Whole(Whole { upload: upload.get(), root: root.to_bytes(), bytes });
        let is_secured = self.secure_upload(log, upload, &before.membership, whole).await?;
        // The leader of another term may have changed the voters.
        if !is_secured || log.group().status().term != before.term {
            point!("checkpoint-commit-postponed");
            return Ok(None);
        }
        let config = log.settings();
        // A restore deletes nothing. The original may have had more records and checkpoints than its settings keep.
        let is_restoring = config.restoring.is_some();
        let keep =
            if is_restoring { MAX_KEPT_CHECKPOINTS } else { config.keep_checkpoints.unwrap_or(KEPT_CHECKPOINTS) };
        let trim = config.trim_to_checkpoint && !is_restoring;
        let commit = stored::CommitCheckpoint { upload: upload.get(), bytes, root: root.to_bytes(), keep, trim };
        Ok(Some(log.run_checkpoint(Action::Commit(commit)).await??))
    }

    /// See [`Checkpoints::secure_on_majority`]. Reports an upload that has ended meanwhile as such, and not by
    /// the chunks that were removed with it.
    async fn secure_upload(
        &self,
        log: &LogReplica,
        upload: CheckpointId,
        membership: &Membership,
        chunks: Chunks,
    ) -> Result<bool, CheckpointError> {
        let secured = self.secure_on_majority(log, membership, chunks).await;
        if let Err(CheckpointError::ChunkMissing(_)) = secured {
            log.linearizable_range().await?;
            renew(log, upload).await?;
        }
        end_without_space(log, upload, secured).await
    }

    /// Ends `upload`. Returns true if it was running.
    ///
    /// # Errors
    /// If it has become a checkpoint. The call may be repeated, whatever the outcome of the first attempt.
    pub async fn abort_upload(&self, log: &LogReplica, upload: CheckpointId) -> Result<bool, CheckpointError> {
        Ok(log.run_checkpoint(Action::Abort(upload.get())).await??)
    }

    /// Deletes a checkpoint. Returns true if it existed.
    ///
    /// # Errors
    /// If `id` is a running upload. The call may be repeated, whatever the outcome of the first attempt.
    pub async fn delete_checkpoint(&self, log: &LogReplica, id: CheckpointId) -> Result<bool, CheckpointError> {
        Ok(log.run_checkpoint(Action::Delete(id.get())).await??)
    }

    /// Makes this replica and then the other voters secure `chunks`. Returns true once a majority of
    /// each set of voters has them.
    async fn secure_on_majority(
        &self,
        log: &LogReplica,
        membership: &Membership,
        chunks: Chunks,
    ) -> Result<bool, CheckpointError> {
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
                        let shortage = CheckpointError::NoSpace(convert::receive_low_space(low));
                        with_space.remove(&replica);
                        if !has_majority(membership, &with_space) {
                            return Err(shortage);
                        }
                        failure = format!("node {node}: {shortage}");
                    }
                    Some((_, node, Err(error))) => failure = format!("node {node}: {error}"),
                    None if has_majority(membership, &working) => return Ok(false),
                    None => {
                        return Err(CheckpointError::Unavailable(format!(
                            "no majority can store the chunks: {failure}"
                        )));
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

    /// Checks that the voters which `step` adds to `group` have the chunks of all its checkpoints and
    /// running uploads. No chunks are confirmed while the caller has the result.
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
        let checkpoints: Vec<u64> = log.local_checkpoints().roots().iter().map(|(id, _)| id.get()).collect();
        for replica in added {
            let node = *status.membership.replicas.get(&replica).ok_or(NotReady)?;
            // Each confirmed chunk is on a majority, but not always on this replica.
            for upload in log.local_checkpoints().running() {
                let shared = Chunks::Shared(Shared { upload: upload.get(), node: node.get(), replica: replica.get() });
                if !self.secure_on_majority(log, &status.membership, shared).await.unwrap_or(false) {
                    return Err(NotReady);
                }
            }
            if checkpoints.is_empty() {
                continue;
            }
            let kept = Chunks::Kept(Kept { checkpoints: checkpoints.clone() });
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

/// Returns `outcome`. If that is a lack of space, ends `upload` first, so that its chunks are removed.
async fn end_without_space<T>(
    log: &LogReplica,
    upload: CheckpointId,
    outcome: Result<T, CheckpointError>,
) -> Result<T, CheckpointError> {
    if let Err(CheckpointError::NoSpace(_)) = outcome {
        point!("upload-without-space");
        log.run_checkpoint::<bool>(Action::Abort(upload.get())).await??;
    }
    outcome
}

/// Ends the uploads that have expired, as the leader. While appends lack space, ends all of them.
pub(super) async fn end_futile_uploads(log: &LogReplica) {
    let uploads = log.uploads();
    if uploads.is_empty() || log.group().status().role != Role::Leader {
        return;
    }
    let lacks_space = log.space_shortage().is_some();
    for (upload, _) in uploads.into_iter().filter(|(_, left)| lacks_space || left.is_zero()) {
        if log.run_checkpoint::<bool>(Action::Abort(upload.get())).await.is_err() {
            return;
        }
    }
}

/// Checks that this replica leads and that `upload` is running. Renews it now and then.
async fn renew(log: &LogReplica, upload: CheckpointId) -> Result<(), CheckpointError> {
    if log.local_checkpoints().has_ended(upload) {
        return Err(CheckpointRefusal::Gone.into());
    }
    if log.group().status().role != Role::Leader || !log.is_upload_fresh(upload) {
        log.run_checkpoint::<CheckpointId>(Action::Renew(upload.get())).await??;
    }
    Ok(())
}

fn has_majority(membership: &Membership, replicas: &BTreeSet<ReplicaId>) -> bool {
    let is_majority = |voters: &BTreeSet<ReplicaId>| voters.intersection(replicas).count() > voters.len() / 2;
    !membership.voters.is_empty() && membership.voters.iter().all(is_majority)
}
