//! One run of a scenario, from its founding to its judgement.
//!
//! ```text
//!   founding ─▶ chaos ─▶ healing ─▶ liveness ─▶ judgement
//!   no faults   faults   none any   appends to   every replica's
//!   logs are    and      more; all  every log    copy is read;
//!   created     clients  is started within its   the oracles judge
//!               at work             time
//! ```
//!
//! There is one thread and one clock. Each step lets every host run for a tick; between two steps
//! the run observes all nodes, ends and begins faults, and starts nodes in place of an operator.

mod access;
mod archive;
mod audit;
mod burst;
mod checkpoints;
mod cut_link;
mod ends;
mod failover;
mod faults;
mod followers;
mod full_disks;
mod judge;
mod judgement;
mod kafka;
mod observations;
mod placement;
mod probe;
mod program;
mod queues;
mod readiness;
mod recovered_copy;
mod sleep;
mod upgrades;
#[cfg(feature = "postgres")]
mod wal;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::checkers::access::AccessHistory;
use crate::checkers::always::Always;
use crate::checkers::groups::Groups;
use crate::checkers::queues::Queues;
use crate::checkers::replicas::Replicas;
use crate::cluster::Cluster;
use crate::event::{EventKind, Phase, Stop};
use crate::history::{History, Operation};
use crate::points;
use crate::recorder::{Record, Recorder};
use crate::run::faults::{ActiveFault, Chain, CopyStatus};
use crate::scenario::{FaultPlan, Judgement, Scenario, Step};
use crate::violation::Violation;
use crate::workloads::kafka::{KafkaClients, Task as KafkaTask};
use crate::workloads::program::Program;
use crate::workloads::recreate::RecreatedLogs;
#[cfg(feature = "postgres")]
use crate::workloads::wal::Database;
use crate::workloads::{self, Shared, Stage};
use judge::{Judge, JudgeResult, JudgeTask};

pub(crate) use ends::ArmedCrash;
pub(crate) use program::run_program;

/// Limit for the founding, without any fault.
const FOUNDING_LIMIT: Duration = Duration::from_secs(30);
/// Limit until all replicas have everything again.
const WHOLE_LIMIT: Duration = Duration::from_secs(90);
/// Limit for reading all copies: answers of 2 kB from the slowest disk.
const READING_LIMIT: Duration = Duration::from_secs(300);
/// Number of election timeouts in which leaders may not change, if nothing is wrong.
const STAYING_TIMEOUTS: u32 = 4;
/// Limit until the tasks of earlier requests have ended.
const CALM_LIMIT: Duration = Duration::from_secs(10);
/// Interval at which all nodes are observed while roles or memberships change.
const OBSERVE_EVERY: Duration = Duration::from_millis(5);
/// The same at other times. Votes, appends and commits are checked one by one anyway.
const OBSERVE_QUIET_EVERY: Duration = Duration::from_millis(50);
/// Interval at which the chunks of checkpoints are counted, and small scenarios try out snapshots.
const CHUNKS_EVERY: Duration = Duration::from_millis(100);

/// Result of a run.
#[derive(Clone, Debug, Default)]
pub struct Finished {
    /// Everything that was recorded.
    pub record: Record,
    /// The clients' calls.
    pub operations: Vec<Operation>,
    /// Log name of each group, by group number.
    pub groups: BTreeMap<u64, String>,
    /// Simulated duration.
    pub simulated: Duration,
    /// Highest number of tasks that a node had at a time.
    pub most_tasks: usize,
}

