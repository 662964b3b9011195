//! Local replicas that peers can address.
//!
//! A message names the group and the replica id that it is for. A replica answers for no other
//! id, so messages for the replicas of a lost disk are refused. A message for a group that is
//! not known *yet* waits a short time, because the sender's catalog may be ahead of this
//! node's. A message for a sleeping replica wakes it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use quipu_formats::peer::{Refusal, Sleep, refusal as refused};
use quipu_protocol::environment::{BoxFuture, Clock};
use quipu_protocol::{LogId, ReplicaId, Term};
use quipu_storage::journal::{EntryId, ReplicaKey};
use tokio::sync::watch;

use super::endpoint::Endpoint;
use crate::peers::bounds::UNKNOWN_GROUP_WAIT;
use crate::peers::refusal;

/// Interface of a node for messages to replicas that may be asleep.
pub trait SleepControl: Send + Sync {
    /// Starts the replica if it sleeps, and waits until it is registered or cannot be.
    /// `leader_term` is set for messages of a leader.
    fn wake_for_message(self: Arc<Self>, key: ReplicaKey, leader_term: Option<Term>) -> BoxFuture<'static, ()>;
    /// Makes a replica campaign that has just started. Returns false if it declines.
    fn on_wake(self: Arc<Self>, key: ReplicaKey) -> BoxFuture<'static, bool>;
    /// Returns true if the replica can sleep, and `None` if its answer should not count.
    fn on_sleep(self: Arc<Self>, key: ReplicaKey, request: Sleep) -> Option<bool>;
    /// Returns true if the replica has stored no entry after `last`, and `None` if it could not lead.
    fn accepts_candidate(&self, key: ReplicaKey, last: Option<EntryId>) -> Option<bool>;
}

/// The local replicas.
pub struct Registry {
    clock: Arc<dyn Clock>,
    replicas: Mutex<BTreeMap<LogId, LocalReplica>>,
    sleep_control: OnceLock<Weak<dyn SleepControl>>,
    /// Changes with `replicas`, and with the version of the catalog that was processed.
    changes: watch::Sender<CatalogProgress>,
}

/// A replica that runs on this node.
#[derive(Clone)]
pub struct LocalReplica {
    /// Id of the replica.
    pub replica: ReplicaId,
    /// Interface for its peers.
    pub endpoint: Arc<dyn Endpoint>,
}

/// State of the registry relative to the catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CatalogProgress {
    /// Number of times that a replica was inserted or removed.
    changes: u64,
    /// Newest version of the catalog that the node has processed.
    version: u64,
    /// True once the node is shutting down.
    closed: bool,
}

impl Registry {
    pub(in crate::peers) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            replicas: Mutex::default(),
            sleep_control: OnceLock::new(),
            changes: watch::channel(CatalogProgress::default()).0,
        }
    }

    /// Connects the registry to its node. Only the first call counts.
    pub fn set_sleep_control(&self, control: Weak<dyn SleepControl>) {
        self.sleep_control.get_or_init(|| control);
    }

    pub(super) fn sleep_control(&self) -> Option<Arc<dyn SleepControl>> {
        self.sleep_control.get()?.upgrade()
    }

    /// Makes `replica` of `group` addressable for peers.
    pub fn insert(&self, group: LogId, replica: ReplicaId, endpoint: Arc<dyn Endpoint>) {
        self.replicas.lock().insert(group, LocalReplica { replica, endpoint });
        self.changes.send_modify(|settled| settled.changes += 1);
    }

    /// Removes `replica` of `group`, unless another one has already taken its place.
    pub fn remove(&self, group: LogId, replica: ReplicaId) {
        let mut replicas = self.replicas.lock();
        if replicas.get(&group).is_some_and(|local| local.replica == replica) {
            replicas.remove(&group);
            self.changes.send_modify(|settled| settled.changes += 1);
        }
    }

    /// Records that every replica that the catalog's `version` assigns here is known to the node.
    pub fn settle(&self, version: u64) {
        self.changes.send_if_modified(|settled| {
            let is_newer = version > settled.version;
            settled.version = settled.version.max(version);
            is_newer
        });
    }

    /// Version of the catalog that this node has processed.
    pub(crate) fn settled(&self) -> u64 {
        self.changes.borrow().version
    }

    /// Removes all replicas.
    pub(in crate::peers) fn close(&self) {
        self.replicas.lock().clear();
        self.changes.send_modify(|settled| settled.closed = true);
    }

    /// The replicas that run here.
    pub fn all(&self) -> Vec<(LogId, LocalReplica)> {
        self.replicas.lock().iter().map(|(group, local)| (*group, local.clone())).collect()
    }

    /// The replica of `group` that runs here, if there is one.
    pub fn get(&self, group: LogId) -> Option<LocalReplica> {
        self.replicas.lock().get(&group).cloned()
    }

    /// Returns the replica `to` of `group`. Waits for it while this node may still learn of it
    /// from the catalog's `version`.
    pub(in crate::peers) async fn find(
        &self,
        group: LogId,
        to: ReplicaId,
        version: u64,
        leader_term: Option<Term>,
    ) -> Result<Arc<dyn Endpoint>, Refusal> {
        if let Some(local) = self.get(group).filter(|local| local.replica == to) {
            return Ok(local.endpoint);
        }
        let mut changes = self.changes.subscribe();
        let found = self.clock.timeout(UNKNOWN_GROUP_WAIT, async {
            loop {
                let settled = *changes.borrow_and_update();
                if let Some(control) = self.sleep_control() {
                    control.wake_for_message(ReplicaKey { group, replica: to }, leader_term).await;
                }
                match self.get(group) {
                    Some(local) if local.replica == to => return Ok(local.endpoint),
                    // Waiting helps only if a newer catalog can bring the replica. A message to the catalog's own
                    // replica never waits, because new versions arrive through that replica.
                    _ if settled.closed || group == LogId::CATALOG || settled.version >= version => {
                        return Err(self.unknown(group, to));
                    }
                    _ => {}
                }
                if changes.changed().await.is_err() {
                    return Err(self.unknown(group, to));
                }
            }
        });
        found.await.unwrap_or_else(|_| Err(self.unknown(group, to)))
    }

    fn unknown(&self, group: LogId, to: ReplicaId) -> Refusal {
        let message = match self.get(group) {
            Some(local) => format!("group {group} has replica {} here, not {to}", local.replica),
            None => format!("group {group} has no replica here"),
        };
        refusal(refused::Reason::NoSuchReplica, message)
    }
}
