//! Repairs damaged replicas.
//!
//! ```text
//!   found ─▶ leads? hand over ─▶ stop ─▶ survey ─▶ payloads lost ─▶ fetched from peers ─▶ start
//!                                          └ a header or a snapshot, or no peer has them ─▶ replaced
//! ```
//!
//! A damaged replica does not run. It serves nothing, does not vote and does not campaign, as
//! if its node had crashed. A fetched entry must have the term, index, length and checksum that
//! the header of the damaged frame names. So it does not matter which peer sends it, or if the
//! entry is committed. Entries that cannot be restored are never guessed. Instead, a new
//! replica with a new id replaces the damaged one on this node, once the group can spare it
//! ([`super::members`]).
//!
//! # Invariants
//! - A damaged replica starts only after a complete survey has found no damage.
//! - The catalog's replica is repaired before it starts. While it runs, it purges damaged
//!   entries, because it may purge everything that it has applied.
//!
//! Invariant: A damaged replica does not run. It neither votes nor serves until it is repaired, or replaced under a new
//! id.

pub(crate) mod scrub;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quipu_formats::peer::FetchedEntry;
use quipu_formats::peer::catalog_reply::Outcome;
use quipu_protocol::{Index, LogId, NodeId, point};
use quipu_raft::log_store;
use quipu_state::catalog;
use quipu_storage::journal::{CorruptRange, Damage, Entry, Journal, RepairError, ReplicaKey, Survey};
use tokio::sync::{Notify, oneshot};

use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::leadership::Leadership;
use crate::members::Members;
use crate::reconcile_queue::ReconcileQueue;
use crate::replicas::Replicas;
use crate::table::{ReplicaTable, RunState};

/// Pause before a failed repair is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Longest time for a peer to send entries. After that, another peer is asked.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest size of the payloads in one answer to a peer, in bytes. A single larger entry is
/// sent by itself.
const FETCH_BYTES: u64 = 4 << 20;

/// Reason for which a replica is still damaged.
enum RepairFailure {
    /// The lost entries cannot be restored.
    Permanent(Damage),
    /// A later attempt may succeed.
    Temporary(String),
}

/// Repairs or replaces damaged replicas.
#[derive(derive_new::new)]
pub(crate) struct Repair {
    context: Arc<NodeContext>,
    reconcile_queue: Arc<ReconcileQueue>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    leadership: Arc<Leadership>,
    replicas: Arc<Replicas>,
    members: Arc<Members>,
    /// Notified when damage is found.
    #[new(default)]
    damage: Arc<Notify>,
}

