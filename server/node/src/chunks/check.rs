//! One *check* of a log: makes its chunks on this node equal to those that its checkpoints and its archive name. Each
//! of these has a *root* chunk, which names *lists*, which name the chunks with the data.
//!
//! A check wakes no log.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, Level};
use quipu_protocol::{Digest, LogId, Offset, point};
use quipu_raft::types::Volume;
use quipu_state::log::{ChunkOwners, LogReplica};
use quipu_storage::chunks::PinId;

use super::fetch::Fetcher;
use super::{ChunkError, ChunkReplication, Room};

/// Time for which a check fetches chunks. Then other logs have their turn, and the next check has a newer state.
const FETCH_TIME: Duration = Duration::from_secs(10);

/// Number of chunks that one operation of the disk removes.
const REMOVALS_AT_ONCE: usize = 256;

/// Number of chunks up to which a change of a tiered log counts as a new index. A rewrite usually changes no more.
const INDEX_CHUNKS: usize = 8;

/// The part that this node plays for a log. It decides what a check does.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    /// The log depends on this replica. It fetches without a rate limit, because its node's readiness and the purging of
    /// its entries may wait for the chunks.
    Established,
    /// The replica replaces a lost one, or a move has added it, even a cancelled one. It fetches at the copy rate.
    New,
    /// The log was deleted, or has no replica on this node any more. Its chunks are removed.
    Gone,
}

impl ChunkReplication {
    /// Checks the chunks of `log`, and updates their size even if that fails.
    pub(super) async fn check(&self, log: LogId, state: &ChunkOwners, role: Role) -> Result<(), ChunkError> {
        let outcome = match role {
            Role::Established | Role::New => self.complete(log, state, role).await,
            Role::Gone => self.remove_all(log).await,
        };
        self.chunks.measure(log).await?;
        outcome
    }

    pub(super) fn role(&self, log: LogId) -> Role {
        let is_deleted = self.catalog.view(|catalog| catalog.is_deleted(log)) == Some(true);
        if is_deleted || self.catalog.is_elsewhere(log) {
            return Role::Gone;
        }
        let is_here = |node| self.context.is_me(node);
        let is_established = self.catalog.log(log).is_none_or(|log| log.established().any(is_here));
        let is_joining = self.table.lock().is_joining(log);
        if is_established && !is_joining { Role::Established } else { Role::New }
    }

    /// Reads all chunks that `replica` needs from this node's disk. If one is missing or damaged, this fails, and
    /// schedules the check that replaces it.
    pub(crate) async fn read_all_chunks(&self, replica: &LogReplica) -> Result<(), ChunkError> {
        let log = replica.key().group;
        let fetcher = self.fetcher(log);
        let mut unreadable = BTreeSet::new();
        for hash in self.named_chunks(replica).await? {
            if fetcher.read_without_check(hash).await?.is_none() {
                unreadable.insert(hash);
            }
        }
        // A checkpoint may have been deleted meanwhile, together with its chunks.
        let still_named = self.named_chunks(replica).await?;
        let Some(hash) = unreadable.intersection(&still_named).next() else { return Ok(()) };
        self.chunks.check_soon(log);
        Err(ChunkError::Unavailable(format!("chunk {hash} is missing or damaged on this node")))
    }

    /// Returns the chunks that the checkpoints and the archive of `replica` consist of. Asks the peers for lists that
    /// this node cannot read, and fails if one is lost.
    async fn named_chunks(&self, replica: &LogReplica) -> Result<BTreeSet<Digest>, ChunkError> {
        let log = replica.key().group;
        let mut check = Check::new(self.fetcher(log), Role::Established);
        check.read_roots(&replica.local_chunk_owners()).await?;
        match check.lost.first() {
            Some(list) => {
                self.chunks.check_soon(log);
                Err(ChunkError::Missing(*list))
            }
            None => Ok(check.named),
        }
    }

    async fn remove_all(&self, log: LogId) -> Result<(), ChunkError> {
        // The results of earlier checks are reset, because the log may be moved back to this node.
        self.chunks.update(log, |tracked| {
            tracked.checked = Vec::new();
            tracked.lost = 0;
            tracked.growth_from = None;
            tracked.archived_end = Offset::ZERO;
        });
        while !self.chunks.on_disk(move |store| store.remove_log(log)).await? {}
        self.chunks.schedule.lock().forget(log);
        Ok(())
    }

