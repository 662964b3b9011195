//! Jobs of clients: they call the cluster through the SDK, and record each request and its answer.
//!
//! A new job is a variant of [`Job`], a file here, and a line in [`run`]. It only has to record
//! every call in the history before it is made, and every answer; the checkers do the rest.

mod access;
mod append;
mod archive;
mod barrier;
pub(crate) mod burst;
pub(crate) mod checkpoints;
mod contested;
pub(crate) mod create;
mod cursors;
pub(crate) mod fight;
pub(crate) mod filling;
pub(crate) mod groups;
mod hold;
pub(crate) mod kafka;
mod late;
pub(crate) mod pipeline;
pub(crate) mod placement;
pub(crate) mod program;
pub(crate) mod queues;
pub(crate) mod read;
pub(crate) mod recreate;
mod remember;
mod repeat;
pub(crate) mod replica;
mod resync;
pub(crate) mod spanning;
pub(crate) mod trim;
#[cfg(feature = "postgres")]
pub(crate) mod wal;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::batch::Record;
use quipu_protocol::environment::{BoxFuture, Environment, Random, Task};
use quipu_protocol::{LogName, Timestamp};
use quipu_sdk::{Client, ClientConfig};
use tokio::sync::watch;

use crate::checkers::access::AccessHistory;
use crate::checkers::groups::Groups;
use crate::checkers::queues::Queues;
use crate::checkers::replicas::Replicas;
use crate::checkers::transactions::Ledger;
use crate::environment::Host;
use crate::environment::clock::{Suspensions, now};
use crate::event::EventKind;
use crate::history::{Call, History, Outcome};
use crate::recorder::Recorder;
use crate::scenario::{Breaks, ClientPlan, Job, LogPlan};
use pipeline::Steps;
use recreate::RecreatedLogs;
use trim::Trimmed;

/// Minimum size of a value, in bytes: that of the number that identifies it.
const NUMBER_BYTES: usize = 8;

/// Everything that a client's jobs need.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) number: u64,
    pub(crate) environment: Environment,
    /// Its host, for clients with other identities.
    host: Host,
    pub(crate) addresses: Vec<String>,
    /// Suspensions count for clocks, but not in histories.
    pub(crate) suspensions: Arc<Suspensions>,
    pub(crate) shared: Shared,
}

/// State that the clients of a run share.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) history: History,
    pub(crate) recorder: Recorder,
    pub(crate) logs: Arc<Vec<LogPlan>>,
    pub(crate) breaks: Option<Breaks>,
    /// Current stage.
    pub(crate) stage: watch::Receiver<Stage>,
    pub(crate) counters: Arc<Counters>,
    /// Length of a tick, for which each host runs at a time.
    pub(crate) tick: Duration,
    /// The jobs that have finished: the number of a client, and the position among its jobs.
    pub(crate) finished: Arc<Mutex<BTreeSet<(u64, usize)>>>,
    /// Records that were trimmed, by log.
    pub(crate) trimmed: Arc<Mutex<BTreeMap<String, Trimmed>>>,
    /// Transactions, also those from before a crash of their client.
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    /// Logs that are deleted and created again.
    pub(crate) recreated: Arc<Mutex<RecreatedLogs>>,
    /// Appends of pipelines.
    pub(crate) steps: Arc<Mutex<Steps>>,
    /// Deliveries and commits of reader groups.
    pub(crate) groups: Arc<Mutex<Groups>>,
    /// Appends and deliveries of jobs.
    pub(crate) queues: Arc<Mutex<Queues>>,
    /// The newest checkpoints.
    pub(crate) checkpoints: Arc<Mutex<checkpoints::Newest>>,
    /// Commands, states and leaderships of replicated state machines.
    pub(crate) replicas: Arc<Mutex<Replicas>>,
    /// Their committed states.
    pub(crate) disks: Arc<Mutex<replica::Disks>>,
    /// Changes of access, and calls of users.
    pub(crate) access: Arc<Mutex<AccessHistory>>,
    /// The primaries of PostgreSQL, and the reports to them.
    #[cfg(feature = "postgres")]
    pub(crate) database: Arc<Mutex<wal::Database>>,
    /// Requests and answers of Kafka's clients.
    pub(crate) kafka: Arc<Mutex<kafka::KafkaClients>>,
    pub(crate) objects: Arc<crate::environment::bucket::Objects>,
    /// A user's program.
    pub(crate) program: Option<Arc<dyn program::Program>>,
    /// Time after which a revocation holds on every node; `None` if there is no limit.
    pub(crate) revocation_limit: Option<Duration>,
    /// True if no fault changes a wall clock.
    pub(crate) has_exact_clocks: bool,
    /// True if faults may destroy the copies of a node.
    pub(crate) loses_copies: bool,
    /// True if faults may fill a disk.
    pub(crate) fills_disks: bool,
    /// True if clients have to reach their cluster before anything strikes: where addresses pass to
    /// another one, the first contact decides.
    pub(crate) contact_first: bool,
}

