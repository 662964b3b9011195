//! The way from a log to the dead-letter logs of its queues. Only the node knows other logs, so it provides that way.

use std::sync::{Arc, OnceLock, Weak};

use quipu_formats::peer::StoreDeadLettersRequest;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{LogConfig, LogId, LogName, QueueName};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum number of batches that the logs of one node build or send at a time.
const MAX_CONCURRENT_BATCHES: usize = 16;

/// A dead-letter log, as the catalog describes it.
#[derive(Clone, Debug)]
pub struct DeadLetterLog {
    /// Its id.
    pub id: LogId,
    /// Its settings.
    pub config: LogConfig,
    /// Name of the log that sends the dead letters.
    pub source: LogName,
    /// False if a dead letter only names its job, without the key, the value and the headers. A share group can ask for
    /// that.
    pub copies_jobs: bool,
}

/// Takes dead letters to the leader of their log, on any node. Its errors are texts for an operator.
pub trait DeadLetterCarrier: Send + Sync {
    /// Finds the log `name` for the dead letters of the log `source`, and checks that `user` may append to it.
    fn find(&self, source: LogId, queue: &QueueName, name: &LogName, user: &str) -> Result<DeadLetterLog, String>;

    /// Makes one attempt to pass `letters` to `LogReplica::store_dead_letters` on the log's leader.
    fn carry(self: Arc<Self>, letters: StoreDeadLettersRequest) -> BoxFuture<'static, Result<u64, String>>;
}

/// The access of a node's logs to its [`DeadLetterCarrier`]. Clones share it. Without a carrier, dead letters wait.
#[derive(Clone, derive_more::Debug)]
#[debug("DeadLetterAccess")]
pub struct DeadLetterAccess {
    carrier: Arc<OnceLock<Weak<dyn DeadLetterCarrier>>>,
    turns: Arc<Semaphore>,
}

impl Default for DeadLetterAccess {
    fn default() -> Self {
        Self { carrier: Arc::default(), turns: Arc::new(Semaphore::new(MAX_CONCURRENT_BATCHES)) }
    }
}

impl DeadLetterAccess {
    /// Sets the carrier. It is created after the logs' options, because it uses the node's replicas.
    ///
    /// # Panics
    /// If there is one already.
    pub fn set_carrier(&self, carrier: Weak<dyn DeadLetterCarrier>) {
        assert!(self.carrier.set(carrier).is_ok(), "a node has one carrier of dead letters");
    }

    /// Returns the carrier, unless the node has not started yet, or has ended.
    pub(super) fn carrier(&self) -> Option<Arc<dyn DeadLetterCarrier>> {
        self.carrier.get()?.upgrade()
    }

    /// Waits until the node has room for another batch of dead letters.
    pub(super) async fn turn(&self) -> SemaphorePermit<'_> {
        self.turns.acquire().await.expect("the semaphore is never closed")
    }
}
