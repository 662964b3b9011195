//! Finds the objects that the store has lost, and writes them again.
//!
//! A log's *tier* is the part of its archive that is in the object store. The store has the only copy of it.
//!
//! Invariant: An object is called lost only if the store has the cluster's identity, and the log's newest archive still
//! names the object after a search has failed to get it. A missing object also has to be missing for a majority of the
//! log's voters.

mod rekey;
mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::peer::StoreClaim;
use quipu_objects::StoreError;
use quipu_protocol::{Digest, LogId, NodeId, v1};
use quipu_raft::group::BarrierError;
use quipu_state::log::LogReplica;

use crate::archives::{
    ArchiveError, Archives, LostObject, StoredObject, Witnesses, check_identity, find_missing, find_unreadable,
};
use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::replicas::{LogReader, Replicas};

/// Number of objects that one call reads.
const READ_PER_CALL: usize = 16;

/// Number of objects that one call looks for in listings.
const LISTED_PER_CALL: usize = 50_000;

/// Checks and mends the tiers of logs.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Tiers {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    replicas: Arc<Replicas>,
}

/// The objects that one call handles.
struct Page {
    objects: Vec<StoredObject>,
    /// The offset from which the next call continues; `None` after the last object.
    next: Option<u64>,
}

impl Tiers {
    /// Checks one page of the objects of `log` that end after the offset `from`. If `reads` is set, the objects are
    /// read, which also finds damaged ones. Otherwise they are only looked for in listings.
    ///
    /// # Errors
    /// If this node cannot use the store. The call may be repeated.
    pub async fn check(
        &self,
        log: &mut LogReader,
        from: u64,
        reads: bool,
    ) -> Result<v1::CheckTierResponse, ArchiveError> {
        let count = if reads { READ_PER_CALL } else { LISTED_PER_CALL };
        let Page { objects, next } = self.page(log, from, count).await?;
        let bytes = objects.iter().map(|object| object.bytes).sum();
        let mut response = v1::CheckTierResponse { next, objects: objects.len() as u64, bytes, ..Default::default() };
        if objects.is_empty() {
            return Ok(response);
        }

        let store = self.archives().store()?;
        let id = self.archives().known_store().await?;
        check_identity(store, id).await?;
        let found =
            if reads { find_unreadable(store, id, objects).await? } else { find_missing(store, id, objects).await? };
        for LostObject { object, is_damaged } in self.confirm_lost(log, found).await? {
            self.archives().findings().suspect(log.view().key().group, &object.name);
            let StoredObject { offsets, kept_from, .. } = object;
            response.lost.push(v1::LostObject { start: offsets.start, kept_from, end: offsets.end, is_damaged });
        }
        Ok(response)
    }

    /// Writes the object of `log` that begins at `start` again. Returns false and writes nothing if there is no such
    /// object, or if `batches` are not exactly its content.
    ///
    /// # Errors
    /// If this replica does not lead, or if this node or a majority cannot use the store. The call may be repeated.
    pub async fn refill(&self, log: &LogReplica, start: u64, batches: Bytes) -> Result<bool, ArchiveError> {
        // The lock keeps an operator from giving up these records at the same time.
        let _rewrite_lock = log.lock_for_rewrite().ok_or(ArchiveError::Overtaken)?;
        let _awake = log.activity().keep_awake();
        log.group().barrier().await.map_err(|_| ArchiveError::Overtaken)?;

        let archives = self.archives();
        let objects = archives.objects_of(log).await?;
        let Some(object) = objects.into_iter().find(|object| object.offsets.start == start) else { return Ok(false) };
        let content = batches.clone();
        if archives.compute(move || Digest::of(&content)).await? != object.hash {
            return Ok(false);
        }

        // An object of the cluster from which this one was recovered is never overwritten. That cluster may still run,
        // with other keys.
        if !archives.is_own(&object.name) {
            Box::pin(archives.replace_object(log, &object.name, batches)).await?;
            archives.findings().suspect(log.key().group, &object.name);
            return Ok(true);
        }

        let witnesses = Witnesses::of(&log.membership());
        let id = archives.prepare_writes(&witnesses).await?;
        archives.store()?.put(&object.name, batches).await?;
        archives.findings().suspect(log.key().group, &object.name);
        archives.confirm_present(&witnesses, id, &[object.name]).await?;
        // The lock does not exclude a new leader, which may have accepted the loss meanwhile.
        log.group().barrier().await.map_err(|_| ArchiveError::Overtaken)?;
        Ok(true)
    }