/// A run under way.
pub(crate) struct Run<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) cluster: Cluster<'static>,
    pub(crate) recorder: Recorder,
    pub(crate) history: History,
    pub(crate) copy_status: CopyStatus,
    /// The bits that have rotted.
    pub(crate) rotted: Vec<crate::segments::Place>,
    chain: Rc<RefCell<Chain>>,
    pub(crate) active: Vec<ActiveFault>,
    pub(crate) armed: Rc<RefCell<Vec<ArmedCrash>>>,
    /// Copies of disks, for faults that bring them back.
    pub(crate) copies: Vec<quipu_storage::MemoryDisk>,
    /// The node that was started on an old copy of its disk, until that is replaced.
    pub(crate) on_old_copy: Option<u64>,
    /// Nodes that may stop replicas, or end, because of a fault.
    pub(crate) may_stop: BTreeSet<u64>,
    /// Host of the run's own client.
    pub(crate) judge: String,
    pub(crate) always: Always,
    pub(crate) replicas: Arc<Mutex<Replicas>>,
    /// Processes that were ended at a point, and have to be removed.
    crashed: Rc<RefCell<Vec<(u64, Stop)>>>,
    /// Nodes that ended by themselves, and the times of their restarts.
    restarts: BTreeMap<u64, Duration>,
    stage: watch::Sender<Stage>,
    finished: Arc<Mutex<BTreeSet<(u64, usize)>>>,
    recreated: Arc<Mutex<RecreatedLogs>>,
    groups: Arc<Mutex<Groups>>,
    queues: Arc<Mutex<Queues>>,
    access: Arc<Mutex<AccessHistory>>,
    #[cfg(feature = "postgres")]
    database: Arc<Mutex<Database>>,
    kafka: Arc<Mutex<KafkaClients>>,
    verdicts: Judge,
    backlogs: placement::Backlogs,
    /// Used if the scenario has two releases.
    upgrade: upgrades::Upgrade,
    has_upgrades: bool,
    /// Nodes that were removed, each with the boot number of its last process before that.
    removed: BTreeMap<u64, u64>,
    /// Replicas that a move was to drop.
    moved_away: BTreeSet<quipu_protocol::ReplicaId>,
    /// Highest version of the catalog that was observed.
    catalog_version: u64,
    observe_every: Duration,
    observed_at: Duration,
    /// True if a point since then has asked for an observation.
    has_changed: Rc<Cell<bool>>,
    /// Nodes whose journals are due for an audit.
    reshaped: Rc<RefCell<BTreeSet<u64>>>,
    /// The voters of the log with checkpoints, and its checkpoints, as they were last observed.
    chunk_voters: (BTreeSet<quipu_protocol::ReplicaId>, Vec<quipu_protocol::Checkpoint>),
    chunks_at: Duration,
    /// The first archive that was seen with each end.
    archives: BTreeMap<quipu_protocol::Offset, quipu_protocol::Checkpoint>,
}

/// Runs a scenario.
///
/// # Panics
/// Panics if the scenario cannot be configured, or the code under test panics.
pub fn run(scenario: &Scenario) -> Finished {
    run_into(scenario, &Recorder::default(), &History::default())
}

/// Runs a scenario and writes into `recorder` and `history` at once, so that something remains of a
/// run that ends in a panic.
///
/// # Panics
/// Panics if the scenario cannot be configured, or the code under test panics.
pub fn run_into(scenario: &Scenario, recorder: &Recorder, history: &History) -> Finished {
    if let Some(component) = scenario.component {
        crate::components::run(component, scenario, recorder);
        return Finished { record: recorder.record(), ..Finished::default() };
    }
    let mut run = Run::new(scenario, recorder.clone(), history.clone(), None);
    run.run_phases();
    points::stop_listening();
    run.finish()
}

impl<'a> Run<'a> {
    fn new(scenario: &'a Scenario, recorder: Recorder, history: History, program: Option<Arc<dyn Program>>) -> Self {
        let mut cluster = Cluster::new(scenario, &recorder).expect("a scenario's configuration is valid");
        let (stage, current_stage) = watch::channel(Stage::Wait);
        let shared = Shared {
            history: history.clone(),
            recorder: recorder.clone(),
            logs: Arc::new(scenario.logs.clone()),
            breaks: scenario.breaks,
            stage: current_stage,
            counters: Arc::default(),
            tick: Duration::from_millis(scenario.timing.tick_ms),
            finished: Arc::default(),
            trimmed: Arc::default(),
            recreated: Arc::default(),
            ledger: Arc::default(),
            steps: Arc::default(),
            groups: Arc::default(),
            queues: Arc::default(),
            checkpoints: Arc::default(),
            replicas: Arc::default(),
            disks: Arc::default(),
            access: Arc::default(),
            #[cfg(feature = "postgres")]
            database: Arc::default(),
            kafka: Arc::default(),
            objects: cluster.nodes.values().find_map(|node| node.objects.clone()).unwrap_or_default(),
            program,
            revocation_limit: scenario.revocation_limit(),
            has_exact_clocks: scenario.has_exact_clocks(),
            loses_copies: scenario.loses_copies(),
            fills_disks: scenario.faults.iter().any(|fault| fault.kind == crate::fault_kind::Kind::DiskFull),
            contact_first: scenario.has_another_cluster(),
        };
        for (number, plan) in (1..).zip(&scenario.clients) {
            let plan = plan.clone();
            let shared = shared.clone();
            let addresses = cluster.addresses();
            cluster
                .add_client(move |host| workloads::run(number, host, addresses.clone(), plan.clone(), shared.clone()));
        }
        let (verdicts, work) = judge::new(&cluster, &shared);
        let judge = cluster.add_client(work);
        for plan in &scenario.faults {
            recorder.count(plan.kind, |struck| struck.scheduled += 1);
        }
        let run = Self {
            scenario,
            cluster,
            recorder,
            history,
            copy_status: CopyStatus::Good,
            rotted: Vec::new(),
            chain: Rc::default(),
            active: Vec::new(),
            armed: Rc::default(),
            copies: Vec::new(),
            on_old_copy: None,
            may_stop: BTreeSet::new(),
            judge,
            always: Always::default(),
            replicas: Arc::clone(&shared.replicas),
            crashed: Rc::default(),
            restarts: BTreeMap::new(),
            stage,
            finished: Arc::clone(&shared.finished),
            recreated: Arc::clone(&shared.recreated),
            groups: Arc::clone(&shared.groups),
            queues: Arc::clone(&shared.queues),
            access: Arc::clone(&shared.access),
            #[cfg(feature = "postgres")]
            database: Arc::clone(&shared.database),
            kafka: Arc::clone(&shared.kafka),
            verdicts,
            backlogs: BTreeMap::new(),
            upgrade: upgrades::Upgrade::default(),
            has_upgrades: scenario.has_upgrades(),
            catalog_version: 0,
            removed: BTreeMap::new(),
            moved_away: BTreeSet::new(),
            observe_every: OBSERVE_EVERY,
            observed_at: Duration::ZERO,
            has_changed: Rc::default(),
            reshaped: Rc::default(),
            chunk_voters: Default::default(),
            chunks_at: Duration::ZERO,
            archives: BTreeMap::new(),
        };
        run.listen();
        run
    }

