//! Keeps a learner from becoming a voter before it has the chunks that a majority has confirmed.

use quipu_formats::peer::secure_chunks_request::{Chunks, Kept, Shared};
use quipu_protocol::{LogId, NodeId, ReplicaId, point};
use quipu_raft::group::{Membership, MembershipChange};
use quipu_state::log::LogReplica;
use quipu_storage::chunks::PinId;
use quipu_storage::journal::{EntryId, ReplicaKey};
use tokio::sync::OwnedRwLockWriteGuard;

use super::ChunkReplication;
use super::majority::MAJORITY_TIMEOUT;

/// A new voter does not have all chunks yet.
pub(crate) struct NotReady;

impl ChunkReplication {
    /// Checks that the voters which `step` adds to `group` have all chunks. Returns a lock that keeps further chunks
    /// from being confirmed, which the caller holds until the step is done. Returns `None` if `step` sets no voters, or
    /// `group` is no running log.
    ///
    /// 1. Wait until all proposed entries are applied, since one may commit a checkpoint or an archive.
    /// 2. For each running upload or rewrite, have a majority send its confirmed chunks to the new voter.
    /// 3. Ask the new voter if it has the chunks of the checkpoints and of the archive.
    pub(crate) async fn admit_voters(
        &self,
        group: LogId,
        step: &MembershipChange,
    ) -> Result<Option<OwnedRwLockWriteGuard<()>>, NotReady> {
        let local = self.table.lock().get(group);
        let MembershipChange::SetVoters { voters } = step else { return Ok(None) };
        let Some(log) = local.as_ref().and_then(|here| here.state.log()) else { return Ok(None) };
        let lock = log.voters_lock().write_owned().await;
        let status = log.group().status();
        let added: Vec<ReplicaId> =
            voters.iter().copied().filter(|voter| !status.membership.is_voter(*voter)).collect();
        if added.is_empty() {
            return Ok(Some(lock));
        }
        // The caller of a commit may have stopped waiting, or a former leader may have proposed one.
        wait_until_applied(log, status.last).await?;
        let roots = log.local_chunk_owners().root_ids();
        for replica in added {
            let node = *status.membership.replicas.get(&replica).ok_or(NotReady)?;
            self.share_pinned_chunks(log, &status.membership, node, replica).await?;
            if roots.is_empty() {
                continue;
            }
            self.check_has_roots(node, ReplicaKey { group, replica }, &roots).await?;
        }
        Ok(Some(lock))
    }

    /// Makes a majority send the confirmed chunks of all running uploads and rewrites to `replica` on `node`.
    async fn share_pinned_chunks(
        &self,
        log: &LogReplica,
        membership: &Membership,
        node: NodeId,
        replica: ReplicaId,
    ) -> Result<(), NotReady> {
        // Each confirmed chunk is on a majority, but not always on this replica.
        for pin in log.local_chunk_owners().running() {
            let shared = Chunks::Shared(Shared { pin: pin.get(), node: node.get(), replica: replica.get() });
            let is_shared = self.secure_on_majority(log, membership, shared).await.unwrap_or(false);
            if !is_shared {
                return Err(NotReady);
            }
        }
        Ok(())
    }

    /// Fails unless the replica `key` on `node` has checked that it has the chunks below `roots`.
    async fn check_has_roots(&self, node: NodeId, key: ReplicaKey, roots: &[PinId]) -> Result<(), NotReady> {
        let kept = Chunks::Kept(Kept { roots: roots.iter().copied().map(PinId::get).collect() });
        let answer = self.context.peers().secure_chunks(node, key, kept, MAJORITY_TIMEOUT).await;
        if answer != Ok(Ok(true)) {
            point!("voter-waits-for-chunks");
            return Err(NotReady);
        }
        Ok(())
    }
}

async fn wait_until_applied(log: &LogReplica, entry: Option<EntryId>) -> Result<(), NotReady> {
    let index = |entry: Option<EntryId>| entry.map(|entry| entry.index);
    let mut applied = log.group().applied();
    applied.wait_for(|applied| index(*applied) >= index(entry)).await.map_err(|_| NotReady)?;
    Ok(())
}