    /// Declares this node's store to be that of the cluster, unless it is that already.
    ///
    /// # Errors
    /// If the store has the identity under a key that this node lacks, or if no majority of the nodes shares the store and
    /// has this node's key.
    pub async fn adopt_store(&self) -> Result<(), ArchiveError> {
        let archives = self.archives();
        let former = archives.newest_store_id().await?;
        match archives.check_store().await {
            Ok(()) if former.is_some() => return Ok(()),
            Ok(()) | Err(ArchiveError::OtherStore(_) | ArchiveError::DamagedIdentity(_)) => {}
            Err(ArchiveError::Store(error @ (StoreError::NoKey(_) | StoreError::WrongKey(_)))) => {
                return Err(ArchiveError::Refused(format!(
                    "the store is the cluster's, and only a key is missing: {error}"
                )));
            }
            Err(error) => return Err(error),
        }
        archives.establish_identity(&Witnesses::Majorities(vec![self.nodes()]), former).await?;
        archives.findings().set_store_problem(None);
        Ok(())
    }

    /// At most `count` objects of `log` that end after `from`.
    async fn page(&self, log: &LogReader, from: u64, count: usize) -> Result<Page, ArchiveError> {
        let mut objects = self.archives().objects_of(log.view()).await?;
        objects.retain(|object| object.offsets.end > from);
        let next = (objects.len() > count).then(|| objects[count - 1].offsets.end);
        objects.truncate(count);
        Ok(Page { objects, next })
    }

    /// Returns the objects that are really lost, out of the ones that a search has just `found`.
    ///
    /// 1. Objects that the newest archive does not name are dropped: a rewrite has deleted them.
    /// 2. A majority of the voters has to lack the missing ones too. Otherwise this node has a wrong store, and fails.
    async fn confirm_lost(
        &self,
        log: &mut LogReader,
        mut found: Vec<LostObject>,
    ) -> Result<Vec<LostObject>, ArchiveError> {
        if found.is_empty() {
            return Ok(found);
        }
        let confirmed = log.confirm_newest().await;
        let names = self.names_in(log).await?;
        found.retain(|lost| names.contains(&lost.object.name));
        match confirmed {
            Ok(()) => {}
            // A follower may have all records and still lack the newest trim or rewrite. So the leader has to confirm
            // that its archive names these objects.
            Err(BarrierError::NotLeader { leader: Some((_, leader)) }) => {
                let names: Vec<String> = found.iter().map(|lost| lost.object.name.clone()).collect();
                let named = self.archives().confirm_named(leader, log.view().key().group, &names).await;
                named.map_err(|_| ArchiveError::Overtaken)?;
            }
            Err(_) => return Err(ArchiveError::Overtaken),
        }

        let missing: Vec<String> =
            found.iter().filter(|lost| !lost.is_damaged).map(|lost| lost.object.name.clone()).collect();
        if !missing.is_empty() {
            let witnesses = Witnesses::of(&log.view().membership());
            let id = self.archives().known_store().await?;
            self.archives().confirm_absent(&witnesses, id, &missing).await?;
        }
        Ok(found)
    }

    /// The names of the objects that the local replica has now.
    async fn names_in(&self, log: &mut LogReader) -> Result<BTreeSet<String>, ArchiveError> {
        log.renew().await;
        let objects = self.archives().objects_of(log.view()).await?;
        Ok(objects.into_iter().map(|object| object.name).collect())
    }

    /// Succeeds if the `claim` of a peer is true for this node.
    pub(crate) async fn check_claim(&self, claim: &StoreClaim) -> Result<(), ArchiveError> {
        self.archives().check_claim(claim).await?;
        if claim.named.is_empty() {
            return Ok(());
        }
        let opened = LogReader::open(&self.replicas, LogId::new(claim.log)).await;
        let mut log = opened.map_err(|_| ArchiveError::Overtaken)?;
        log.confirm_newest().await.map_err(|_| ArchiveError::Overtaken)?;
        let names = self.names_in(&mut log).await?;
        if claim.named.iter().any(|name| !names.contains(name)) {
            return Err(ArchiveError::Overtaken);
        }
        Ok(())
    }

    fn nodes(&self) -> BTreeSet<NodeId> {
        self.catalog.view(|catalog| catalog.nodes().keys().copied().collect()).unwrap_or_default()
    }

    fn archives(&self) -> &Arc<Archives> {
        self.replicas.archives()
    }
}