    fn run_phases(&mut self) {
        if !self.run_until_healed() {
            return;
        }
        self.check_catch_up();
        self.check_liveness();
        self.check_candidates();
        #[cfg(feature = "postgres")]
        self.check_receivers();
        self.stage.send_replace(Stage::Finish);
        self.check_jobs_end();
        self.settle_placement();
        if self.has_upgrades {
            self.finalize_upgrade();
        }
        self.finish_queues();
        if !self.until(WHOLE_LIMIT, Self::is_whole) {
            let missing = self.what_is_missing();
            self.violated("all-replicas-come-back", format!("not within {WHOLE_LIMIT:?}: {missing}"));
            return;
        }
        self.wait_for_recovered_copy();
        self.phase(Phase::Judgement);
        self.judge_all();
    }

    /// Returns false if a promise was broken before.
    fn run_until_healed(&mut self) -> bool {
        self.phase(Phase::Founding);
        if !self.form_cluster() {
            return false;
        }
        self.ask_kafka(KafkaTask::Prepare);
        self.phase(Phase::Chaos);
        self.stage.send_replace(Stage::Work);
        self.chaos();
        if self.recorder.has_violations() {
            return false;
        }
        self.phase(Phase::Healing);
        self.heal();
        self.phase(Phase::Liveness);
        true
    }

    fn form_cluster(&mut self) -> bool {
        if !self.until(FOUNDING_LIMIT, |run| run.cluster.nodes.values().all(|node| node.serves())) {
            self.violated("cluster-bootstraps", format!("not within {FOUNDING_LIMIT:?}, without any fault"));
            return false;
        }
        match self.ask(JudgeTask::Create(self.scenario.logs.clone()), FOUNDING_LIMIT) {
            Some(JudgeResult::Done) => true,
            other => {
                self.violated("logs-are-created", format!("not within {FOUNDING_LIMIT:?}: {other:?}"));
                false
            }
        }
    }

    fn chaos(&mut self) {
        let began = self.now();
        let end = began + Duration::from_millis(self.scenario.timing.chaos_ms);
        let mut planned: Vec<FaultPlan> = self.scenario.faults.clone();
        planned.reverse();
        // Most chains begin once the log has records.
        let delay = |first: &Step| Duration::from_millis(first.draw % (self.scenario.timing.chaos_ms / 2).max(1));
        let mut chain_at = self.scenario.chain.first().map(|first| began + delay(first));
        while self.now() < end && !self.recorder.has_violations() {
            self.step();
            if let Some(at) = chain_at.take_if(|at| *at <= self.now()) {
                self.chain.replace(Chain::new(&self.scenario.chain, at));
            }
            self.advance_chain();
            self.end_faults(false);
            let due = |plan: &FaultPlan, now: Duration| began + Duration::from_millis(plan.at_ms) <= now;
            while let Some(plan) = planned.pop_if(|plan| due(plan, self.cluster.elapsed())) {
                self.strike(&plan);
            }
        }
    }

