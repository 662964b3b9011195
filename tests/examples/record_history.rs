//! Prints the calls of five clients to three nodes under faults, for tests/porcupine to judge.
//!
//! Each round has a log of its own and one fault. Usage: `record_history [ROUNDS]`.
//!
//! `record_history upgrade` has one round, in which the nodes are upgraded, rolled back, upgraded and finalized. It
//! fails if a client gets any error, or waits longer than [`MAX_WAIT_IN_UPGRADE`].
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the history is the output")]

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::{join, join_all};
use quipu_sdk::{
    AppendError, Client, ClientConfig, Environment, LogName, Offset, Producer, ProducerConfig, ReadError, ReadFrom,
    ReaderConfig, Record,
};
use quipu_tests::{Build, Cluster, Hosts, LossyDisk, eventually};

/// Appends that have to be acknowledged before, during and after each fault.
const APPENDS: u64 = 100;
/// Pause between two calls of a client.
const PAUSE: Duration = Duration::from_millis(3);
/// Longest time that a call may take during an upgrade.
const MAX_WAIT_IN_UPGRADE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Fault {
    IsolateLeader,
    KillLeader,
    PauseLeader,
    LosePower,
    MuteLeader,
}

/// Readers do not append, so that nothing tells them to leave a deposed leader.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Appends,
    AppendsAtTheEnd,
    Reads,
}

struct Round<'a> {
    cluster: &'a Cluster,
    environment: &'a Environment,
    log: LogName,
    acknowledged: AtomicU64,
    is_over: AtomicBool,
    /// True if the clients give up after a second, which leaves outcomes unknown.
    is_impatient: bool,
    /// Number of calls that have failed. A condition that does not hold is an answer, and no failure.
    errors: AtomicU64,
    longest_call_us: AtomicU64,
}

#[tokio::main]
async fn main() -> ExitCode {
    let environment = &quipu_sdk::system::environment();
    match std::env::args().nth(1).as_deref() {
        Some("upgrade") => Box::pin(record_upgrade(environment)).await,
        rounds => {
            let rounds = rounds.map_or(10, |rounds| rounds.parse().expect("a number of rounds"));
            Box::pin(record_faults(rounds, environment)).await
        }
    }
}

async fn record_faults(rounds: u64, environment: &Environment) -> ExitCode {
    use Fault::{IsolateLeader, KillLeader, LosePower, MuteLeader, PauseLeader};
    if !(Hosts::can_be_made() && LossyDisk::can_be_mounted()) {
        eprintln!("partitions and power loss need root, iproute2 and /dev/fuse");
        return ExitCode::from(2);
    }
    let cluster = &Cluster::of(3).on_hosts().on_lossy_disk(2 << 30).start().await;
    let faults = [IsolateLeader, KillLeader, PauseLeader, LosePower, MuteLeader].into_iter().cycle();
    for (number, fault) in (1..=rounds).zip(faults) {
        eprintln!("round {number} of {rounds}: {fault:?}");
        let round = Round::new(cluster, environment, &format!("{number}-{fault:?}")).await;
        Box::pin(round.work_during(round.strike(fault))).await;
    }
    ExitCode::SUCCESS
}

