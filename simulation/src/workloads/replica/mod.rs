//! A program with a replicated state machine, which competes with others for the leadership.
//!
//! ```text
//!   start ─┬─ read, and propose if the log is shared ──────────┬─▶ close or drop ─▶ start
//!          └─ campaign ─▶ lead ─▶ resign, drop, lose, or close ┘
//!                ▲──────────────────────┘
//! ```
//!
//! Its calls are not in the history: [`Replicas`] checks them as they happen.

mod machine;

use std::future::pending;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use quipu_sdk::{
    CheckpointError, CheckpointPolicy, Client, ComparisonPolicy, Environment, Leadership, LogError, LogName, Lost,
    Offset, ProducerConfig, ProposeError, ReadError, Replica, ReplicaError, RequestError, ResyncError, WriterError,
};

use super::{Context, Stage, checkpoints, client_config};
use crate::checkers::replicas::{Leader, Proposed, Replicas};
use crate::environment::clock::{DriftingClock, now};
use crate::scenario::ReplicaPlan;
use crate::violation::Violation;
use machine::Machine;

pub(crate) use machine::Disks;

/// Average number of reads and proposals after which a replica ends.
const STEPS_OF_A_REPLICA: u64 = 80;
/// Longest time between the end of a replica and the start of the next one, in milliseconds.
const DOWNTIME_MS: u64 = 800;
/// One campaign in this many is dropped early.
const ONE_IN_IMPATIENT: u64 = 4;
/// One campaign in this many is preceded by a plain acquisition of the writer epoch.
const ONE_IN_FENCING: u64 = 12;
/// One step in this many is preceded by a rebuild of the state.
const ONE_IN_REBUILDING: u64 = 60;
/// Number of proposals in a burst: enough for their replica to count as the only writer.
const BURST: u64 = 90;

impl Context {
    /// Gives the client the clock and the session timeout of `plan`.
    pub(super) fn for_replica(self, plan: ReplicaPlan) -> Self {
        let clock = Arc::new(DriftingClock::new(Arc::clone(&self.environment.clock), plan.clock_permille));
        let environment = Environment { clock, ..self.environment.clone() };
        let config = client_config(&self.addresses).session_timeout(plan.session_timeout());
        let client = Client::new(config, environment.clone()).expect("a good configuration");
        Self { client, environment, ..self }
    }

    fn replicas<T>(&self, change: impl FnOnce(&mut Replicas) -> T) -> T {
        change(&mut self.shared.replicas.lock())
    }

    fn check_replicas(&self, check: impl FnOnce(&mut Replicas) -> Result<(), Violation>) {
        if let Err(violation) = self.replicas(check) {
            self.report_of_replica(violation);
        }
    }

    fn report_of_replica(&self, mut violation: Violation) {
        violation.details = format!("found by client {}: {}", self.number, violation.details);
        self.shared.recorder.violated(now(), violation, None);
    }
}

/// Runs one replica after the other.
pub(super) async fn run(context: Context, log: usize, plan: ReplicaPlan) {
    let name = format!("client-{}", context.number);
    let is_exclusive = context.shared.logs[log].exclusive;
    let program = Program { context: &context, log: context.log(log), name, is_exclusive, plan };
    while context.is_working() {
        match program.until_finish(program.start()).await {
            Some(Ok(replica)) => {
                program.until_finish(program.serve(&replica)).await;
                if !context.is_working() || context.below(2) == 0 {
                    replica.close().await;
                }
            }
            Some(Err(error)) => program.on_failed(&error),
            None => {}
        }
        program.until_finish(context.pause(DOWNTIME_MS)).await;
        program.until_finish(program.abort_uploads()).await;
    }
}

struct Program<'a> {
    context: &'a Context,
    log: LogName,
    name: String,
    is_exclusive: bool,
    plan: ReplicaPlan,
}