    /// Makes the chunks of `log` those that `state` needs.
    ///
    /// 1. Drop the pins of the uploads and rewrites that have ended.
    /// 2. Read the roots and their lists, to learn which chunks they name.
    /// 3. Remove the other chunks, unless they are pinned or the state is too old to decide that.
    /// 4. Fetch the named chunks that are missing or damaged, and fsync them.
    /// 5. Record the result. It lets the replica become a voter, and purge the entries of its archive.
    async fn complete(&self, log: LogId, state: &ChunkOwners, role: Role) -> Result<(), ChunkError> {
        let chunks = &self.chunks;
        let last = state.last_pin();
        let running = state.running().to_vec();
        let newest = state.root_ids().into_iter().max().unwrap_or_default();
        let may_remove = chunks.on_disk(move |store| store.begin_collection(log, last, &running, newest)).await?;

        // One task checks all established replicas, so a peer that hangs must not delay it for long.
        let mut fetcher = self.fetcher(log);
        if role == Role::New {
            fetcher = fetcher.over_slow_links();
        }
        let mut check = Check::new(fetcher, role);
        check.read_roots(state).await?;
        let (stored, damaged) = chunks.on_disk(move |store| Ok((store.list(log)?, store.damaged(log)))).await?;

        // A list that is lost may name any chunk.
        if may_remove && check.lost.is_empty() {
            check.remove_unnamed(&stored).await?;
        }

        let is_missing = |hash: &Digest| stored.binary_search(hash).is_err() || damaged.contains(hash);
        let missing: Vec<Digest> = check.named.iter().copied().filter(is_missing).collect();
        // With the new index of a tiered log, this replica can purge the entries that are in the store. So the index may
        // use the disk's reserve, while other chunks get only the spare space above it.
        let frees_space = state.archive().stored_bytes > 0 && missing.len() <= INDEX_CHUNKS;
        let room = if frees_space { Room::Reserve } else { Room::Spare };
        let is_done = check.restore_for_a_while(&missing, room).await?;
        if !is_done {
            return Ok(());
        }
        chunks.on_disk(move |store| store.sync(log)).await?;

        check.record_result(state)
    }
}

/// The work of one check.
struct Check<'a> {
    fetcher: Fetcher<'a>,
    role: Role,
    /// The chunks that the roots name, including the roots and lists themselves. Chunks below a lost list are unknown.
    named: BTreeSet<Digest>,
    /// Those of them that belong to the log's growth during a copy. They are fetched on top of the copy rate, so that the
    /// copy ends at any rate.
    growth: BTreeSet<Digest>,
    /// Chunks that no replica has.
    lost: Vec<Digest>,
}

impl<'a> Check<'a> {
    const fn new(fetcher: Fetcher<'a>, role: Role) -> Self {
        Self { fetcher, role, named: BTreeSet::new(), growth: BTreeSet::new(), lost: Vec::new() }
    }

    /// Reads all roots of `state`, and fills [`named`](Self::named) and [`growth`](Self::growth).
    async fn read_roots(&mut self, state: &ChunkOwners) -> Result<(), ChunkError> {
        let Fetcher { owner, log, .. } = self.fetcher;
        let growth_from = owner.chunks.growth_from(log).filter(|_| self.role == Role::New);
        let is_growth = |(id, _): &(PinId, ChunkRef)| growth_from.is_some_and(|first| *id >= first);
        let (newer, older): (Vec<_>, Vec<_>) = state.roots().iter().copied().partition(is_growth);
        self.read_lists(&newer).await?;
        self.growth = self.named.clone();
        self.read_lists(&older).await
    }

    /// Reads `roots` and their lists, and adds the chunks that they name to [`named`](Self::named).
    async fn read_lists(&mut self, roots: &[(PinId, ChunkRef)]) -> Result<(), ChunkError> {
        let mut lists = BTreeSet::new();
        for &(_, root) in roots {
            let entries = self.entries(root, Level::Root).await?;
            lists.extend(entries);
        }
        for list in lists {
            let entries = self.entries(list, Level::List).await?;
            self.named.extend(entries.iter().map(|entry| entry.hash));
        }
        Ok(())
    }

