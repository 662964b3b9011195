//! Configures and starts a replica.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use quipu_protocol::{LogConfig, LogId, LogName, Offset};
use tokio::sync::{Notify, Semaphore, SetOnce, mpsc, watch};

use super::applier::Applier;
use super::barriers::SharedCalls;
use super::follower::Follower;
use super::proposer::Proposer;
use super::state_lock::StateLock;
use super::waiters::Waiters;
use super::{
    CheckpointPolicy, Inner, MAX_BATCHES, Progress, Replica, Shared, StateMachine, View, checkpointing, comparison,
    progress,
};
use crate::config::within;
use crate::{Client, CreateLogError, LogRef, ProducerConfig, ProposeError, ReplicaError, ResyncConfig};

/// Number of fingerprints that wait to be hashed.
const QUEUED_FINGERPRINTS: usize = 2;

/// A replica to start; see [`Client::replica`].
#[must_use = "a replica runs only once it is started"]
pub struct ReplicaBuilder<M> {
    client: Client,
    log: LogName,
    log_id: Option<LogId>,
    machine: M,
    name: String,
    create: Option<LogConfig>,
    checkpoints: Option<CheckpointPolicy>,
    compare_every: Option<u64>,
    producer: ProducerConfig,
}

impl Client {
    /// Returns a replica of `machine` to configure and [start](ReplicaBuilder::start). `machine` has to be
    /// empty, unless it has a [`position`](StateMachine::position).
    pub fn replica<'a, M: StateMachine>(&self, log: impl Into<LogRef<'a>>, machine: M) -> ReplicaBuilder<M> {
        let log: LogRef<'_> = log.into();
        ReplicaBuilder {
            client: self.clone(),
            log: log.name().clone(),
            log_id: log.id(),
            machine,
            name: format!("replica-{:012x}", self.cluster().environment.random.next() >> 16),
            create: None,
            checkpoints: Some(CheckpointPolicy::default()),
            compare_every: Some(100_000),
            producer: ProducerConfig::default(),
        }
    }
}

impl<M: StateMachine> ReplicaBuilder<M> {
    /// Sets the name that operators and other replicas see: 1 to 242 bytes that no other replica of the
    /// log has. Default: a random one.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Creates the log if it is missing. An existing log's configuration is not checked. Default: a missing
    /// log is an error.
    pub fn create_log(self, config: LogConfig) -> Self {
        Self { create: Some(config), ..self }
    }

    /// Sets when checkpoints are written; `None` for only by hand. Default: [`CheckpointPolicy::default`].
    /// The log's settings `trim_to_checkpoint` and `keep_checkpoints` decide what is deleted afterwards.
    pub fn checkpoints(self, policy: impl Into<Option<CheckpointPolicy>>) -> Self {
        Self { checkpoints: policy.into(), ..self }
    }

    /// [Compares](Replica::diverged) the state with other replicas at each multiple of this offset; `None`
    /// for never. Default: 100,000, at least 1. Each comparison writes the
    /// [`fingerprint`](StateMachine::fingerprint) once.
    pub fn compare_every(self, records: impl Into<Option<u64>>) -> Self {
        Self { compare_every: records.into(), ..self }
    }

    /// Sets the compression, the sizes of batches and the `delivery_timeout` of proposals. `linger`,
    /// `buffer_bytes`, `idempotent`, `gapless` and `writer_epoch` have no effect.
    pub fn producer(self, config: ProducerConfig) -> Self {
        Self { producer: config, ..self }
    }

    /// Starts the replica. It catches up in the background: [`Replica::progress`] shows how far it is, and
    /// proposals and linearizable reads wait for it.
    ///
    /// # Errors
    /// If the cluster does not answer, the log does not exist, or the state cannot be brought up to date.
    pub async fn start(self) -> Result<Replica<M>, ReplicaError> {
        self.validate()?;
        let Self { client, log, log_id, machine, name, create, checkpoints, compare_every, producer } = self;
        let (cursor, resync) = (comparison::cursor_of(&name)?, ResyncConfig { name: name.parse()?, follow: false });
        if let Some(config) = create.filter(|_| log_id.is_none()) {
            match client.create_log(&log, config).await {
                Ok(_) | Err(CreateLogError::Exists { .. }) => {}
                Err(error) => return Err(ReplicaError::Create(error.into())),
            }
        }
        let (position, began) = (machine.position(), client.cluster().now());
        let named = log_id.map_or((&log).into(), |id| LogRef::new(&log, id));
        let mut session = client.resync(named, position, resync.clone()).await?;
        let next = position.map_or(Offset::ZERO, |position| position.next);
        let shared = Arc::new(Shared {
            client,
            log,
            cluster_id: session.plan().cluster,
            log_id: session.plan().log,
            producer,
            resync,
            view: StateLock::new(View { machine, next, is_valid: true }),
            applied: watch::Sender::new(next),
            known_end: AtomicU64::new(next.get()),
            news: Notify::new(),
            waiters: Mutex::new(Waiters::new(next)),
            batches: Arc::new(Semaphore::new(MAX_BATCHES.into())),
            barriers: SharedCalls::new(),
            progress: watch::Sender::new(Progress::of(&mut session, next)),
            watched: Notify::new(),
            current_at_micros: AtomicU64::new(0),
            checkpointed: AtomicU64::new(next.get()),
            checkpoint_due: Notify::new(),
            upload: Semaphore::new(1),
            is_closing: false.into(),
            divergence: SetOnce::new(),
            leases: Mutex::default(),
            stopped: SetOnce::new(),
        });
        let stopping = Arc::clone(&shared);
        let end = async move { ProposeError::Stopped(stopping.stopped.wait().await.clone()) };
        let proposer = Proposer::start(&shared, None, end)?;

        let (sender, fingerprints) = mpsc::channel(QUEUED_FINGERPRINTS);
        let applier = Applier::new(Arc::clone(&shared), position, compare_every.map(|every| (every, sender)));
        let follower = Follower { shared: Arc::clone(&shared), applier, checkpoints };
        let spawn = |name, task| shared.environment().tasks.spawn(name, task);
        let mut tasks = vec![
            spawn("replica-follower", Box::pin(follower.run(session, began))),
            spawn("replica-barriers", Box::pin(Arc::clone(&shared).request_barriers())),
            spawn("replica-progress", Box::pin(progress::run(Arc::clone(&shared)))),
            spawn("replica-comparison", Box::pin(comparison::run(Arc::clone(&shared), cursor, fingerprints))),
        ];
        if let Some(policy) = checkpoints {
            tasks.push(spawn("replica-checkpoints", Box::pin(checkpointing::run(Arc::clone(&shared), policy))));
        }
        Ok(Replica { inner: Arc::new(Inner { shared, proposer, tasks: Mutex::new(tasks) }) })
    }

    fn validate(&self) -> Result<(), crate::ConfigError> {
        let positive = |field, value: Option<u64>| {
            within(field, value.map_or(1, |value| usize::try_from(value).unwrap_or(usize::MAX)), 1, usize::MAX)
        };
        positive("compare_every", self.compare_every)?;
        positive("records", self.checkpoints.map(|policy| policy.records))?;
        positive("bytes", self.checkpoints.map(|policy| policy.bytes))?;
        self.producer.validate()
    }
}
