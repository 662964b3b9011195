//! The address of a queue, with which all calls about it begin.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quipu_protocol::{ClusterLevel, LogId, LogName, QueueName, v1};
use tonic::{Code, Status};

use crate::cluster::{Cluster, Target};
use crate::{LogError, LogRef, QueueError};

/// A queue in its cluster. Clones share the log's id.
#[derive(Clone, derive_more::Debug)]
#[debug("{name} of {log}")]
pub(super) struct QueueAddress {
    pub(super) cluster: Arc<Cluster>,
    pub(super) log: LogName,
    pub(super) name: QueueName,
    /// Id of the log; 0 before it is known.
    log_id: Arc<AtomicU64>,
}

impl QueueAddress {
    pub(super) fn new(cluster: Arc<Cluster>, log: LogRef<'_>, name: QueueName) -> Self {
        Self { cluster, log: log.name().clone(), name, log_id: Arc::new(log.id_on_wire().into()) }
    }

    pub(super) fn leader(&self) -> Target {
        Target::Leader(self.log.clone())
    }

    /// The log, with its id if that is known.
    pub(super) fn log_ref(&self) -> LogRef<'_> {
        match self.log_id.load(Ordering::Relaxed) {
            0 => (&self.log).into(),
            id => LogRef::new(&self.log, LogId::new(id)),
        }
    }

    /// Records the id that a node has reported. The first one stays, so that the queue never switches to a later log of
    /// the same name.
    pub(super) fn on_log_id(&self, id: u64) {
        let _ = self.log_id.compare_exchange(0, id, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Returns the log's id. All changes name it, so that a retry cannot reach a later log of the same name.
    pub(super) async fn log_id(&self) -> Result<u64, QueueError> {
        let id = self.log_ref().settled(&self.cluster).await.map_err(|error| LogError::of(&self.log, error))?;
        self.on_log_id(id.get());
        Ok(self.log_id.load(Ordering::Relaxed))
    }
}

/// Replaces the answer of a node that does not know the calls for queues with the one that a newer node gives. Such a node
/// runs the first release, so that its cluster has the first level.
pub(super) fn explain_old_node(status: Status) -> Status {
    if status.code() == Code::Unimplemented {
        return v1::Error::level_too_low("queues", ClusterLevel::FIRST, ClusterLevel::QUEUES).into();
    }
    status
}