/// The handle through which a command is proposed.
#[derive(Clone, Copy)]
enum Proposer<'a> {
    Any(&'a Replica<Machine>),
    Leader(&'a Leadership<Machine>),
}

impl Program<'_> {
    async fn start(&self) -> Result<Replica<Machine>, ReplicaError> {
        let ReplicaPlan { on_disk, checkpoint_records: records, .. } = self.plan;
        let policy = CheckpointPolicy::default().records(records).pause(Duration::from_millis(500));
        let producer = ProducerConfig::default().delivery_timeout(self.plan.session_timeout());
        let builder = self.context.client.replica(&self.log, Machine::open(self.context, on_disk));
        let comparisons = ComparisonPolicy::default()
            .records(2 * records)
            .interval(Duration::from_millis(400))
            .absence_timeout(Duration::from_secs(3));
        builder.name(self.name.as_str()).checkpoints(policy).comparisons(comparisons).producer(producer).start().await
    }

    /// Works with a replica until it has stopped, or is to end.
    async fn serve(&self, replica: &Replica<Machine>) {
        let stopped = async {
            match replica.stopped().await {
                // The call that closes it has to finish.
                ReplicaError::Closed => pending().await,
                error => error,
            }
        };
        tokio::select! {
            biased;
            divergence = replica.diverged() => {
                self.context.report_of_replica(Violation::new("commands-are-applied-once", divergence));
            }
            error = stopped => self.check_cause(&error),
            () = self.compete(replica) => {}
            () = self.follow(replica) => {}
        }
    }

    /// Makes the calls that need no leadership, for a while.
    async fn follow(&self, replica: &Replica<Machine>) {
        let context = self.context;
        while context.below(STEPS_OF_A_REPLICA) > 0 {
            context.pause(self.plan.pause_ms).await;
            context.check_replicas(|replicas| replicas.check_leaders(now()));
            if context.below(ONE_IN_REBUILDING) == 0 {
                replica.rebuild();
            }
            if !self.is_exclusive && context.below(3) > 0 {
                self.propose_several(Proposer::Any(replica), 1 + context.below(3)).await;
                continue;
            }
            let least = context.replicas(|replicas| replicas.ends().committed);
            match replica.read(Machine::look).await {
                Ok((next, state)) => context.check_replicas(|replicas| replicas.on_read(least, next, state)),
                Err(error) => self.on_failed(&error),
            }
        }
    }

    /// Campaigns and leads in turn, until the replica is closed.
    async fn compete(&self, replica: &Replica<Machine>) {
        let context = self.context;
        loop {
            context.pause(self.plan.pause_ms).await;
            if context.below(ONE_IN_FENCING) == 0 {
                self.fence().await;
            }
            let limit_ms = if context.below(ONE_IN_IMPATIENT) == 0 { context.below(500) } else { 5_000 };
            let campaign = replica.campaign(&self.name);
            match context.environment.clock.timeout(Duration::from_millis(limit_ms), campaign).await {
                Ok(Ok(leadership)) => {
                    let leadership = self.on_elected(leadership);
                    if self.lead(replica, &leadership).await.is_break() {
                        return;
                    }
                }
                Ok(Err(error)) => self.on_failed(&error),
                Err(_) => context.shared.recorder.mark(now(), "campaign-dropped"),
            }
        }
    }

    /// Acquires the writer epoch without a campaign, and appends nothing.
    async fn fence(&self) {
        let context = self.context;
        if let Ok(writer) = context.client.acquire_writer(&self.log, &self.name).await {
            // The clocks of two hosts differ by up to a tick.
            context.check_replicas(|replicas| replicas.on_acquired(writer.epoch.get(), now() + context.shared.tick));
        }
    }

    /// Lets all clients ask the leadership, for as long as it exists.
    fn on_elected(&self, leadership: Leadership<Machine>) -> Arc<Leadership<Machine>> {
        let epoch = leadership.epoch().get();
        let client = self.context.number;
        tracing::debug!(client, epoch, "a campaign has returned");
        let leadership = Arc::new(leadership);
        let weak = Arc::downgrade(&leadership);
        let may_answer = Box::new(move || weak.upgrade().is_some_and(|leadership| leadership.may_answer()));
        let leader = Leader { client, session_timeout: self.plan.session_timeout(), may_answer };
        self.context.check_replicas(|replicas| replicas.on_elected(epoch, leader, now()));
        leadership
    }

    /// Leads for a while, or until the leadership is lost. Breaks if it has closed the replica.
    async fn lead(&self, replica: &Replica<Machine>, leadership: &Leadership<Machine>) -> ControlFlow<()> {
        let context = self.context;
        let proposer = Proposer::Leader(leadership);
        let until = (context.below(3) > 0).then(|| now() + Duration::from_millis(context.below(3_000)));
        let has_burst = self.is_exclusive && context.below(4) == 0;
        self.propose_several(proposer, if has_burst { BURST } else { 1 }).await;
        while until.is_none_or(|until| now() < until) {
            context.pause(self.plan.pause_ms).await;
            context.check_replicas(|replicas| replicas.check_leaders(now()));
            match context.below(3) {
                0 => self.propose_several(proposer, 1 + context.below(5)).await,
                1 => self.answer(leadership).await,
                _ => {
                    let expected = leadership.peek(Machine::look).await.ok().map(|(next, _)| next);
                    self.propose(proposer, expected).await;
                }
            }
            if let Some(lost) = leadership.lost().now_or_never() {
                self.on_lost(lost);
                return ControlFlow::Continue(());
            }
        }
        match context.below(4) {
            0 => {
                let close = async {
                    context.pause(10).await;
                    replica.close().await;
                };
                join(self.propose_several(proposer, 3), close).await;
                return ControlFlow::Break(());
            }
            // The caller drops it.
            1 => {}
            _ => _ = leadership.resign().await,
        }
        ControlFlow::Continue(())
    }

    /// Answers a read from the leader's own state, if it may.
    async fn answer(&self, leadership: &Leadership<Machine>) {
        let context = self.context;
        // Other writers of a shared log may be ahead.
        let least = if self.is_exclusive { context.replicas(|replicas| replicas.ends().returned) } else { 0 };
        if let Ok((next, state)) = leadership.peek(Machine::look).await
            && leadership.may_answer()
        {
            context.shared.recorder.mark(now(), "leader-answered-locally");
            context.check_replicas(|replicas| replicas.on_read(least, next, state));
        }
    }

    /// Proposes commands that overlap, each in a batch of its own.
    async fn propose_several(&self, proposer: Proposer<'_>, count: u64) {
        let mut proposals = Vec::new();
        for position in 0..count {
            proposals.push(async move {
                self.context.environment.clock.sleep(Duration::from_millis(3 * position)).await;
                self.propose(proposer, None).await;
            });
        }
        join_all(proposals).await;
    }

    async fn propose(&self, proposer: Proposer<'_>, expected: Option<u64>) {
        let command = self.context.replicas(Replicas::next_command);
        let bytes = command.to_le_bytes().to_vec();
        let answer = match (proposer, expected.map(Offset::new)) {
            (Proposer::Any(replica), None) => replica.propose(bytes).await,
            (Proposer::Any(replica), Some(end)) => replica.propose_at(end, bytes).await,
            (Proposer::Leader(leadership), None) => leadership.propose(bytes).await,
            (Proposer::Leader(leadership), Some(end)) => leadership.propose_at(end, bytes).await,
        };
        let outcome = match answer {
            Ok(output) => Proposed::Applied(output),
            Err(ProposeError::OutputLost { offset }) => Proposed::Appended(offset.get()),
            Err(error) if error.has_no_side_effects() => Proposed::Rejected,
            Err(_) => return,
        };
        if matches!((proposer, outcome), (Proposer::Leader(_), Proposed::Applied(_))) {
            self.context.replicas(|replicas| replicas.on_led(command));
        }
        self.context.check_replicas(|replicas| replicas.on_proposed(command, expected, outcome));
    }

    /// Aborts all uploads. One that a replica has abandoned would block checkpoints for the rest of the run.
    async fn abort_uploads(&self) {
        let of_log = self.context.client.checkpoints(&self.log);
        for id in checkpoints::uploads(self.context, &self.log).await.unwrap_or_default() {
            let _ = of_log.abort_upload(id).await;
        }
    }

    fn on_lost(&self, lost: Lost) {
        tracing::debug!(client = self.context.number, %lost, "a leadership is lost");
        if let Lost::Failed(error) = lost {
            self.check_cause(&ReplicaError::Writer(error));
        }
    }

    /// Checks the error of a call.
    fn on_failed(&self, error: &ReplicaError) {
        if !error.is_retryable() {
            self.check_cause(error);
        }
    }

    /// Checks that a fault or this program has caused an error that lasts.
    fn check_cause(&self, error: &ReplicaError) {
        let shared = &self.context.shared;
        let has_cause = match error {
            ReplicaError::Closed => true,
            // A leader ends the uploads that a full disk has no space for.
            ReplicaError::Checkpoint(CheckpointError::NoSpace { .. } | CheckpointError::Gone { .. }) => {
                shared.fills_disks
            }
            ReplicaError::Resync(ResyncError::CheckpointDamaged { .. }) => shared.loses_copies,
            ReplicaError::Resync(ResyncError::Read(ReadError::Request(error)))
            | ReplicaError::Log(LogError::Request(error))
            | ReplicaError::Checkpoint(CheckpointError::Request(error))
            | ReplicaError::Writer(WriterError::Request(error)) => {
                shared.contact_first && matches!(error, RequestError::ClusterMismatch { .. })
            }
            _ => false,
        };
        if !has_cause {
            self.context.report_of_replica(Violation::new("state-machines-can-go-on", format!("{error:?}")));
        }
    }

    /// Drops `work` when the clients have to finish.
    async fn until_finish<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut stage = self.context.shared.stage.clone();
        let finish = async { stage.wait_for(|stage| *stage == Stage::Finish).await.is_ok() };
        tokio::select! {
            biased;
            _ = finish => None,
            output = work => Some(output),
        }
    }
}
