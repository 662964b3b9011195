//! Configures and starts a replica.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::{HasStateStatus, Task};
use quipu_protocol::{ClusterId, LogId, LogName, Offset};
use tokio::sync::{Notify, Semaphore, SetOnce, mpsc, watch};

use super::applier::Applier;
use super::barriers::SharedCalls;
use super::comparison::{ComparisonPoints, Fingerprint};
use super::follower::Follower;
use super::hashes::Hashes;
use super::proposer::Proposer;
use super::state_lock::StateLock;
use super::waiters::Waiters;
use super::{
    CheckpointPolicy, ComparisonPolicy, Inner, MAX_BATCHES, Progress, Replica, Shared, StateMachine, StateReportKind,
    View, checkpointing, comparison, health, progress, reports,
};
use crate::checkpoints::Listed;
use crate::config::within;
use crate::{
    Client, ConfigError, CreateLogError, LogConfig, LogRef, ProducerConfig, ProposeError, ReplicaError, ResyncConfig,
    ResyncPosition, ResyncSession,
};

/// Largest number of fingerprints that may wait to be hashed. Further ones are skipped.
const QUEUED_FINGERPRINTS: usize = 2;

/// Time after which a replica starts with its local data, if no majority has answered.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);

/// The policies under which a simulation reaches checkpoints and comparisons.
const EXERCISED_CHECKPOINTS: CheckpointPolicy =
    CheckpointPolicy { records: 5, bytes: 64 << 10, pause: Duration::from_millis(500) };
const EXERCISED_COMPARISONS: ComparisonPolicy =
    ComparisonPolicy { records: 4, interval: Duration::from_millis(400), absence_timeout: Duration::from_secs(3) };

/// The way in which a replica begins.
enum Beginning {
    /// A majority has answered.
    Resync(Box<ResyncSession>),
    /// No majority has answered, and the state machine has a state on its local disk, at this position.
    At(ResyncPosition),
    /// No majority has answered. The state is empty, and is built from what a single node of this cluster has.
    FromOneNode(ClusterId, Listed),
}

/// A replica to start; see [`Client::replica`].
#[derive(derive_more::Debug)]
#[must_use = "a replica runs only once it is started"]
#[debug("ReplicaBuilder {{ log: {log:?}, name: {name:?}, .. }}")]
pub struct ReplicaBuilder<M> {
    client: Client,
    log: LogName,
    log_id: Option<LogId>,
    machine: M,
    name: String,
    create: Option<LogConfig>,
    checkpoints: Option<CheckpointPolicy>,
    comparisons: Option<ComparisonPolicy>,
    stall_timeout: Duration,
    is_damaged: bool,
    producer: ProducerConfig,
}

impl Client {
    /// Returns a replica of `machine` to configure and [start](ReplicaBuilder::start). `machine` has to be
    /// empty, unless it has a [`position`](StateMachine::position).
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, LogConfig, LogName, StateMachine};
    /// # async fn example(client: &Client, log: &LogName, machine: impl StateMachine) -> Result<(), quipu_sdk::BoxError> {
    /// let replica = client.replica(log, machine).name("cache-1").create_log(LogConfig::default()).start().await?;
    /// let _output = replica.propose("set colour blue").await?;
    /// replica.close().await;
    /// # Ok(())
    /// # }
    /// ```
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
            comparisons: Some(ComparisonPolicy::default()),
            stall_timeout: Duration::from_secs(30),
            is_damaged: false,
            producer: ProducerConfig::default(),
        }
    }
}

impl<M: StateMachine> ReplicaBuilder<M> {
    /// Sets the name that operators and other replicas see: 1 to 231 bytes that no other replica of the
    /// log should have. Default: a random one.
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

    /// Sets when the state is [compared](Replica::diverged) with other replicas. Default: [`ComparisonPolicy::default`].
    /// Each comparison writes the [`fingerprint`](StateMachine::fingerprint) once.
    ///
    /// With `None` the state is never compared. A checkpoint then only has to pass [`restore`](StateMachine::restore)
    /// without an error, so that one replica's wrong state can replace the correct states of all others.
    pub fn comparisons(self, policy: impl Into<Option<ComparisonPolicy>>) -> Self {
        Self { comparisons: policy.into(), ..self }
    }

    /// Sets the time after which a replica counts as stalled if an `apply`, a `commit` or a read has not returned. It then
    /// loses its leadership, is not ready, and reports that. One that cannot become current within this time, or
    /// within 10 s if that is longer, counts as behind. Default: 30 s, at least 10 ms.
    pub fn stall_timeout(self, timeout: Duration) -> Self {
        Self { stall_timeout: timeout, ..self }
    }

    /// Declares that the state at the machine's [`position`](StateMachine::position) is damaged. The replica checks that
    /// position against the log as usual, and then [rebuilds](Replica::rebuild) the state before it applies a record.
    pub fn damaged(self) -> Self {
        Self { is_damaged: true, ..self }
    }

