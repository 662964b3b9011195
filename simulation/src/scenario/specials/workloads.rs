//! Workloads and settings of logs that only some scenarios have.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{
    OF_BARRIERS, OF_CHECKPOINTS, OF_CURSORS, OF_HOLDS, OF_LATE_APPENDS, OF_PRIMARIES, OF_READER_GROUPS,
    OF_RECREATED_LOGS, OF_REPLICAS, OF_RETENTION, OF_SLEEP, OF_TRIMS, QUIET_MS, SPARE,
};
use crate::fault_kind::Kind;
use crate::scenario::names::{GROUPS, OUTPUT, REPLICATED, SHARED};
use crate::scenario::{Breaks, ClientPlan, FaultPlan, Job, LogPlan, ReplicaPlan, Scenario, replicas};

/// One run in this many has logs with retention.
const ONE_IN_WITH_RETENTION: u32 = 4;
/// One run in this many has logs that are deleted and created again.
const ONE_IN_RECREATED: u32 = 4;
/// One run in this many has writers that compete for a log.
const ONE_IN_FOUGHT_OVER: u32 = 4;
/// One of this many other runs has appends that arrive late.
const ONE_IN_LATE: u32 = 4;
/// One run in this many has clients that move cursors, and competing pipelines.
const ONE_IN_CURSORS: u32 = 4;
/// One run in this many has reader groups.
const ONE_IN_GROUPED: u32 = 4;
/// One run in this many has checkpoints and resync sessions.
const ONE_IN_CHECKPOINTED: u32 = 4;
/// One run in this many has replicated state machines.
const ONE_IN_REPLICATED: u32 = 4;
/// One run in this many of those with trims or retention has holds.
const ONE_IN_HELD: u32 = 2;
/// One run in this many has clients that request barriers.
const ONE_IN_WITH_BARRIERS: u32 = 3;
/// One in this many of these also cuts off leaders, one after the other.
const ONE_IN_CUT_OFF: u32 = 4;
/// One run in this many, of the fast ones with sleeping logs, has hundreds of them.
const ONE_IN_CROWDED: u32 = 6;

