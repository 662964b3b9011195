//! Prints the calls of five clients to three nodes under faults, for tests/porcupine to judge.
//!
//! Each round has a log of its own and one fault. Usage: `record_history [ROUNDS]`.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the history is the output")]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::{join, join_all};
use quipu_sdk::{
    AppendError, Client, ClientConfig, Environment, LogName, Offset, Producer, ProducerConfig, ReadError, ReadFrom,
    ReaderConfig, Record,
};
use quipu_tests::{Cluster, Hosts, LossyDisk, eventually};

/// Appends that have to be acknowledged before, during and after each fault.
const APPENDS: u64 = 100;
/// Pause between two calls of a client.
const PAUSE: Duration = Duration::from_millis(3);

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
}

#[tokio::main]
async fn main() {
    use Fault::{IsolateLeader, KillLeader, LosePower, MuteLeader, PauseLeader};
    use Role::{Appends, AppendsAtTheEnd, Reads};
    if !(Hosts::can_be_made() && LossyDisk::can_be_mounted()) {
        eprintln!("partitions and power loss need root, iproute2 and /dev/fuse");
        std::process::exit(2);
    }
    let rounds = std::env::args().nth(1).map_or(10, |argument| argument.parse().expect("a number of rounds"));
    let (cluster, environment) =
        (&Cluster::of(3).on_hosts().on_lossy_disk(2 << 30).start().await, &quipu_sdk::system::environment());
    for (number, fault) in
        (1..=rounds).zip([IsolateLeader, KillLeader, PauseLeader, LosePower, MuteLeader].iter().cycle())
    {
        eprintln!("round {number} of {rounds}: {fault:?}");
        let log = cluster.create(&format!("{number}-{fault:?}")).await;
        let round = Round { cluster, environment, log, acknowledged: 0.into(), is_over: false.into() };
        let clients = (0..)
            .zip([Appends, AppendsAtTheEnd, AppendsAtTheEnd, Reads, Reads])
            .map(|(number, role)| round.work(number, role));
        Box::pin(join(round.strike(*fault), join_all(clients))).await;
        eventually("the whole log is read", async || {
            round.read(0, cluster.client(), 0).await.map_err(|error| error.to_string())
        })
        .await;
    }
}

impl Round<'_> {
    async fn strike(&self, fault: Fault) {
        self.progress().await;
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
        self.progress().await;
        self.is_over.store(true, SeqCst);
    }

    async fn progress(&self) {
        let goal = self.acknowledged.load(SeqCst) + APPENDS;
        let is_reached =
            async || (self.acknowledged.load(SeqCst) >= goal).then_some(()).ok_or_else(|| format!("fewer than {goal}"));
        eventually("appends are acknowledged", is_reached).await;
    }

    async fn work(&self, number: u64, role: Role) {
        let config = ClientConfig::new(self.cluster.bootstrap().split(',')).request_timeout(Duration::from_secs(1));
        let client = Client::new(config, self.environment.clone()).expect("a good configuration");
        // One client gives up early, which leaves outcomes unknown.
        let config = ProducerConfig::default().delivery_timeout(Duration::from_secs(if number == 1 { 1 } else { 30 }));
        let (producer, mut end) = (client.producer(&self.log, config).expect("a good configuration"), 0_u64);
        for value in (0_u64..).map(|count| format!("{number}.{count}")).take_while(|_| !self.is_over.load(SeqCst)) {
            if role != Role::Appends {
                end = self.read(number, &client, end.saturating_sub(2)).await.unwrap_or(end);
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
        let answer = match answer {
            Ok(range) => format!("ok {}", range.start().get()),
            Err(AppendError::OffsetMismatch { end, .. }) => format!("mismatch {}", end.get()),
            Err(error) if error.has_no_side_effects() => "failed".to_owned(),
            Err(_) => "unknown".to_owned(),
        };
        println!("{} {number} {began} {} {call} -> {answer}", self.log, self.now());
    }

    /// Reads up to the end, and returns that. A read that fails has no effect, and is left out.
    async fn read(&self, number: u64, client: &Client, from: u64) -> Result<u64, ReadError> {
        let (began, mut values) = (self.now(), Vec::new());
        let config = ReaderConfig::default().from(ReadFrom::Offset(Offset::new(from)));
        let mut reader = client.reader(&self.log, config).expect("a good configuration");
        while let Some(record) = reader.next().await? {
            values.push(String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned());
        }
        println!("{} {number} {began} {} read {from} -> ok {}", self.log, self.now(), values.join(" "));
        Ok(from + values.len() as u64)
    }

    fn now(&self) -> u128 {
        self.environment.clock.monotonic().as_nanos()
    }
}
