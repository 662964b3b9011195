//! Progress of a node's start, and the reason for its end.

use parking_lot::Mutex;
use quipu_protocol::NodeId;
use tokio::sync::watch;

use crate::errors::Fatal;

/// The stage that a node has reached since its start.
pub(crate) struct Progress {
    node: NodeId,
    stage: watch::Sender<Stage>,
    /// Peers that belong to another cluster, and the next step. `None` without such peers, or
    /// once a peer of this node's own cluster has answered.
    foreign_peers: watch::Sender<Option<String>>,
    /// The reason why a node without a cluster still waits.
    no_cluster: watch::Sender<Option<String>>,
    /// The valid permits: one for each request in progress, and those that were granted for good.
    permits: Mutex<Vec<FoundingPermit>>,
}

/// An operator's permission to create a cluster. It is kept only in memory, so that no later start can use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FoundingPermit {
    /// For a node with an address to join: the nodes 1 to this number are the founders. Otherwise 0.
    pub(crate) nodes: u32,
}

/// Keeps a [`FoundingPermit`] valid until it is dropped.
pub(crate) struct GrantedPermit<'a> {
    progress: &'a Progress,
    permit: FoundingPermit,
}

impl Drop for GrantedPermit<'_> {
    fn drop(&mut self) {
        let mut permits = self.progress.permits.lock();
        if let Some(position) = permits.iter().position(|permit| *permit == self.permit) {
            permits.remove(position);
        }
    }
}

/// Stage of a node's life.
#[derive(Clone, Debug, Default)]
struct Stage {
    /// True once the node takes part in its cluster.
    ready: bool,
    /// True once the node has all replicas that the catalog assigned to it before its start.
    has_caught_up: bool,
    /// The first error that ends the node.
    fatal: Option<Fatal>,
}

impl Progress {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            stage: watch::Sender::default(),
            foreign_peers: watch::Sender::default(),
            no_cluster: watch::Sender::default(),
            permits: Mutex::default(),
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.stage.borrow().ready
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.stage.borrow().has_caught_up
    }

    pub(crate) fn foreign_peers(&self) -> watch::Receiver<Option<String>> {
        self.foreign_peers.subscribe()
    }

    pub(crate) fn why_no_cluster(&self) -> Option<String> {
        self.no_cluster.borrow().clone()
    }

    /// Records why the node still waits for a cluster, or with `None` that it has one.
    pub(crate) fn report_no_cluster(&self, reason: Option<String>) {
        self.no_cluster.send_replace(reason);
    }

    /// Waits until the node has a cluster, or has a new reason why it has none.
    pub(crate) async fn next_report(&self) {
        // The sender is in `self`, so waiting cannot fail.
        let _ = self.no_cluster.subscribe().changed().await;
    }

    pub(crate) fn grant(&self, permit: FoundingPermit) -> GrantedPermit<'_> {
        self.permits.lock().push(permit);
        GrantedPermit { progress: self, permit }
    }

    pub(crate) fn grant_for_good(&self, permit: FoundingPermit) {
        self.permits.lock().push(permit);
    }

    /// Returns the newest permit to create a cluster, if there is one.
    pub(crate) fn permit(&self) -> Option<FoundingPermit> {
        self.permits.lock().last().copied()
    }

    /// Logs `fatal`, and records it as the reason for the node's end unless there is an earlier one.
    pub(crate) fn fail(&self, fatal: Fatal) {
        tracing::error!(node = self.node.get(), reason = %fatal, "node cannot go on");
        self.stage.send_if_modified(|stage| {
            let is_first = stage.fatal.is_none();
            stage.fatal.get_or_insert(fatal);
            is_first
        });
    }

    /// Reports peers of another cluster while none of the node's own has answered; `None`
    /// withdraws the report. Each report is logged once.
    pub(crate) fn report_foreign_peers(&self, report: Option<String>) {
        let is_new = self.foreign_peers.send_if_modified(|current| {
            let is_new = *current != report;
            current.clone_from(&report);
            is_new
        });
        if let Some(report) = report.filter(|_| is_new) {
            tracing::error!(node = self.node.get(), "{report}");
        }
    }

    /// Marks the node as ready: it takes part in its cluster.
    pub(crate) fn become_ready(&self) {
        self.stage.send_if_modified(|stage| !std::mem::replace(&mut stage.ready, true));
    }

    /// Waits until the node is ready. Fails once the node has a fatal error, even if it was ready before.
    pub(crate) async fn ready(&self) -> Result<(), Fatal> {
        let mut stage = self.stage.subscribe();
        let reached = stage.wait_for(|stage| stage.ready || stage.fatal.is_some()).await;
        // The sender is in `self`, so it exists.
        let fatal = reached.ok().and_then(|stage| stage.fatal.clone());
        if let Some(fatal) = fatal {
            return Err(fatal);
        }
        Ok(())
    }

    /// Waits for the node's first fatal error.
    pub(crate) async fn failed(&self) -> Fatal {
        let mut stage = self.stage.subscribe();
        loop {
            if let Some(fatal) = stage.borrow_and_update().fatal.clone() {
                return fatal;
            }
            if stage.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Records that the node has applied the catalog's changes from its downtime, and so knows all replicas that are
    /// assigned to it.
    pub(crate) fn note_catalog_caught_up(&self) {
        self.stage.send_if_modified(|stage| !std::mem::replace(&mut stage.has_caught_up, true));
    }
}