    /// Sets the compression, the sizes of batches and the `delivery_timeout` of proposals. `linger`,
    /// `buffer_bytes`, `idempotent`, `gapless` and `writer_epoch` have no effect.
    pub fn producer(self, config: ProducerConfig) -> Self {
        Self { producer: config, ..self }
    }

    /// Starts the replica. It catches up in the background: [`Replica::progress`] shows how far it is, and
    /// proposals and linearizable reads wait for it.
    ///
    /// If no majority of the log's replicas answers within 5 s, it starts with what it has: a state with a
    /// [`position`](StateMachine::position), or else the records of one node. [`Replica::peek`] then works, and the
    /// progress is [`Waiting`](Progress::Waiting). The errors below may then [stop](Replica::stopped) it later.
    ///
    /// # Errors
    /// If the cluster does not answer, the log does not exist, or the state cannot be brought up to date.
    pub async fn start(mut self) -> Result<Replica<M>, ReplicaError> {
        self.validate()?;
        // Checks that the replica's name fits into the cursor names of its reports. The `Diverged` report has the
        // longest cursor name.
        StateReportKind::Diverged.cursor_of(&reports::voter(&self.name, 0))?;
        let resync = ResyncConfig { name: self.name.parse()?, follow: false };
        let states = Arc::clone(&self.client.cluster().environment.states);
        let _starting = states.starting(&self.log, &self.name);
        if states.is_exercised() {
            self.checkpoints = self.checkpoints.and(Some(EXERCISED_CHECKPOINTS));
            self.comparisons = self.comparisons.and(Some(EXERCISED_COMPARISONS));
        }
        let began = self.client.cluster().now();
        let position = self.machine.position();
        let log = self.log_id.map_or((&self.log).into(), |id| LogRef::new(&self.log, id));
        let beginning = begin(&self.client, log, self.create, position, resync.clone()).await?;
        let (cluster_id, log_id) = match &beginning {
            Beginning::Resync(session) => (session.plan().cluster, session.plan().log),
            Beginning::At(position) => (position.cluster, position.log),
            Beginning::FromOneNode(cluster, listed) => (*cluster, listed.log),
        };

        let Self { checkpoints, comparisons, .. } = self;
        let shared = Arc::new(self.into_shared(log_id, position, resync));
        let (sender, fingerprints) = mpsc::channel(QUEUED_FINGERPRINTS);
        let points = comparisons.map(|policy| ComparisonPoints::new(policy, sender));
        let applier = Applier::new(Arc::clone(&shared), cluster_id, position, points);
        let mut follower = Follower { shared: Arc::clone(&shared), applier, checkpoints };
        let session = match beginning {
            Beginning::Resync(mut session) => {
                shared.report_resync(&mut session);
                Some(*session)
            }
            Beginning::At(_) => None,
            Beginning::FromOneNode(_, listed) => {
                Box::pin(follower.catch_up_locally(&listed)).await?;
                None
            }
        };

        let stopping = Arc::clone(&shared);
        let end = async move { ProposeError::Stopped(stopping.stopped.wait().await.clone()) };
        let proposer = Proposer::start(&shared, None, end)?;
        let tasks = spawn_tasks(follower, session, began, comparisons, fingerprints);
        let with_status: Arc<dyn HasStateStatus> = shared.clone();
        states.add(Arc::downgrade(&with_status));
        Ok(Replica { inner: Arc::new(Inner { shared, proposer, tasks: Mutex::new(tasks) }) })
    }

    fn into_shared(self, log_id: LogId, position: Option<ResyncPosition>, resync: ResyncConfig) -> Shared<M> {
        let next = position.map_or(Offset::ZERO, |position| position.next);
        let mut hashes = Hashes::default();
        hashes.interval = self.comparisons.unwrap_or_default().interval;
        let voter = reports::voter(&self.name, self.client.cluster().environment.random.next());
        Shared {
            voter,
            client: self.client,
            log: self.log,
            log_id,
            name: self.name,
            producer: self.producer,
            resync,
            view: StateLock::new(View { machine: self.machine, next, is_valid: true }),
            applied: watch::Sender::new(next),
            known_end: AtomicU64::new(next.get()),
            news: Notify::new(),
            waiters: Mutex::new(Waiters::new(next)),
            batches: Arc::new(Semaphore::new(MAX_BATCHES.into())),
            barriers: SharedCalls::new(),
            progress: watch::Sender::new(Progress::Waiting { next }),
            watched: Notify::new(),
            current_at_micros: AtomicU64::new(0),
            checkpointed: AtomicU64::new(next.get()),
            checkpoint_due: Notify::new(),
            upload: Semaphore::new(1),
            is_compared: self.comparisons.is_some(),
            generation: AtomicU64::new(0),
            hashes: Mutex::new(hashes),
            changed_at: Mutex::default(),
            voters: Mutex::default(),
            absence_timeout: self.comparisons.unwrap_or_default().absence_timeout,
            divergence: watch::Sender::new(None),
            standing: Mutex::default(),
            displaced_at: Mutex::default(),
            has_seen_divergence: false.into(),
            changing_since: Mutex::default(),
            stall_timeout: self.stall_timeout,
            problems: Mutex::default(),
            problem_changed: Notify::new(),
            currency_asked: Notify::new(),
            must_resync: false.into(),
            must_rebuild: self.is_damaged.into(),
            leases: Mutex::default(),
            is_closing: false.into(),
            stopped: SetOnce::new(),
        }
    }

