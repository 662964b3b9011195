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
//! - A damaged replica starts only after a complete *survey*, which reads all its entries, has found no damage.
//! - The catalog's replica is repaired before it starts. While it runs, it purges damaged
//!   entries, because it may purge everything that it has applied.

mod failure;
mod refetch;
pub(crate) mod scrub;

use std::sync::Arc;
use std::time::Duration;

use quipu_formats::peer::catalog_reply::Outcome;
use quipu_protocol::{LogId, NodeId, point};
use quipu_state::catalog::CatalogNode;
use quipu_storage::journal::{Damage, ReplicaKey};
use tokio::sync::Notify;

use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::leadership::Leadership;
use crate::members::Members;
use crate::reconcile_queue::ReconcileQueue;
use crate::replicas::Replicas;
use crate::table::{ReplicaTable, RunState};
use failure::RepairFailure;
use refetch::{clear_damage, survey};

pub(crate) use refetch::has_corrupt_entries;

/// Pause before a failed repair is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The result of a successful attempt.
enum Progress {
    Repaired,
    /// The entries are lost, and the catalog has named a new replica. The damage ends once the old one is removed.
    AwaitsReplacement(Damage),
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
            match self.restore_entries(key, &self.context.peers().others()).await {
                Ok(()) => self.note_repaired(key),
                Err(RepairFailure::Permanent(damage)) => return Err(damage),
                Err(failure) => {
                    let why = failure.to_string();
                    tracing::warn!(%key, why, "the catalog's replica is damaged, and not repaired yet");
                    self.context.clock().sleep(RETRY_DELAY).await;
                }
            }
        }
        Ok(())
    }

    /// Repairs everything that can be repaired now. Returns true if damage is left.
    async fn repair_all(self: &Arc<Self>) -> bool {
        let mut is_damage_left = false;
        for (key, damage) in self.context.journal().damaged() {
            self.note_damage(key);
            let attempt = match key.group {
                LogId::CATALOG => self.purge_damage(key).await,
                _ => self.repair_log(key, damage).await,
            };
            let why = match attempt {
                Ok(Progress::Repaired) => {
                    self.note_repaired(key);
                    continue;
                }
                Ok(Progress::AwaitsReplacement(lost)) => {
                    format!("{lost}: the entries cannot be restored, and a new replica takes its place")
                }
                Err(failure) => failure.to_string(),
            };
            tracing::warn!(%key, why, "a damaged replica is not repaired yet");
            self.note_waiting(key, &why);
            is_damage_left = true;
        }
        is_damage_left
    }

    /// Records the time at which the damage of `key` was first noticed.
    fn note_damage(&self, key: ReplicaKey) {
        let now = self.context.clock().wall();
        self.table.update_repair_status(key, |status| status.since = status.since.or(Some(now)));
    }

    /// Clears the damage from the repair status of `key`.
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
    async fn repair_log(self: &Arc<Self>, key: ReplicaKey, damage: Damage) -> Result<Progress, RepairFailure> {
        self.stop_damaged(key, damage).await?;
        match self.restore_entries(key, &self.peers_with_entries(key.group)).await {
            Ok(()) => {}
            Err(RepairFailure::Permanent(lost)) => return self.request_replacement(key, lost).await,
            Err(failure) => return Err(failure),
        }
        tracing::info!(%key, "a damaged replica is repaired");
        self.table.note_restart(key);
        // The reconciler starts a replica that is missing in the table.
        let mut logs = self.table.lock();
        if let Some(RunState::Failed { .. }) = logs.state(key) {
            logs.remove(key.group);
        }
        self.reconcile_queue.push(key.group);
        Ok(Progress::Repaired)
    }

    /// Returns the other nodes of `log` that may have its entries. A node that has not joined since a recovery is left
    /// out: it has no entries, and may itself be waiting for this replica.
    fn peers_with_entries(&self, log: LogId) -> Vec<NodeId> {
        let mut peers = self.catalog.other_nodes_of(log);
        self.catalog
            .view(|catalog| peers.retain(|node| !catalog.nodes().get(node).is_some_and(CatalogNode::lacks_disk)));
        peers
    }

    /// Stops a replica, after a transfer of its leadership.
    async fn stop_damaged(&self, key: ReplicaKey, damage: Damage) -> Result<(), RepairFailure> {
        let local = self.context.peers().registry().get(key.group).filter(|local| local.replica == key.replica);
        if let Some(local) = local
            && self.leadership.hand_over_one(key.group, &local).await
        {
            point!("handed-over-for-damage");
        }
        let state = {
            let mut logs = self.table.lock();
            match logs.state(key).ok_or(RepairFailure::UnknownLog)? {
                RunState::Failed { damaged: true, .. } => return Ok(()),
                RunState::Starting | RunState::Stopping => return Err(RepairFailure::Changing),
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

    /// Asks the catalog for a new replica in place of one that cannot be repaired.
    async fn request_replacement(&self, key: ReplicaKey, lost: Damage) -> Result<Progress, RepairFailure> {
        self.table.update_repair_status(key, |status| status.is_beyond_repair = true);
        self.replicas.wake_peers(key).await;
        match self.members.replace_replica(key).await {
            Err(error) => return Err(RepairFailure::ReplacementFailed { lost, error }),
            Ok(Outcome::Refusal(refusal)) => {
                return Err(RepairFailure::ReplacementRefused { lost, message: refusal.message });
            }
            Ok(_) => {}
        }
        point!("damaged-replica-replaced");
        tracing::warn!(%key, %lost, "a new replica replaces a damaged one");
        self.reconcile_queue.request_pass();
        Ok(Progress::AwaitsReplacement(lost))
    }

    /// Purges the damaged entries of the catalog's replica.
    async fn purge_damage(&self, key: ReplicaKey) -> Result<Progress, RepairFailure> {
        let journal = self.context.journal();
        let catalog = self.catalog.replica().filter(|catalog| catalog.key() == key).ok_or(RepairFailure::NotRunning)?;
        let findings = journal.findings(key);
        catalog.purge_applied().await;
        if let Some(corrupt) = survey(journal, key).await?.first() {
            return Err(RepairFailure::NotPurged(corrupt.damage));
        }
        clear_damage(journal, key, findings).await?;
        Ok(Progress::Repaired)
    }
}