/// Stages of the clients' work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Wait: the logs are being created.
    Wait,
    /// Work.
    Work,
    /// Begin nothing new.
    Finish,
}

/// Numbers that are unique in a run.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    values: std::sync::atomic::AtomicU64,
    producers: std::sync::atomic::AtomicU64,
    logs: std::sync::atomic::AtomicU64,
    identities: std::sync::atomic::AtomicU64,
}

impl Counters {
    fn next(counter: &std::sync::atomic::AtomicU64) -> u64 {
        counter.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns values that no other record of the run has.
    pub(crate) fn values(&self, count: u64) -> Vec<u64> {
        (0..count).map(|_| Self::next(&self.values)).collect()
    }

    /// Returns a new producer number.
    pub(crate) fn producer(&self) -> u64 {
        Self::next(&self.producers)
    }

    /// Returns a new number for a user or a login.
    fn identity(&self) -> u64 {
        Self::next(&self.identities)
    }

    /// Returns a new log name.
    pub(crate) fn log(&self) -> String {
        format!("extra-{}", Self::next(&self.logs))
    }

    /// Returns a new name for a log that will be deleted.
    pub(crate) fn recreated_log(&self) -> String {
        format!("brief-{}", Self::next(&self.logs))
    }
}

impl Context {
    /// Creates the client of this number on `host`.
    pub(crate) fn new(number: u64, host: &Host, addresses: &[String], shared: &Shared) -> Self {
        let environment = host.environment();
        let client = Client::new(client_config(addresses), environment.clone()).expect("a good configuration");
        let suspensions = Arc::clone(&host.suspensions);
        Self {
            client,
            number,
            environment,
            host: host.clone(),
            addresses: addresses.to_vec(),
            suspensions,
            shared: shared.clone(),
        }
    }

    /// Records a request.
    pub(crate) fn invoke(&self, log: &str, call: Call) -> u64 {
        let text = call.to_string();
        let operation = self.shared.history.invoke(self.tick_began(), self.number, log, call);
        let client = self.number;
        let log = log.to_owned();
        self.shared.recorder.event(now(), EventKind::Invoked { operation, client, log, call: text });
        operation
    }

    /// Records its answer.
    pub(crate) fn complete(&self, operation: u64, outcome: Outcome) {
        let answer = outcome.result();
        let details = outcome.to_string();
        self.shared.history.complete(self.tick_began() + self.shared.tick, operation, outcome);
        self.shared.recorder.event(now(), EventKind::Completed { operation, answer, details });
    }