impl Repair {
    /// Repairs damaged replicas while the node runs.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            if self.repair_all().await {
                // Damage that is found meanwhile is handled in the next round as well.
                let _ = self.context.clock().timeout(RETRY_DELAY, self.damage.notified()).await;
            } else {
                self.damage.notified().await;
            }
        }
    }

    /// Makes the journal report the damage that it finds.
    pub(crate) fn watch_journal(&self) {
        let damage = Arc::clone(&self.damage);
        self.context.journal().set_damage_hook(Box::new(move || damage.notify_one()));
    }

    /// Repairs the catalog's replica before it starts. Retries as long as necessary.
    pub(crate) async fn before_start(&self, key: ReplicaKey) -> Result<(), Damage> {
        while self.context.journal().damage(key).is_some() {
            self.note_damage(key);
            match self.repair(key, &self.context.peers().others()).await {
                Ok(()) => self.note_repaired(key),
                Err(RepairFailure::Permanent(damage)) => return Err(damage),
                Err(RepairFailure::Temporary(why)) => {
                    tracing::warn!(%key, why, "the catalog's replica is damaged, and not repaired yet");
                    self.context.clock().sleep(RETRY_DELAY).await;
                }
            }
        }
        Ok(())
    }

    /// Entries in `range` that this node's replica of `group` has, from the first on. Also
    /// works for damaged replicas.
    pub(crate) async fn entries_for_peer(
        &self,
        group: LogId,
        range: Range<Index>,
    ) -> Result<Vec<FetchedEntry>, String> {
        let Some(key) = self.context.journal().replicas_of(group).pop() else {
            return Ok(Vec::new());
        };
        let stored_log = self.context.journal().replica(key);
        let purged = stored_log.and_then(|stored_log| stored_log.purged);
        if range.is_empty() || purged.is_some_and(|purged| range.start <= purged.index) {
            return Ok(Vec::new());
        }
        let range = range.start.get()..range.end.get();
        let read = log_store::read(self.context.journal(), key, range, FETCH_BYTES).await;
        let entries = read.map_err(|error| error.to_string())?.into_iter();
        let fetched = |Entry { id, payload }| FetchedEntry { term: id.term.get(), index: id.index.get(), payload };
        Ok(entries.map(fetched).collect())
    }

    /// Repairs everything that can be repaired now. Returns true if damage is left.
    async fn repair_all(self: &Arc<Self>) -> bool {
        let mut pending = false;
        for (key, damage) in self.context.journal().damaged() {
            self.note_damage(key);
            let treated = match key.group {
                LogId::CATALOG => self.purge_damage(key).await,
                _ => self.repair_log(key, damage).await,
            };
            match treated {
                Ok(()) => self.note_repaired(key),
                Err(why) => {
                    tracing::warn!(%key, why, "a damaged replica is not repaired yet");
                    self.note_waiting(key, &why);
                    pending = true;
                }
            }
        }
        pending
    }

    fn note_damage(&self, key: ReplicaKey) {
        let now = self.context.clock().wall();
        self.table.update_repair_status(key, |status| status.since = status.since.or(Some(now)));
    }

    fn note_repaired(&self, key: ReplicaKey) {
        self.table.update_repair_status(key, |status| {
            status.since = None;
            status.is_beyond_repair = false;
        });
    }

    /// Updates the reason for which a damaged replica of a log does not run.
    fn note_waiting(&self, key: ReplicaKey, why: &str) {
        let mut logs = self.table.lock();
        if let Some(RunState::Failed { damaged: true, .. }) = logs.state(key) {
            logs.set(key, RunState::Failed { reason: why.to_owned(), damaged: true });
        }
    }

    /// Stops a damaged replica of a log, repairs it, and lets it start again. If it cannot be
    /// repaired, requests its replacement.
    async fn repair_log(self: &Arc<Self>, key: ReplicaKey, damage: Damage) -> Result<(), String> {
        self.stop_damaged(key, damage).await?;
        let peers = self.catalog.view(|catalog| {
            let log = catalog.logs().get(&key.group)?;
            // A node that has not joined since a recovery has no entries, and may wait for this replica.
            let has_disk = |node: &NodeId| !catalog.nodes().get(node).is_some_and(catalog::CatalogNode::lacks_disk);
            Some(log.wanted.iter().map(|place| place.node).filter(has_disk).collect::<Vec<NodeId>>())
        });
        let peers = peers
            .flatten()
            .unwrap_or_default()
            .into_iter()
            .filter(|node| !self.context.is_me(*node))
            .collect::<Vec<_>>();
        match self.repair(key, &peers).await {
            Ok(()) => {
                tracing::info!(%key, "a damaged replica is repaired");
                self.table.note_restart(key);
                let mut logs = self.table.lock();
                if let Some(RunState::Failed { .. }) = logs.state(key) {
                    logs.remove(key.group);
                }
                self.reconcile_queue.push(key.group);
                Ok(())
            }
            Err(RepairFailure::Temporary(why)) => Err(why),
            Err(RepairFailure::Permanent(lost)) => self.request_replacement(key, lost).await,
        }
    }

    /// Stops a replica, after a transfer of its leadership.
    async fn stop_damaged(&self, key: ReplicaKey, damage: Damage) -> Result<(), &'static str> {
        let local = self.context.peers().registry().get(key.group).filter(|local| local.replica == key.replica);
        if let Some(local) = local
            && self.leadership.hand_over_one(key.group, &local).await
        {
            point!("handed-over-for-damage");
        }
        let state = {
            let mut logs = self.table.lock();
            match logs.state(key).ok_or("the local copy of the catalog does not have its log")? {
                RunState::Failed { damaged: true, .. } => return Ok(()),
                RunState::Starting | RunState::Stopping => return Err("it is being started or stopped"),
                state => {
                    logs.set(key, RunState::Stopping);
                    state
                }
            }
        };
        self.context.peers().registry().remove(key.group, key.replica);
        state.shutdown().await;
        let reason = format!("its entries are damaged: {damage}");
        self.table.lock().set(key, RunState::Failed { reason, damaged: true });
        Ok(())
    }

    /// Fetches all lost entries of a replica that does not run.
    async fn repair(&self, key: ReplicaKey, peers: &[NodeId]) -> Result<(), RepairFailure> {
        let findings = self.context.journal().findings(key);
        let corrupt_ranges = survey(self.context.journal(), key).await?;
        if let Some(corrupt) = corrupt_ranges.iter().find(|corrupt| !corrupt.repairable) {
            return Err(RepairFailure::Permanent(corrupt.damage));
        }
        for corrupt in &corrupt_ranges {
            self.refetch(key, corrupt, peers).await?;
        }
        // The new copies are checked like everything else.
        if let Some(corrupt) = survey(self.context.journal(), key).await?.first() {
            return Err(RepairFailure::Temporary(format!("further damage: {}", corrupt.damage)));
        }
        let (done, cleared) = oneshot::channel();
        self.context.journal().clear_damage(key, findings, Box::new(move |cleared| drop(done.send(cleared))));
        match cleared.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(RepairFailure::Temporary(error.to_string())),
            Err(_) => Err(dropped()),
        }
    }

    /// Fetches the entries of a damaged range from a peer that has them.
    async fn refetch(&self, key: ReplicaKey, corrupt: &CorruptRange, peers: &[NodeId]) -> Result<(), RepairFailure> {
        let mut silent = None;
        for peer in peers {
            let entries = match self.fetch(*peer, key.group, corrupt).await {
                Ok(Some(entries)) => entries,
                Ok(None) => continue,
                Err(why) => {
                    silent = Some(format!("node {peer}: {why}"));
                    continue;
                }
            };
            let count = entries.len() as u64;
            let (done, mended) = oneshot::channel();
            self.context.journal().repair(key, entries, Box::new(move |mended| drop(done.send(mended))));
            match mended.await {
                Ok(Ok(())) => {
                    point!("refetched");
                    tracing::info!(%key, from = peer.get(), first = corrupt.first.get(), count, "damaged entries fetched");
                    self.table.update_repair_status(key, |status| status.refetched += count);
                    return Ok(());
                }
                Ok(Err(error @ RepairError::Differs { .. })) => {
                    tracing::error!(%key, from = peer.get(), %error, "a peer's entries are rejected");
                }
                Ok(Err(error)) => return Err(RepairFailure::Temporary(error.to_string())),
                Err(_) => return Err(dropped()),
            }
        }
        // Entries are lost only if every peer has answered that it lacks them.
        Err(silent.map_or(RepairFailure::Permanent(corrupt.damage), RepairFailure::Temporary))
    }

    /// Entries of a damaged range from `peer`; `None` if it lacks any of them.
    async fn fetch(&self, peer: NodeId, group: LogId, corrupt: &CorruptRange) -> Result<Option<Vec<Entry>>, String> {
        let mut entries: Vec<Entry> = Vec::new();
        while entries.len() < corrupt.ids.len() {
            let next = entries.last().map_or(corrupt.first, |last| last.id.index.next());
            let more = self.context.peers().fetch(peer, group, next..corrupt.end, FETCH_TIMEOUT).await;
            let more = more.map_err(|error| error.to_string())?;
            let wanted = corrupt.ids.get(entries.len()..).unwrap_or_default();
            let fits = more.len() <= wanted.len() && more.iter().zip(wanted).all(|(entry, id)| entry.id == *id);
            if more.is_empty() || !fits {
                return Ok(None);
            }
            entries.extend(more);
        }
        Ok(Some(entries))
    }

    /// Asks the catalog for a new replica in place of one that cannot be repaired.
    async fn request_replacement(&self, key: ReplicaKey, lost: Damage) -> Result<(), String> {
        self.table.update_repair_status(key, |status| status.is_beyond_repair = true);
        self.replicas.wake_peers(key).await;
        let replaced = self.members.replace_replica(key).await;
        if let Outcome::Refusal(refusal) =
            replaced.map_err(|error| format!("{lost}: the entries cannot be restored; {error}"))?
        {
            return Err(format!("{lost}: the entries cannot be restored; {}", refusal.message));
        }
        point!("damaged-replica-replaced");
        tracing::warn!(%key, %lost, "a new replica replaces a damaged one");
        self.reconcile_queue.request_pass();
        // Done once the journal has removed the old replica.
        Err(format!("{lost}: the entries cannot be restored, and a new replica takes its place"))
    }

    /// Purges the damaged entries of the catalog's replica.
    async fn purge_damage(&self, key: ReplicaKey) -> Result<(), String> {
        let catalog = self.catalog.replica().filter(|catalog| catalog.key() == key).ok_or("it does not run")?;
        let findings = self.context.journal().findings(key);
        catalog.purge_applied().await;
        let corrupt_ranges = survey(self.context.journal(), key).await.map_err(|error| match error {
            RepairFailure::Permanent(damage) => damage.to_string(),
            RepairFailure::Temporary(why) => why,
        })?;
        if let Some(corrupt) = corrupt_ranges.first() {
            return Err(format!("{} is not purged yet", corrupt.damage));
        }
        let (done, cleared) = oneshot::channel();
        self.context.journal().clear_damage(key, findings, Box::new(move |cleared| drop(done.send(cleared))));
        cleared.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

fn dropped() -> RepairFailure {
    RepairFailure::Temporary("the journal dropped an operation".to_owned())
}

/// Reads all entries of a replica, and returns true if one is damaged.
pub(crate) async fn has_corrupt_entries(journal: &Journal, key: ReplicaKey) -> io::Result<bool> {
    match survey(journal, key).await {
        Ok(corrupt_ranges) => Ok(!corrupt_ranges.is_empty()),
        Err(RepairFailure::Permanent(_)) => Ok(true),
        Err(RepairFailure::Temporary(why)) => Err(io::Error::other(why)),
    }
}

/// All damaged ranges of a replica.
async fn survey(journal: &Journal, key: ReplicaKey) -> Result<Vec<CorruptRange>, RepairFailure> {
    let mut corrupt_ranges = Vec::new();
    let mut from = Index::new(0);
    loop {
        let (done, survey) = oneshot::channel();
        journal.survey(key, from, Box::new(move |survey| drop(done.send(survey))));
        let survey = survey.await.map_err(|_| dropped())?;
        let Survey { corrupt_ranges: more, next } =
            survey.map_err(|error| RepairFailure::Temporary(error.to_string()))?;
        corrupt_ranges.extend(more);
        match next {
            Some(next) => from = next,
            None => return Ok(corrupt_ranges),
        }
    }
}