    /// The entries of a list; none if it is lost.
    async fn entries(&mut self, list: ChunkRef, level: Level) -> Result<Vec<ChunkRef>, ChunkError> {
        let chunk = match self.fetcher.read_without_check(list.hash).await? {
            // The fetched list is only kept in memory for now. A full disk could not store it, and needs it to find the
            // chunks that it may remove.
            None => self.fetch(list.hash).await?,
            found => found,
        };
        let Some(chunk) = chunk else { return Ok(Vec::new()) };
        self.named.insert(list.hash);
        Ok(ChunkList::decode(&chunk, level, list.bytes)?.entries)
    }

    /// Fetches a chunk; `None` if it is lost.
    async fn fetch(&mut self, hash: Digest) -> Result<Option<Bytes>, ChunkError> {
        let data = match self.fetcher.fetch(hash).await {
            // The only copy may be this one, and its last read may have been wrong.
            Err(ChunkError::Missing(_)) => self.fetcher.read_without_check(hash).await?,
            fetched => Some(fetched?),
        };
        if data.is_none() {
            self.lost.push(hash);
        }
        if self.role == Role::New && !self.growth.contains(&hash) {
            self.wait_for_copy_rate(data.as_ref().map_or(0, Bytes::len)).await;
        }
        Ok(data)
    }

    /// Waits until the copy rate allows a chunk of `bytes`, or the replica is no longer new.
    async fn wait_for_copy_rate(&self, bytes: usize) {
        let Fetcher { owner, log, is_source_busy, .. } = self.fetcher;
        let chunk = Volume { bytes: bytes as u64, entries: 0 };
        let is_peer_busy = || (owner.role(log) == Role::New).then_some(is_source_busy);
        owner.context.peers().copy_pace().admit(owner.context.clock(), chunk, is_peer_busy).await;
    }

    /// Restores the `missing` chunks. Returns false, and schedules another check, if that takes too long, or if the
    /// replica's role changes.
    async fn restore_for_a_while(&mut self, missing: &[Digest], room: Room) -> Result<bool, ChunkError> {
        let Fetcher { owner, log, .. } = self.fetcher;
        let deadline = owner.context.clock().monotonic() + FETCH_TIME;
        for (done, hash) in missing.iter().enumerate() {
            owner.chunks.update(log, |tracked| tracked.missing = missing.len() - done + self.lost.len());
            let now = owner.context.clock().monotonic();
            if now >= deadline || owner.role(log) != self.role {
                owner.chunks.schedule.lock().add(log, now);
                return Ok(false);
            }
            self.restore(*hash, room).await?;
        }
        Ok(true)
    }

    /// Records that this node has fsynced all chunks of `state` that exist. Fails if some are lost.
    fn record_result(&self, state: &ChunkOwners) -> Result<(), ChunkError> {
        let Fetcher { owner, log, .. } = self.fetcher;
        owner.chunks.update(log, |tracked| {
            tracked.checked = state.root_ids();
            tracked.missing = self.lost.len();
            tracked.lost = self.lost.len();
            tracked.named = self.named.len();
        });
        if let Some(hash) = self.lost.first() {
            return Err(ChunkError::Missing(*hash));
        }
        if state.archive().root().is_some() {
            owner.chunks.update(log, |tracked| tracked.archived_end = state.archive().end());
            // A sleeping replica may have entries to purge now.
            owner.table.lock().schedule_check(log, owner.context.clock().monotonic());
        }
        Ok(())
    }

    /// Fetches and stores a chunk, unless it is lost.
    async fn restore(&mut self, hash: Digest, room: Room) -> Result<(), ChunkError> {
        let Fetcher { owner, log, .. } = self.fetcher;
        owner.chunks.check_space(room).await?;
        if let Some(data) = self.fetch(hash).await? {
            owner.chunks.restore(log, hash, data).await?;
            point!("chunk-restored");
        }
        Ok(())
    }

    /// Removes the `stored` chunks that no root names, apart from pinned ones.
    async fn remove_unnamed(&self, stored: &[Digest]) -> Result<(), ChunkError> {
        let Fetcher { owner, log, .. } = self.fetcher;
        let unnamed: Vec<Digest> = stored.iter().copied().filter(|hash| !self.named.contains(hash)).collect();
        for part in unnamed.chunks(REMOVALS_AT_ONCE).map(<[Digest]>::to_vec) {
            let removed = owner.chunks.on_disk(move |store| store.remove(log, &part)).await?;
            if removed > 0 {
                point!("chunks-removed");
            }
            owner.chunks.removed.fetch_add(removed as u64, Ordering::Relaxed);
        }
        Ok(())
    }
}
