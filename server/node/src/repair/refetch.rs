//! Restores the lost entries of a replica from the copies of its peers.

use std::io;
use std::ops::Range;
use std::time::Duration;

use quipu_formats::peer::FetchedEntry;
use quipu_protocol::{Index, LogId, NodeId, point};
use quipu_raft::log_store;
use quipu_raft::peers::UnaryError;
use quipu_storage::journal::{CorruptRange, Entry, Journal, ReadError, RepairError, ReplicaKey};
use tokio::sync::oneshot;

use super::Repair;
use super::failure::RepairFailure;

/// Longest time for a peer to send entries. After that, another peer is asked.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest size of the payloads in one answer to a peer, in bytes. A single larger entry is
/// sent by itself.
const FETCH_BYTES: u64 = 4 << 20;

impl Repair {
    /// Restores all lost entries of a replica that does not run.
    ///
    /// 1. A survey reads all entries, and finds the damaged ranges.
    /// 2. Each range is fetched from the first of the `peers` that has it.
    /// 3. A second survey checks the new copies. Only then is the replica no longer marked as damaged.
    pub(super) async fn restore_entries(&self, key: ReplicaKey, peers: &[NodeId]) -> Result<(), RepairFailure> {
        let journal = self.context.journal();
        let findings = journal.findings(key);
        let corrupt_ranges = survey(journal, key).await?;
        if let Some(corrupt) = corrupt_ranges.iter().find(|corrupt| !corrupt.repairable) {
            return Err(RepairFailure::Permanent(corrupt.damage));
        }
        for corrupt in &corrupt_ranges {
            self.refetch(key, corrupt, peers).await?;
        }
        if let Some(corrupt) = survey(journal, key).await?.first() {
            return Err(RepairFailure::FurtherDamage(corrupt.damage));
        }
        clear_damage(journal, key, findings).await
    }

    /// Fetches the entries of a damaged range from a peer that has them.
    async fn refetch(&self, key: ReplicaKey, corrupt: &CorruptRange, peers: &[NodeId]) -> Result<(), RepairFailure> {
        // Entries are lost only if every peer has answered that it lacks them.
        let mut failure = RepairFailure::Permanent(corrupt.damage);
        for peer in peers {
            let entries = match self.fetch(*peer, key.group, corrupt).await {
                Ok(Some(entries)) => entries,
                Ok(None) => continue,
                Err(error) => {
                    failure = RepairFailure::SilentPeer { peer: *peer, error };
                    continue;
                }
            };
            let count = entries.len() as u64;
            let (done, written) = oneshot::channel();
            self.context.journal().repair(key, entries, Box::new(move |written| drop(done.send(written))));
            match written.await.map_err(|_| RepairFailure::Dropped)? {
                Ok(()) => {
                    point!("refetched");
                    tracing::info!(%key, from = peer.get(), first = corrupt.first.get(), count, "damaged entries fetched");
                    self.table.update_repair_status(key, |status| status.refetched += count);
                    return Ok(());
                }
                Err(error @ RepairError::Differs { .. }) => {
                    tracing::error!(%key, from = peer.get(), %error, "a peer's entries are rejected");
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(failure)
    }

    /// Entries of a damaged range from `peer`; `None` if it lacks any of them.
    async fn fetch(
        &self,
        peer: NodeId,
        group: LogId,
        corrupt: &CorruptRange,
    ) -> Result<Option<Vec<Entry>>, UnaryError> {
        let mut entries: Vec<Entry> = Vec::new();
        while entries.len() < corrupt.ids.len() {
            let next = entries.last().map_or(corrupt.first, |last| last.id.index.next());
            let fetched = self.context.peers().fetch(peer, group, next..corrupt.end, FETCH_TIMEOUT).await?;
            let wanted = corrupt.ids.get(entries.len()..).unwrap_or_default();
            let fits = fetched.len() <= wanted.len() && fetched.iter().zip(wanted).all(|(entry, id)| entry.id == *id);
            if fetched.is_empty() || !fits {
                return Ok(None);
            }
            entries.extend(fetched);
        }
        Ok(Some(entries))
    }

    /// Returns a prefix of the entries in `range` from this node's replica of `group`, of at most about
    /// [`FETCH_BYTES`]. The result is empty if there is no replica, or if the range's start is purged. The replica may
    /// be damaged itself.
    pub(crate) async fn entries_for_peer(
        &self,
        group: LogId,
        range: Range<Index>,
    ) -> Result<Vec<FetchedEntry>, ReadError> {
        let journal = self.context.journal();
        let Some(key) = journal.replicas_of(group).pop() else { return Ok(Vec::new()) };
        let purged = journal.replica(key).and_then(|stored_log| stored_log.purged);
        if range.is_empty() || purged.is_some_and(|purged| range.start <= purged.index) {
            return Ok(Vec::new());
        }
        let entries = log_store::read(journal, key, range.start.get()..range.end.get(), FETCH_BYTES).await?;
        let fetched = |Entry { id, payload }| FetchedEntry { term: id.term.get(), index: id.index.get(), payload };
        Ok(entries.into_iter().map(fetched).collect())
    }
}

/// Reads all entries of a replica, and returns true if one is damaged.
pub(crate) async fn has_corrupt_entries(journal: &Journal, key: ReplicaKey) -> io::Result<bool> {
    let corrupt_ranges = survey(journal, key).await.map_err(|failure| io::Error::other(failure.to_string()))?;
    Ok(!corrupt_ranges.is_empty())
}

/// Reads all entries of a replica, a portion at a time, and returns the damaged ranges.
pub(super) async fn survey(journal: &Journal, key: ReplicaKey) -> Result<Vec<CorruptRange>, RepairFailure> {
    let mut corrupt_ranges = Vec::new();
    let mut next = Some(Index::new(0));
    while let Some(from) = next {
        let (done, surveyed) = oneshot::channel();
        journal.survey(key, from, Box::new(move |portion| drop(done.send(portion))));
        let portion = surveyed.await.map_err(|_| RepairFailure::Dropped)??;
        corrupt_ranges.extend(portion.corrupt_ranges);
        next = portion.next;
    }
    Ok(corrupt_ranges)
}

/// Marks a replica as intact. `findings` is the journal's count of damages before the repair. Fails if that count has
/// grown since.
pub(super) async fn clear_damage(journal: &Journal, key: ReplicaKey, findings: u64) -> Result<(), RepairFailure> {
    let (done, cleared) = oneshot::channel();
    journal.clear_damage(key, findings, Box::new(move |cleared| drop(done.send(cleared))));
    cleared.await.map_err(|_| RepairFailure::Dropped)??;
    Ok(())
}
