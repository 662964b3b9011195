//! Work queues: each record of a log goes to one of any number of workers.

mod address;
mod dead_letters;
mod description;
mod driver;
mod retry;
mod state;
mod worker;

use std::sync::Arc;

use futures_util::TryFutureExt as _;
use quipu_protocol::v1::queues_client::QueuesClient;
use quipu_protocol::{LogName, QueueName, v1};
use tonic::{Response, Status};

use crate::cluster::{Channel, Cluster, NodeResponse, Target};
use crate::requests::decode;
use crate::{ConfigError, DeadLetterError, LogRef, QueueError};
use address::{QueueAddress, explain_old_node};

pub use dead_letters::{DeadLetter, DeadLetters};
pub use description::{QueueConfig, QueueDescription, QueueStart, QueueTotals};
pub use retry::{RetriedDeadLetters, RetryOptions};
pub use worker::{Confirmation, Job, Worker, WorkerConfig};

/// A work queue of a log. It need not exist yet.
///
/// A queue hands each record of its log to one worker, as a [`Job`]. The job is locked for that worker until the worker
/// answers, or the lock expires. A job that keeps failing goes to a dead-letter log. Producers append to the log as to any
/// other.
///
/// ```
/// # use quipu_sdk::{BoxError, Client, QueueConfig, QueueName, WorkerConfig};
/// # use std::time::Duration;
/// # async fn send_mail(_: Option<&[u8]>) -> Result<(), BoxError> { Ok(()) }
/// # async fn example(client: &Client) -> Result<(), BoxError> {
/// let queue = client.queue(&"mails".parse()?, &QueueName::default());
/// queue.create(QueueConfig::default()).await?;
/// let worker = queue.worker(WorkerConfig::default())?;
/// loop {
///     let job = worker.next().await?;
///     match send_mail(job.value.as_deref()).await {
///         Ok(()) => job.accept().await?,
///         Err(error) => job.release(Duration::from_secs(10), &error.to_string()).await?,
///     }
/// }
/// # }
/// ```
///
/// The first use binds the handle to the log that has the name then. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Queue {
    address: QueueAddress,
}

impl Queue {
    pub(crate) fn new(cluster: Arc<Cluster>, log: LogRef<'_>, name: QueueName) -> Self {
        Self { address: QueueAddress::new(cluster, log, name) }
    }

    /// Name of the queue's log.
    pub fn log(&self) -> &LogName {
        &self.address.log
    }

    /// Name of the queue.
    pub fn name(&self) -> &QueueName {
        &self.address.name
    }

    /// Creates the queue at the log's start, and its dead-letter log unless that exists. Returns false if the queue exists
    /// already, also from an earlier attempt of this call. It then has to have the settings that `config` names.
    pub async fn create(&self, config: QueueConfig) -> Result<bool, QueueError> {
        self.create_at(QueueStart::Start, config).await
    }

    /// Same as [`create`](Self::create), but a new queue begins at `start`.
    pub async fn create_at(&self, start: QueueStart, config: QueueConfig) -> Result<bool, QueueError> {
        let request = v1::CreateQueueRequest {
            log: self.log().to_string(),
            queue: self.name().to_string(),
            config: Some(config.on_wire()),
            start: Some(start.on_wire()),
            log_id: self.address.log_id().await?,
        };
        self.change(|channel| async { QueuesClient::new(channel).create_queue(request.clone()).await }).await
    }

    /// Changes the settings that `change` names. Returns false if the queue had them. Locks keep their time.
    pub async fn alter(&self, change: QueueConfig) -> Result<bool, QueueError> {
        let request = v1::AlterQueueRequest {
            log: self.log().to_string(),
            queue: self.name().to_string(),
            change: Some(change.on_wire()),
            log_id: self.address.log_id().await?,
        };
        self.change(|channel| async { QueuesClient::new(channel).alter_queue(request.clone()).await }).await
    }