    fn validate(&self) -> Result<(), ConfigError> {
        let size = |value: u128| usize::try_from(value).unwrap_or(usize::MAX);
        if let Some(policy) = self.comparisons {
            within("records of comparisons", size(policy.records.into()), 1, usize::MAX)?;
            within("interval of comparisons, in ms", size(policy.interval.as_millis()), 1, 3_600_000)?;
        }
        if let Some(policy) = self.checkpoints {
            within("records", size(policy.records.into()), 1, usize::MAX)?;
            within("bytes", size(policy.bytes.into()), 1, usize::MAX)?;
        }
        within("stall_timeout, in ms", size(self.stall_timeout.as_millis()), 10, usize::MAX)?;
        self.producer.validate()
    }
}

/// Starts the tasks of a replica. The `follower` continues `session`, which was begun at the time `began`.
fn spawn_tasks<M: StateMachine>(
    follower: Follower<M>,
    session: Option<ResyncSession>,
    began: Duration,
    comparisons: Option<ComparisonPolicy>,
    fingerprints: mpsc::Receiver<Fingerprint>,
) -> Vec<Task> {
    let shared = Arc::clone(&follower.shared);
    let checkpoints = follower.checkpoints;
    let states = &shared.environment().states;
    let spawn = |name, task| shared.environment().tasks.spawn(name, task);
    let mut tasks = vec![
        spawn("replica-follower", Box::pin(follower.run(session, began))),
        spawn("replica-barriers", Box::pin(Arc::clone(&shared).request_barriers())),
        spawn("replica-progress", Box::pin(progress::run(Arc::clone(&shared)))),
        spawn("replica-stalls", Box::pin(health::watch_for_stalls(Arc::clone(&shared)))),
        spawn("replica-currency", Box::pin(health::check_currency(Arc::clone(&shared)))),
        spawn("replica-problems", Box::pin(health::report_problems(Arc::clone(&shared)))),
    ];
    if let Some(policy) = comparisons {
        tasks.push(spawn("replica-comparison", Box::pin(comparison::run(Arc::clone(&shared), policy, fingerprints))));
        states.count(|totals| totals.with_comparisons += 1);
    }
    if let Some(policy) = checkpoints {
        tasks.push(spawn("replica-checkpoints", Box::pin(checkpointing::run(Arc::clone(&shared), policy))));
        states.count(|totals| totals.with_checkpoints += 1);
    }
    tasks
}

/// Begins a resync session. If that takes long, looks for local data meanwhile.
async fn begin(
    client: &Client,
    log: LogRef<'_>,
    create: Option<LogConfig>,
    position: Option<ResyncPosition>,
    resync: ResyncConfig,
) -> Result<Beginning, ReplicaError> {
    let with_majority = async {
        // A state on disk belongs to a log that has existed. Creating a new log would hide that the old one is gone.
        if let Some(config) = create.filter(|_| log.id().is_none() && position.is_none()) {
            match client.create_log(log.name(), config).await {
                Ok(_) | Err(CreateLogError::Exists { .. }) => {}
                Err(error) => return Err(ReplicaError::Create(error.into())),
            }
        }
        Ok(Beginning::Resync(Box::new(client.resync(log, position, resync).await?)))
    };
    let mut with_majority = pin!(with_majority);
    let clock = &client.cluster().environment.clock;
    let gives_up_early = client.cluster().config.retry_timeout <= MAJORITY_TIMEOUT;
    let begin_locally = async || {
        if let Some(position) = position {
            return Some(Beginning::At(position));
        }
        let listed = client.checkpoints(log).listed_by_any_node().await.ok()?;
        Some(Beginning::FromOneNode(client.cluster().id()?, listed))
    };
    let local_after_timeout = async {
        clock.sleep(MAJORITY_TIMEOUT).await;
        begin_locally().await
    };
    let beginning = tokio::select! {
        biased;
        beginning = &mut with_majority => match beginning {
            // The client's retry_timeout has ended before MAJORITY_TIMEOUT.
            Err(error) if error.is_retryable() && gives_up_early => begin_locally().await.ok_or(error)?,
            beginning => return beginning,
        },
        Some(beginning) = local_after_timeout => beginning,
    };
    tracing::warn!(%log, "no majority answers: a replica starts with its local data, and waits");
    Ok(beginning)
}