    /// Beginning of the current tick. Hosts run one after another, each from the tick's beginning
    /// to its end, so that their clocks do not give an order within a tick: calls of one tick count
    /// as made at the same time.
    pub(crate) fn tick_began(&self) -> Duration {
        let tick = self.shared.tick.as_micros().max(1);
        let micros = now().as_micros() / tick * tick;
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    /// Random number in `0..bound`.
    pub(crate) fn below(&self, bound: u64) -> u64 {
        let random: &dyn Random = &*self.environment.random;
        random.below(bound.max(1))
    }

    /// Waits for a random time up to `longest_ms`, and then for the end of a break.
    pub(crate) async fn pause(&self, longest_ms: u64) {
        let wait = Duration::from_micros(self.below(longest_ms * 1_000));
        self.environment.clock.sleep(wait).await;
        if let Some(breaks) = self.shared.breaks.filter(|_| self.is_working()) {
            self.environment.clock.sleep(breaks.left(now())).await;
        }
    }

    /// Returns true while clients should work.
    pub(crate) fn is_working(&self) -> bool {
        *self.shared.stage.borrow() == Stage::Work
    }

    /// Name of the log at this position.
    pub(crate) fn log(&self, position: usize) -> LogName {
        self.shared.logs[position].name.parse().expect("a good name")
    }

    /// Returns true if the log of this name has retention.
    pub(crate) fn has_retention(&self, log: &str) -> bool {
        self.shared.logs.iter().any(|plan| plan.name == log && plan.has_retention())
    }

    /// Reads or changes the record of the pipelines' appends.
    pub(crate) fn steps<T>(&self, look: impl FnOnce(&mut Steps) -> T) -> T {
        look(&mut self.shared.steps.lock())
    }

    /// Starts a task of this client.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) -> Task {
        self.environment.tasks.spawn("workload", Box::pin(future))
    }
}

/// Shorter timeouts than the defaults, since a run is short.
fn client_config(addresses: &[String]) -> ClientConfig {
    ClientConfig::new(addresses.iter().cloned())
        .request_timeout(Duration::from_millis(1_500))
        .retry_timeout(Duration::from_secs(6))
        .retry_backoff_max(Duration::from_millis(200))
        .keep_alive(Duration::from_millis(500))
}

/// Runs a client's jobs until they have to stop, and completes calls in progress.
pub(crate) async fn run(number: u64, host: Host, addresses: Vec<String>, plan: ClientPlan, shared: Shared) {
    let mut context = Context::new(number, &host, &addresses, &shared);
    if let Some(options) = plan.replica() {
        context = context.for_replica(options);
    }
    if shared.contact_first {
        // A node answers before it has a cluster.
        while context.client.status().await.is_err() {
            context.pause(100).await;
        }
    }
    let mut stage = shared.stage.clone();
    if stage.wait_for(|stage| *stage != Stage::Wait).await.is_err() {
        return;
    }
    let start = |(position, job)| {
        let own = context.clone();
        context.spawn(async move {
            do_job(own.clone(), job).await;
            own.shared.finished.lock().insert((number, position));
        })
    };
    let jobs: Vec<Task> = plan.jobs.into_iter().enumerate().map(start).collect();
    for job in jobs {
        job.join().await;
    }
}

async fn do_job(context: Context, job: Job) {
    match job {
        Job::Program { steps_us } => {
            let program = context.shared.program.clone().expect("this scenario belongs to the test of a program");
            program.run(context, steps_us).await;
        }
        Job::Append { .. } => append::run(context, job).await,
        Job::Read { log, max_records, local, pause_ms } => read::some(context, log, max_records, local, pause_ms).await,
        Job::Tail { log, local } => read::tail(context, log, local).await,
        Job::End { log, pause_ms } => read::end(context, log, pause_ms).await,
        Job::Hold { log, pause_ms } => hold::run(context, log, pause_ms).await,
        Job::Checkpoints { log, keep, pause_ms } => checkpoints::run(context, log, keep, pause_ms).await,
        Job::Archive { is_tiered, keys, trims } => Box::pin(archive::run(&context, is_tiered, keys, trims)).await,
        Job::Resync { log, pause_ms } => resync::run(context, log, pause_ms).await,
        Job::Replica { log, plan } => Box::pin(replica::run(context, log, plan)).await,
        Job::Access { log, pause_ms } => Box::pin(access::run(context, log, pause_ms)).await,
        Job::Resize { until_ms } => Box::pin(placement::resize(context, until_ms)).await,
        Job::Operate { pause_ms, until_ms } => Box::pin(placement::run(context, pause_ms, until_ms)).await,
        Job::Kafka { role, pause_ms } => Box::pin(kafka::run(context, role, pause_ms)).await,
        Job::Transactions { is_tiered } => Box::pin(kafka::transactions::run(&context, is_tiered)).await,
        Job::Queue { plan, role } => Box::pin(queues::run(&context, plan, role)).await,
        Job::RevokeKeys => Box::pin(access::revoke_keys(context)).await,
        #[cfg(feature = "postgres")]
        Job::Receive { log, plan } => Box::pin(wal::run(context, log, plan)).await,
        #[cfg(feature = "postgres")]
        Job::Promote { log, after_ms } => Box::pin(wal::promote(context, log, after_ms)).await,
        #[cfg(not(feature = "postgres"))]
        Job::Receive { .. } | Job::Promote { .. } => panic!("this scenario needs the cargo feature postgres"),
        Job::Barrier { log, pause_ms } => barrier::run(context, log, pause_ms).await,
        Job::BarrierAtEachNode { log, pause_ms } => barrier::at_each_node(context, log, pause_ms).await,
        Job::Late { log, pause_ms } => late::run(context, log, pause_ms).await,
        Job::Trim { log, keep, pause_ms } => trim::run(context, log, keep, pause_ms).await,
        Job::Cursors { log, pause_ms } => cursors::run(context, log, pause_ms).await,
        Job::Pipeline { from, log, pause_ms } => pipeline::run(context, from, log, pause_ms).await,
        Job::Fight { log, pause_ms } => fight::run(context, log, pause_ms).await,
        Job::Remember { log, pause_ms } => remember::run(context, log, pause_ms).await,
        Job::Group { group, pause_ms } => groups::run(context, group, pause_ms).await,
        Job::Recreate { replicas, pause_ms } => recreate::run(context, replicas, pause_ms).await,
        Job::Repeat { log, pause_ms } => repeat::run(context, log, pause_ms).await,
        Job::Create { logs, replicas, pause_ms } => create::run(context, logs, replicas, pause_ms).await,
        Job::Visit { logs, replicas, pause_ms, lasts_ms } => {
            create::visit(context, logs, replicas, pause_ms, lasts_ms).await;
        }
    }
}

/// Runs `work`, and drops it when the clients have to finish.
async fn until_finish(context: &Context, work: BoxFuture<'_, ()>) {
    let mut stage = context.shared.stage.clone();
    let finish = async move { stage.wait_for(|stage| *stage == Stage::Finish).await.is_ok() };
    tokio::select! {
        biased;
        _ = finish => {}
        () = work => {}
    }
}

/// Creates the record with this value, filled up to `bytes` bytes.
pub(crate) fn record(value: u64, bytes: usize) -> Record {
    let mut content = vec![0; bytes.max(NUMBER_BYTES)];
    // Neither constant nor random, so that compressing it does something. It repeats after 768 bytes.
    let period: Vec<u8> =
        (0..=u8::MAX).flat_map(|step| [value.to_le_bytes()[0] ^ step; 3]).take(content.len()).collect();
    for chunk in content.chunks_mut(period.len()) {
        chunk.copy_from_slice(&period[..chunk.len()]);
    }
    content[..NUMBER_BYTES].copy_from_slice(&value.to_le_bytes());
    Record { timestamp: Timestamp::new(0), key: None, value: Some(Bytes::from(content)), headers: Vec::new() }
}

/// Value of a record that was read, if it is a complete record of the run.
pub(crate) fn value_of(content: Option<&Bytes>) -> Option<u64> {
    let content = content?;
    let value = u64::from_le_bytes(content.get(..NUMBER_BYTES)?.try_into().ok()?);
    (record(value, content.len()).value.as_ref() == Some(content)).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_decoded_from_its_own_record_only() {
        for bytes in [0, 8, 9, 500] {
            let content = record(77, bytes).value.expect("a value");
            assert_eq!(value_of(Some(&content)), Some(77));
            let mut spoiled = content.to_vec();
            if let Some(last) = spoiled.get_mut(NUMBER_BYTES..).and_then(<[u8]>::last_mut) {
                *last ^= 1;
                assert_eq!(value_of(Some(&spoiled.into())), None);
            }
        }
        assert_eq!(value_of(None), None);
        assert_eq!(value_of(Some(&Bytes::from_static(b"short"))), None);
    }
}