    /// Makes the queue begin again at `start`, and ends all its locks. Earlier records count as finished. Later ones are
    /// delivered as new jobs, **also those that were accepted**.
    pub async fn seek(&self, start: QueueStart) -> Result<(), QueueError> {
        let request = v1::SeekQueueRequest {
            log: self.log().to_string(),
            queue: self.name().to_string(),
            start: Some(start.on_wire()),
            request_id: self.address.cluster.environment.random.next().max(1),
            log_id: self.address.log_id().await?,
        };
        self.change(|channel| async { QueuesClient::new(channel).seek_queue(request.clone()).await }).await?;
        Ok(())
    }

    /// Deletes the queue, and with it the knowledge of which jobs are finished. Its log and its dead-letter log keep their
    /// records. Returns whether it existed, as far as the last attempt can tell.
    pub async fn delete(&self) -> Result<bool, QueueError> {
        let request = v1::DeleteQueueRequest {
            log: self.log().to_string(),
            queue: self.name().to_string(),
            log_id: self.address.log_id().await?,
        };
        self.change(|channel| async { QueuesClient::new(channel).delete_queue(request.clone()).await }).await
    }

    /// Returns the state of the queue. Includes everything that was acknowledged before.
    pub async fn describe(&self) -> Result<QueueDescription, QueueError> {
        let (log_id, queues) = list(&self.address.cluster, self.address.log_ref()).await?;
        self.address.on_log_id(log_id);
        let found = queues.into_iter().find(|queue| queue.name == *self.name());
        found.ok_or_else(|| QueueError::UnknownQueue { log: self.log().clone(), queue: self.name().clone() })
    }

    /// Creates a worker. It asks for jobs from its first [`next`](Worker::next) on.
    ///
    /// # Errors
    /// If `config` is out of its range.
    pub fn worker(&self, config: WorkerConfig) -> Result<Worker, ConfigError> {
        Worker::start(self.address.clone(), &config)
    }

    /// Begins to read the queue's dead letters that were not sent back to it yet.
    pub async fn dead_letters(&self) -> Result<DeadLetters, DeadLetterError> {
        Box::pin(DeadLetters::open(&self.address, self.describe().await?, None)).await
    }

    /// Sends the queue's dead letters back to it, oldest first. By default, these are all that were stored before the call.
    ///
    /// Each becomes a new record of the queue's log, with all its attempts ahead. The log's other queues skip it, and its
    /// readers see it. The dead-letter log keeps its records. No dead letter is sent back twice, whatever fails.
    pub async fn retry_dead_letters(&self, options: RetryOptions) -> Result<RetriedDeadLetters, DeadLetterError> {
        let letters = Box::pin(DeadLetters::open(&self.address, self.describe().await?, options.from)).await?;
        Box::pin(retry::send_back(&self.address, letters, options)).await
    }

    /// Sends a change to the log's leader. Returns false if everything was as requested before.
    async fn change<F>(&self, call: impl Fn(Channel) -> F + Sync) -> Result<bool, QueueError>
    where
        F: Future<Output = Result<Response<v1::QueueChanged>, Status>> + Send,
    {
        let answer =
            self.address.cluster.call(self.address.leader(), |channel| call(channel).map_err(explain_old_node)).await;
        Ok(answer.map_err(|error| QueueError::of(self.log(), error))?.value.changed)
    }
}

/// Returns the id of `log`, and describes its queues.
pub(crate) async fn list(cluster: &Arc<Cluster>, log: LogRef<'_>) -> Result<(u64, Vec<QueueDescription>), QueueError> {
    let request = || v1::ListQueuesRequest { log: log.name().to_string(), log_id: log.id_on_wire() };
    let call = |channel| async { QueuesClient::new(channel).list_queues(request()).await.map_err(explain_old_node) };
    let answer = cluster.call(Target::Leader(log.name().clone()), call).await;
    let NodeResponse { address, value } =
        answer.map_err(|error| QueueError::of(log.name(), error.with_maybe_done(false)))?;
    let mut queues = Vec::new();
    for queue in value.queues {
        queues.push(decode(NodeResponse { address: address.clone(), value: queue })?);
    }
    Ok((value.log_id, queues))
}