    /// Ends all faults and starts all nodes.
    fn heal(&mut self) {
        // Some faults end by beginning another one.
        while !self.active.is_empty() {
            self.end_faults(true);
        }
        self.armed.borrow_mut().clear();
        self.chain.take();
        if let CopyStatus::InDoubt(node) = self.copy_status {
            self.replace_disk(node);
        }
        self.restore_latency();
        self.restarts.clear();
        if self.has_upgrades {
            self.heal_builds();
        }
        for node in self.cluster.nodes.keys().copied().collect::<Vec<_>>() {
            self.cluster.nodes[&node].disk().disarm();
            // An operator restarts a node whose replicas have given up.
            let gave_up =
                self.cluster.nodes[&node].server().is_some_and(|server| !server.node().failed_replicas().is_empty());
            if gave_up {
                self.restart(node);
            }
            self.start_if_down(node);
        }
    }

    /// Time for starts, and for connections that were cut and have to be given up.
    fn slack(&self) -> Duration {
        Duration::from_secs(8)
    }

    /// Lets every host run for a tick, and handles the consequences.
    fn step(&mut self) {
        if let Err(error) = self.cluster.sim.step() {
            // A host's software never returns an error.
            unreachable!("the simulation failed: {error}");
        }
        // Without `--cfg tokio_unstable`, a runtime outlives the panic of a task.
        if let Some(panic) = crate::panics::first().filter(|_| !self.recorder.has_violations()) {
            self.recorder.violated(self.now(), panic, None);
        }
        if self.has_upgrades {
            self.check_levels();
        }
        self.remove_crashed();
        self.end_after_points();
        self.remove_ended();
        self.restart_due();
        let now = self.now();
        let interval =
            if self.has_changed.get() { self.observe_every } else { self.observe_every.max(OBSERVE_QUIET_EVERY) };
        if now.saturating_sub(self.observed_at) >= interval {
            self.observed_at = now;
            self.has_changed.set(false);
            self.observe_nodes();
            self.audit_reshaped();
            for violation in self.always.committed_is_durable(self.copy_status.node()) {
                self.recorder.violated(now, violation, None);
            }
        }
        if now.saturating_sub(self.chunks_at) >= CHUNKS_EVERY {
            self.chunks_at = now;
            self.check_chunks_on_a_majority();
            self.check_archive();
            if self.scenario.judgement != Judgement::Full {
                self.check_snapshots(1 + now.as_secs() % self.scenario.nodes);
            }
        }
    }

    /// Steps until `done`. Returns false if that takes longer than `limit`.
    fn until(&mut self, limit: Duration, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let deadline = self.now() + limit;
        loop {
            if done(self) {
                return true;
            }
            // A run that has failed waits for nothing more.
            if self.now() >= deadline || self.recorder.has_violations() {
                return false;
            }
            self.step();
        }
    }

    /// Gives a task to the judge, and waits for its result.
    fn ask(&mut self, question: JudgeTask, limit: Duration) -> Option<JudgeResult> {
        self.verdicts.ask(question);
        self.until(limit, |run| run.verdicts.is_answered());
        self.verdicts.take()
    }

    /// Returns true if a fault of this kind is active.
    pub(crate) fn is_active(&self, kind: crate::fault_kind::Kind) -> bool {
        self.active.iter().any(|fault| fault.kind == kind)
    }

    /// The simulated time since the run began.
    pub(crate) fn now(&self) -> Duration {
        self.cluster.elapsed()
    }

    fn phase(&self, phase: Phase) {
        self.recorder.event(self.now(), EventKind::Phase { phase });
    }

    pub(crate) fn violated(&self, promise: &str, details: String) {
        // After the first violation, waits end early.
        if !self.recorder.has_violations() {
            self.recorder.violated(self.now(), Violation::new(promise, details), None);
        }
    }

    fn finish(self) -> Finished {
        let most_tasks = self.cluster.nodes.values().map(|node| node.most_tasks()).max().unwrap_or_default();
        let simulated = self.now();
        let servers = self.cluster.nodes.values().filter_map(|node| node.server());
        let groups = servers.flat_map(|server| server.node().log_names()).collect();
        let recorder = self.recorder.clone();
        let history = self.history.clone();
        // Further events are not part of the run.
        let record = recorder.record();
        let operations = history.snapshot();
        drop(self);
        Finished { record, operations, groups, simulated, most_tasks }
    }
}