async fn record_upgrade(environment: &Environment) -> ExitCode {
    let cluster = &Cluster::of(3).as_in_production().prepare();
    for node in cluster.nodes() {
        node.install(&Build::former());
    }
    cluster.start_all().await;
    let round = Round { is_impatient: false, ..Round::new(cluster, environment, "upgrade").await };
    Box::pin(round.work_during(round.upgrade())).await;

    let errors = round.errors.load(SeqCst);
    let longest = Duration::from_micros(round.longest_call_us.load(SeqCst));
    eprintln!("{} appends, {errors} errors; the longest call took {longest:.2?}", round.acknowledged.load(SeqCst));
    if errors == 0 && longest <= MAX_WAIT_IN_UPGRADE { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl<'a> Round<'a> {
    async fn new(cluster: &'a Cluster, environment: &'a Environment, log: &str) -> Self {
        Self {
            cluster,
            environment,
            log: cluster.create(log).await,
            acknowledged: 0.into(),
            is_over: false.into(),
            is_impatient: true,
            errors: 0.into(),
            longest_call_us: 0.into(),
        }
    }

    /// Lets the clients work until the `events` are over, and then reads the whole log.
    async fn work_during(&self, events: impl Future<Output = ()>) {
        use Role::{Appends, AppendsAtTheEnd, Reads};
        let roles = [Appends, AppendsAtTheEnd, AppendsAtTheEnd, Reads, Reads];
        let clients = (0..).zip(roles).map(|(number, role)| self.work(number, role));
        let events = async {
            self.progress().await;
            events.await;
            self.progress().await;
            self.is_over.store(true, SeqCst);
        };
        join(events, join_all(clients)).await;
        let read_all = async || self.read(0, self.cluster.client(), 0).await.map_err(|error| error.to_string());
        eventually("the whole log is read", read_all).await;
    }

    /// Replaces the build of each node three times, and finalizes the upgrade.
    async fn upgrade(&self) {
        let (former, next) = (Build::former(), Build::next());
        for (step, build) in [("upgraded", &next), ("rolled back", &former), ("upgraded", &next)] {
            for node in self.cluster.nodes() {
                self.cluster.restarts_with(node, build).await;
                eprintln!("node {} is {step}", node.id());
                self.progress().await;
            }
        }
        let finalized = self.cluster.client().finalize_upgrade(next.highest_level()).await.expect("all nodes have it");
        assert!(finalized.changed && finalized.unconfirmed.is_empty(), "{finalized:?}");
        eprintln!("the cluster has level {}", finalized.level);
    }

    async fn strike(&self, fault: Fault) {
        let (cluster, leader) = (self.cluster, self.cluster.leader_of(self.log.as_str()).await);
        let mut cut = None;
        match fault {
            Fault::IsolateLeader => cut = Some(cluster.hosts().cut_off(leader.id())),
            Fault::MuteLeader => cut = Some(cluster.hosts().lose_outgoing(leader.id())),
            Fault::KillLeader => _ = leader.kill(),
            Fault::PauseLeader => _ = leader.pause(),
            Fault::LosePower => {
                cluster.lose_power();
                cluster.start_all().await;
            }
        }
        self.progress().await;
        drop(cut);
        if leader.runs() {
            leader.goes_on();
        }
        cluster.start_all().await;
    }

    async fn progress(&self) {
        let goal = self.acknowledged.load(SeqCst) + APPENDS;
        let is_reached =
            async || (self.acknowledged.load(SeqCst) >= goal).then_some(()).ok_or_else(|| format!("fewer than {goal}"));
        eventually("appends are acknowledged", is_reached).await;
    }

    async fn work(&self, number: u64, role: Role) {
        let timeout = |is_impatient| Duration::from_secs(if is_impatient { 1 } else { 30 });
        let config = ClientConfig::new(self.cluster.bootstrap().split(',')).request_timeout(timeout(self.is_impatient));
        let client = Client::new(config, self.environment.clone()).expect("a good configuration");
        // Only one client gives up its appends early.
        let config = ProducerConfig::default().delivery_timeout(timeout(self.is_impatient && number == 1));
        let (producer, mut end) = (client.producer(&self.log, config).expect("a good configuration"), 0_u64);
        for value in (0_u64..).map(|count| format!("{number}.{count}")).take_while(|_| !self.is_over.load(SeqCst)) {
            if role != Role::Appends {
                match self.read(number, &client, end.saturating_sub(2)).await {
                    Ok(read_end) => end = read_end,
                    Err(error) => self.count_error(&error),
                }
            }
            if role != Role::Reads {
                self.append(number, &producer, (role == Role::AppendsAtTheEnd).then_some(end), &value).await;
            }
            self.environment.clock.sleep(PAUSE).await;
        }
    }

    async fn append(&self, number: u64, producer: &Producer, expected: Option<u64>, value: &str) {
        let record = Record {
            timestamp: self.environment.clock.wall(),
            key: None,
            value: Some(value.to_owned().into()),
            headers: Vec::new(),
        };
        let began = self.now();
        let (call, answer) = match expected {
            Some(end) => (format!("append-at {end} {value}"), producer.append_at(Offset::new(end), vec![record]).await),
            None => (format!("append {value}"), producer.append(vec![record]).await),
        };
        self.acknowledged.fetch_add(answer.is_ok().into(), SeqCst);
        if let Err(error) = &answer
            && !matches!(error, AppendError::OffsetMismatch { .. })
        {
            self.count_error(error);
        }
        let answer = match answer {
            Ok(range) => format!("ok {}", range.start().get()),
            Err(AppendError::OffsetMismatch { end, .. }) => format!("mismatch {}", end.get()),
            Err(error) if error.has_no_side_effects() => "failed".to_owned(),
            Err(_) => "unknown".to_owned(),
        };
        println!("{} {number} {began} {} {call} -> {answer}", self.log, self.end_call(began));
    }

    /// Reads up to the end, and returns that. A read that fails has no effect, and is left out.
    async fn read(&self, number: u64, client: &Client, from: u64) -> Result<u64, ReadError> {
        let (began, mut values) = (self.now(), Vec::new());
        let config = ReaderConfig::default().from(ReadFrom::Offset(Offset::new(from)));
        let mut reader = client.reader(&self.log, config).expect("a good configuration");
        while let Some(record) = reader.next().await? {
            values.push(String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned());
        }
        println!("{} {number} {began} {} read {from} -> ok {}", self.log, self.end_call(began), values.join(" "));
        Ok(from + values.len() as u64)
    }

    fn count_error(&self, error: &dyn std::error::Error) {
        self.errors.fetch_add(1, SeqCst);
        if !self.is_impatient {
            eprintln!("a call has failed: {error}");
        }
    }

    /// Records the duration of a call that has ended now, and returns that time.
    fn end_call(&self, began: u128) -> u128 {
        let now = self.now();
        self.longest_call_us.fetch_max(u64::try_from((now - began) / 1_000).unwrap_or(u64::MAX), SeqCst);
        now
    }

    fn now(&self) -> u128 {
        self.environment.clock.monotonic().as_nanos()
    }
}
