//! Keeps a change of the voters from losing chunks that a majority has confirmed.
//!
//! Raft makes sure that a majority of the new voters has all entries. It knows nothing of chunks, so the leader checks
//! them before each change.

use std::collections::BTreeSet;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quipu_formats::peer::secure_chunks_request::{Chunks, Kept, Shared};
use quipu_protocol::{LogId, NodeId, ReplicaId, point};
use quipu_raft::group::{Membership, MembershipChange};
use quipu_state::catalog::Place;
use quipu_state::log::LogReplica;
use quipu_storage::chunks::PinId;
use quipu_storage::journal::{EntryId, ReplicaKey};
use tokio::sync::OwnedRwLockWriteGuard;

use super::ChunkReplication;
use super::majority::MAJORITY_TIMEOUT;

/// The future voters do not have all chunks yet.
pub(crate) struct NotReady;

impl ChunkReplication {
    /// Checks that the voters which `step` sets for `group` have its chunks. Returns a lock that keeps further chunks
    /// from being confirmed, which the caller holds until the step is done. Returns `None` if `step` sets no voters, or
    /// `group` is no running log.
    ///
    /// 1. Wait until all proposed entries are applied, since one may commit a checkpoint or an archive.
    /// 2. Check that each added voter has the chunks.
    /// 3. If voters are dropped, check that a majority of the future ones has the chunks.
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
        let membership = &status.membership;
        // A joint membership was checked when it began. Since then, both of its majorities have confirmed each chunk.
        let [present] = &membership.voters[..] else { return Ok(Some(lock)) };

        // The caller of a commit may have stopped waiting, or a former leader may have proposed one.
        wait_until_applied(log, status.last).await?;
        let roots = log.local_chunk_owners().root_ids().into_iter().map(PinId::get).collect();
        let kept = Kept { roots, accepts_lost: !self.move_deletes_a_voter(group, membership) };

        let added: BTreeSet<ReplicaId> = voters.difference(present).copied().collect();
        for replica in &added {
            self.check_has_chunks(log, membership, *replica, &kept).await?;
        }

        let drops_voters = !present.is_subset(voters);
        if drops_voters {
            let still_needed = (voters.len() / 2 + 1).saturating_sub(added.len());
            let staying = voters.intersection(present);
            let checks = staying.map(|replica| self.check_has_chunks(log, membership, *replica, &kept));
            wait_for_successes(checks.collect(), still_needed).await?;
        }
        Ok(Some(lock))
    }

    /// Returns true if a move of `group` is to delete a voter with its chunks. That voter may have the only copy of a
    /// chunk that it cannot read just now, so the move has to wait for chunks that seem lost. The replacement of a lost
    /// replica does not wait, because it deletes no chunk.
    fn move_deletes_a_voter(&self, group: LogId, membership: &Membership) -> bool {
        let Some(log) = self.catalog.log(group) else { return false };
        let is_leaving = |place: &Place| !log.staying().any(|staying| staying == *place);
        log.wanted.iter().any(|place| is_leaving(place) && membership.is_voter(place.replica))
    }

    /// Fails unless `replica` has the chunks of the running uploads and rewrites, and the `kept` ones.
    async fn check_has_chunks(
        &self,
        log: &LogReplica,
        membership: &Membership,
        replica: ReplicaId,
        kept: &Kept,
    ) -> Result<(), NotReady> {
        let node = *membership.replicas.get(&replica).ok_or(NotReady)?;
        self.share_pinned_chunks(log, membership, node, replica).await?;
        if kept.roots.is_empty() {
            return Ok(());
        }
        self.check_has_roots(node, ReplicaKey { replica, ..log.key() }, kept).await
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

    /// Fails unless the replica `key` on `node` has checked that it has the `kept` chunks.
    async fn check_has_roots(&self, node: NodeId, key: ReplicaKey, kept: &Kept) -> Result<(), NotReady> {
        let kept = Chunks::Kept(kept.clone());
        let has_them = if self.context.is_me(node) {
            self.secure_chunks(key, &kept, None).await.unwrap_or(false)
        } else {
            self.context.peers().secure_chunks(node, key, kept, MAJORITY_TIMEOUT).await == Ok(Ok(true))
        };
        if !has_them {
            point!("voter-waits-for-chunks");
            return Err(NotReady);
        }
        Ok(())
    }
}

/// Waits until `count` of the `checks` have succeeded. Fails once all have ended with fewer successes.
async fn wait_for_successes(
    mut checks: FuturesUnordered<impl Future<Output = Result<(), NotReady>>>,
    count: usize,
) -> Result<(), NotReady> {
    let mut successes = 0;
    while successes < count {
        let outcome = checks.next().await.ok_or(NotReady)?;
        if outcome.is_ok() {
            successes += 1;
        }
    }
    Ok(())
}

async fn wait_until_applied(log: &LogReplica, entry: Option<EntryId>) -> Result<(), NotReady> {
    let index = |entry: Option<EntryId>| entry.map(|entry| entry.index);
    let mut applied = log.group().applied();
    applied.wait_for(|applied| index(*applied) >= index(entry)).await.map_err(|_| NotReady)?;
    Ok(())
}