impl Scenario {
    /// Lets logs fall asleep soon in two runs of five, and never in one.
    pub(in crate::scenario) fn with_sleep(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_SLEEP);
        let sleep_after_ms = match chance.random_range(0..5) {
            0 => 0,
            1 | 2 => return self,
            _ => self.settings["raft.heartbeat_ms"] * chance.random_range(1..=6),
        };
        self.settings.insert("raft.sleep_after_ms".to_owned(), sleep_after_ms);
        if sleep_after_ms == 0 {
            return self;
        }
        // Some breaks end just while the logs fall asleep.
        let break_ms = sleep_after_ms + chance.random_range(0..=1_200);
        self.breaks = Some(Breaks { work_ms: chance.random_range(300..=1_500), break_ms });
        let is_fast = self.timing.latency_ms <= 5 && self.timing.disk_us.1 <= 1_000;
        let (logs, pause_ms, wake_ups) = if is_fast && chance.random_range(0..ONE_IN_CROWDED) == 0 {
            (chance.random_range(200..=300), 20, 32)
        } else {
            (chance.random_range(2..=6), 300, chance.random_range(1..=4))
        };
        self.settings.insert("raft.background_wake_ups".to_owned(), wake_ups);
        // The faults of this scenario require this number of replicas.
        self.clients[0].jobs.push(Job::Visit {
            logs,
            replicas: self.logs[0].replicas,
            pause_ms,
            lasts_ms: self.timing.chaos_ms,
        });
        self
    }

    /// Adds clients that trim to some scenarios.
    pub(in crate::scenario) fn with_trims(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_TRIMS);
        if chance.random_range(0..5) < 2 {
            let logs = self.logs.len();
            for client in &mut self.clients {
                client.jobs.push(Job::Trim {
                    log: chance.random_range(0..logs),
                    keep: *[0, 5, 40].choose(&mut chance).expect("not empty"),
                    pause_ms: *[100, 300, 1_000].choose(&mut chance).expect("not empty"),
                });
            }
            let step = *[1, 4_096, 65_536].choose(&mut chance).expect("not empty");
            self.settings.insert("log.floor_step_bytes".to_owned(), step);
        }
        self
    }

    /// Adds retention to some scenarios.
    pub(in crate::scenario) fn with_retention(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_RETENTION);
        if chance.random_range(0..ONE_IN_WITH_RETENTION) > 0 {
            return self;
        }
        for (log, plan) in self.logs.iter_mut().enumerate() {
            let (by_bytes, by_age) = *[(true, false), (true, false), (false, true), (true, true), (false, false)]
                .choose(&mut chance)
                .expect("not empty");
            plan.retention_bytes =
                by_bytes.then(|| *[10_000, 100_000, 1_000_000].choose(&mut chance).expect("not empty"));
            plan.retention_ms = by_age.then(|| *[500, 2_000, 5_000].choose(&mut chance).expect("not empty"));
            let pause_ms = *[20, 100, 500].choose(&mut chance).expect("not empty");
            if let Some(client) = self.clients.first_mut().filter(|_| plan.has_retention()) {
                client.jobs.push(Job::Remember { log, pause_ms });
            }
        }
        let step = *[1, 4_096, 65_536].choose(&mut chance).expect("not empty");
        self.settings.entry("log.floor_step_bytes".to_owned()).or_insert(step);
        if chance.random() { self.with_much_to_append() } else { self }
    }

    /// Adds logs that are deleted and created again to some scenarios.
    pub(in crate::scenario) fn with_recreated_logs(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_RECREATED_LOGS);
        if chance.random_range(0..ONE_IN_RECREATED) > 0 {
            return self;
        }
        let replicas = replicas(&mut chance, self.nodes);
        for client in &mut self.clients {
            let pause_ms = *[50, 200, 500].choose(&mut chance).expect("not empty");
            client.jobs.push(Job::Recreate { replicas, pause_ms });
        }
        self.with_copies_to_spare()
    }

    /// Adds clients that compete for a log of their own to some scenarios.
    pub(in crate::scenario) fn with_primaries(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_PRIMARIES);
        if chance.random_range(0..ONE_IN_FOUGHT_OVER) > 0 {
            return self;
        }
        let log = self.logs.len();
        let plan = LogPlan::without_retention("fought-over".to_owned(), replicas(&mut chance, self.nodes));
        let retention_bytes = *[None, Some(2_000), Some(20_000)].choose(&mut chance).expect("not empty");
        self.logs.push(LogPlan { exclusive: true, retention_bytes, ..plan });
        if let Some(client) = self.clients.first_mut().filter(|_| retention_bytes.is_some()) {
            client.jobs.push(Job::Remember { log, pause_ms: 50 });
        }
        self.settings.entry("log.floor_step_bytes".to_owned()).or_insert(1);
        for client in &mut self.clients {
            let pause_ms = *[20, 50, 200].choose(&mut chance).expect("not empty");
            client.jobs.push(Job::Fight { log, pause_ms });
        }
        self.with_copies_to_spare()
    }

    /// Adds appends that arrive again, or for the first time, when they must not land any more, to
    /// some scenarios, and to every log for which writers compete.
    pub(in crate::scenario) fn with_late_appends(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_LATE_APPENDS);
        let fought_over = self.logs.iter().position(|log| log.exclusive);
        let pause_ms = *[100, 300, 600].choose(&mut chance).expect("not empty");
        let others = chance.random_range(0..ONE_IN_LATE) == 0;
        let log = chance.random_range(0..self.logs.len());
        let late = |log| Job::Late { log, pause_ms };
        if let Some(client) = self.clients.last_mut() {
            if let Some(exclusive_log) = fought_over {
                client.jobs.push(late(exclusive_log));
            }
            if others && fought_over != Some(log) {
                client.jobs.push(late(log));
            }
        }
        self
    }

    /// Adds clients that move cursors, and that copy records to a log of their own, to some
    /// scenarios.
    pub(in crate::scenario) fn with_cursors(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_CURSORS);
        if chance.random_range(0..ONE_IN_CURSORS) > 0 {
            return self;
        }
        let shared: Vec<usize> = (0..self.logs.len()).filter(|log| !self.logs[*log].exclusive).collect();
        let from = *shared.choose(&mut chance).expect("not all logs are fought over");
        let log = self.logs.len();
        let replicas = replicas(&mut chance, self.nodes);
        self.logs.push(LogPlan::without_retention(OUTPUT.to_owned(), replicas));
        let interval = *[0, 20, 200, 1_000].choose(&mut chance).expect("not empty");
        self.settings.insert("log.cursor_commit_interval_ms".to_owned(), interval);
        for client in &mut self.clients {
            let of = *shared.choose(&mut chance).expect("not all logs are fought over");
            let mut pause_ms = || *[20, 50, 200].choose(&mut chance).expect("not empty");
            client.jobs.push(Job::Cursors { log: of, pause_ms: pause_ms() });
            client.jobs.push(Job::Pipeline { from, log, pause_ms: pause_ms() });
        }
        self.with_copies_to_spare()
    }

    /// Adds two groups of readers, which share logs of their own, to some scenarios.
    pub(in crate::scenario) fn with_reader_groups(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_READER_GROUPS);
        if chance.random_range(0..ONE_IN_GROUPED) > 0 {
            return self;
        }
        let first = self.logs.len();
        for number in 0..chance.random_range(1..=4) {
            let replicas = replicas(&mut chance, self.nodes);
            self.logs.push(LogPlan::without_retention(format!("{SHARED}{number}"), replicas));
        }
        let logs = self.logs.len();
        for client in &mut self.clients {
            client.jobs.push(Job::Append {
                log: chance.random_range(first..logs),
                batch_records: *[1, 3, 10].choose(&mut chance).expect("not empty"),
                value_bytes: 16,
                in_flight: 1,
                pause_ms: *[50, 200].choose(&mut chance).expect("not empty"),
                delivery_timeout_ms: 3_000,
                idempotent: true,
                compression: 0,
            });
            for group in 0..GROUPS.len() {
                let pause_ms = *[5, 50, 200].choose(&mut chance).expect("not empty");
                client.jobs.push(Job::Group { group, pause_ms });
            }
        }
        self.with_copies_to_spare()
    }

    /// Adds clients that request barriers, and the age of replicas, to some scenarios.
    pub(in crate::scenario) fn with_barriers(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_BARRIERS);
        if chance.random_range(0..ONE_IN_WITH_BARRIERS) > 0 {
            return self;
        }
        let logs = self.logs.len();
        // A leader that was cut off is asked for its state while others follow a new leader. The
        // new one accepts appends, which are not sent to the old one alone.
        let cut_off = self.nodes >= u64::from(SPARE) && chance.random_range(0..ONE_IN_CUT_OFF) == 0;
        for client in &mut self.clients {
            let pause_ms = *[5, 20, 100, 300].choose(&mut chance).expect("not empty");
            let log = chance.random_range(0..logs);
            client.jobs.push(Job::Barrier { log, pause_ms });
            if cut_off && !self.logs[log].exclusive {
                self.logs[log].replicas = self.logs[log].replicas.max(SPARE);
                client.jobs.push(Job::Repeat { log, pause_ms: 100 });
            }
        }
        if cut_off { self.with_leaders_cut_off(&mut chance, 1_500) } else { self }
    }

    /// Adds holds to some scenarios in which logs are trimmed, but not where trims have to free
    /// disk space.
    pub(in crate::scenario) fn with_holds(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_HOLDS);
        let trims = self.clients.iter().flat_map(|client| &client.jobs).any(|job| matches!(job, Job::Trim { .. }));
        let has_retention = self.logs.iter().any(LogPlan::has_retention);
        let fills = self.faults.iter().any(|fault| fault.kind == Kind::DiskFull);
        if !(trims || has_retention) || fills || chance.random_range(0..ONE_IN_HELD) > 0 {
            return self;
        }
        let logs = self.logs.len();
        for client in &mut self.clients {
            let pause_ms = *[20, 100, 300].choose(&mut chance).expect("not empty");
            client.jobs.push(Job::Hold { log: chance.random_range(0..logs), pause_ms });
        }
        self
    }

    /// Adds checkpoints and resync sessions to some scenarios, on a log that is trimmed if there is one.
    /// In a quarter of them, chunks rot instead of any other loss of a copy.
    pub(in crate::scenario) fn with_checkpoints(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_CHECKPOINTS);
        if chance.random_range(0..ONE_IN_CHECKPOINTED) > 0 {
            return self;
        }
        let mut jobs = self.clients.iter().flat_map(|client| &client.jobs);
        let trimmed = jobs.find_map(|job| if let Job::Trim { log, .. } = job { Some(*log) } else { None });
        let log = trimmed.or(self.logs.iter().position(LogPlan::has_retention)).unwrap_or(0);
        let keep = chance.random_range(1..=3);
        for client in self.clients.iter_mut().take(3) {
            let pause_ms = *[100, 500, 2_000].choose(&mut chance).expect("not empty");
            client.jobs.extend([Job::Checkpoints { log, keep, pause_ms }, Job::Resync { log, pause_ms }]);
        }
        self.settings.insert("server.background_read_bytes_per_second".to_owned(), 1 << 20);
        if self.logs[log].replicas >= 3 && chance.random_range(0..4) == 0 {
            let first = self.faults.iter().map(|fault| fault.number + 1).max().unwrap_or(0);
            self.faults.retain(|fault| !fault.kind.spoils());
            self.settings.insert("storage.scrub_interval_ms".to_owned(), 3_000);
            for number in first..first + 3 {
                let at_ms = chance.random_range(self.timing.chaos_ms / 4..self.timing.chaos_ms);
                let draw = chance.random();
                self.faults.push(FaultPlan { number, at_ms, kind: Kind::ChunkRot, lasts_ms: 1, draw });
            }
            self.faults.sort_by_key(|fault| fault.at_ms);
        }
        self
    }

    /// Adds clients with a replicated state machine on a log of their own to some scenarios.
    pub(in crate::scenario) fn with_replicas(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_REPLICAS);
        if chance.random_range(0..ONE_IN_REPLICATED) > 0 {
            return self;
        }
        let log = self.logs.len();
        let replicas = u32::try_from(self.nodes).map_or(SPARE, |nodes| nodes.min(SPARE));
        self.logs.push(LogPlan {
            exclusive: chance.random(),
            trim_to_checkpoint: chance.random_range(0..4) > 0,
            ..LogPlan::without_retention(REPLICATED.to_owned(), replicas)
        });
        // A heartbeat takes four messages, and is sent four times in a session timeout.
        let shortest_ms = 16 * (self.timing.latency_ms + self.timing.tick_ms);
        let session_ms = shortest_ms.max(*[400, 400, 700, 1_000, 1_500, 3_000].choose(&mut chance).expect("not empty"));
        let checkpoint_records = *[5, 15, 40].choose(&mut chance).expect("not empty");
        for _ in 0..chance.random_range(2..=3) {
            let any_rate: u32 = chance.random_range(920..=1_080);
            let plan = ReplicaPlan {
                session_ms,
                clock_permille: *[920, 920, 1_080, any_rate].choose(&mut chance).expect("not empty"),
                on_disk: chance.random_range(0..3) == 0,
                checkpoint_records,
                pause_ms: *[40, 100, 200].choose(&mut chance).expect("not empty"),
            };
            self.clients.push(ClientPlan { jobs: vec![Job::Replica { log, plan }] });
        }
        self.with_contested_leaderships(&mut chance, session_ms)
    }

    /// Silences candidates, mostly for longer than a session. The coordinators often change their leaders
    /// just then, while the candidate may still answer.
    fn with_contested_leaderships(mut self, chance: &mut StdRng, session_ms: u64) -> Self {
        let lone = self.faults.first().filter(|fault| matches!(fault.kind, Kind::SecondProcess | Kind::OldDisk));
        let first_ms = lone.map_or(0, |fault| fault.at_ms + fault.lasts_ms + QUIET_MS);
        let chaos_ms = self.timing.chaos_ms;
        let election_ms = self.settings["raft.election_timeout_max_ms"];
        // See `with_addresses_that_pass`.
        let crash = if self.has_another_cluster() { Kind::ClientPause } else { Kind::ClientCrash };
        let of_clients = [Kind::ClientPause, Kind::ClientPause, Kind::ClientCutOff, Kind::ClientCutOff, crash];
        let of_nodes = [Kind::LeaderTransferAll, Kind::LeaderTransferAll, Kind::Kill, Kind::IsolatedLeader];
        let mut planned = Vec::new();
        let mut at_ms = first_ms;
        while at_ms < chaos_ms {
            at_ms += chance.random_range(600..=1_800);
            let lasts_ms = session_ms * chance.random_range(1..=4_u64) / 2 + 300;
            if chance.random_range(0..6) > 0 {
                planned.push((*of_clients.choose(chance).expect("not empty"), at_ms, lasts_ms));
            }
            if chance.random_range(0..3) > 0 {
                let kind = *of_nodes.choose(chance).expect("not empty");
                planned.push((kind, at_ms + chance.random_range(0..=30_u64), election_ms + 200));
            }
            at_ms += lasts_ms;
        }
        if chance.random_range(0..5) == 0 {
            planned.push((Kind::Suspend, first_ms + chance.random_range(1..chaos_ms), election_ms));
        }
        for (kind, at_ms, lasts_ms) in planned {
            if at_ms < chaos_ms && self.nodes >= kind.least_nodes() {
                let number = self.next_fault();
                self.faults.push(FaultPlan { number, at_ms, lasts_ms, kind, draw: chance.random() });
            }
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }
}
