//! `quipu-bench takeover`: the time until a standby leads, and leaderships that outlive nodes.
//!
//! ```text
//!   all follow ─┬─ signal to the leading program and the node ─► another program leads ─► restart both
//!               └─ signal to the node ─► another node leads ─► restart, and more than one session
//! ```
//!
//! The node is the leader of the coordinator that stores the session of the leading program.

pub(super) mod candidate;
mod probe;
mod processes;

use std::io::Write as _;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quipu_admin::failure::Failure;
use quipu_cli::bench::{Latencies, progress_bar};
use quipu_output::{self as output, counted};
use quipu_protocol::{MIN_SESSION_MS, v1};
use quipu_sdk::{Client, ClientConfig, Environment, LogConfig, LogName, NodeId, Writers};
use rustix::process::Signal;
use serde_json::json;

use self::probe::Probe;
use self::processes::Candidates;
use super::cluster::{ClusterArguments, TIMEOUT, leader_of_all, restart};
use quipu::local_cluster::LocalCluster;

/// Pause between two checks of the cluster.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Time for which a new standby campaigns before the next signal.
const STANDBY_TIME: Duration = Duration::from_millis(100);

/// Measure how long a standby program takes to become the leader.
///
/// Starts three nodes with default settings on this machine, and programs that replicate a counter
/// and campaign. Each round sends a signal to the leading program, and to the node that leads the
/// coordinator of its session. It takes the time until the first proposal of another program has
/// returned, and starts both again.
///
/// With --kill node, only that node gets the signal. Each round takes the time until another node
/// leads the coordinator, and lasts for more than one session after that. The program has to keep
/// its leadership: otherwise the command exits with 1. --kill log-leader does the same with the
/// node that leads the log.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu-bench takeover
  quipu-bench takeover --kill node --rounds 100
  quipu-bench takeover --signal stop --rounds 5 --json")]
pub(crate) struct TakeoverArguments {
    /// Processes that get the signal.
    #[arg(long, value_enum, value_name = "PROCESSES", default_value_t = Victims::LeaderAndNode)]
    kill: Victims,
    /// Signal to these processes.
    #[arg(long, value_enum, default_value_t = Fault::Kill)]
    signal: Fault,
    /// Number of rounds, from 1 to 10000.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    rounds: u64,
    /// Session timeout of the programs in milliseconds, from 200 to 20000.
    #[arg(long, value_name = "MS", default_value_t = 400, value_parser = clap::value_parser!(u64).range(MIN_SESSION_MS..=20_000))]
    session_ms: u64,
    /// Number of programs, from 2 to 16.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(2..=16))]
    candidates: u16,
    #[command(flatten)]
    cluster: ClusterArguments,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Victims {
    /// The leading program, and the node that leads the coordinator of its session.
    LeaderAndNode,
    /// Only that node.
    Node,
    /// Only the node that leads the log.
    LogLeader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// The process crashes, and its connections are closed.
    Kill,
    /// The process is silent, like a machine without power or network.
    Stop,
}

impl Fault {
    /// The signal and its name.
    const fn signal(self) -> (Signal, &'static str) {
        match self {
            Self::Kill => (Signal::KILL, "SIGKILL"),
            Self::Stop => (Signal::STOP, "SIGSTOP"),
        }
    }
}

/// Results of all rounds.
struct Measured {
    /// Times from the signal until another program leads, or another node if no program gets it.
    waits: Latencies,
    /// Number of rounds in which the node has led the log too.
    log_leaders: u64,
    /// Number of writer epochs that were acquired after the first signal.
    changes: u64,
}

pub(super) async fn run(arguments: TakeoverArguments, environment: &Environment) -> Result<(), Failure> {
    let measuring = async |cluster: LocalCluster| {
        // Boxed, since the compiler limits the depth of nested futures.
        let measured = Box::pin(measure(&arguments, cluster, environment)).await?;
        let printed = print(&arguments, &measured);
        if arguments.kill != Victims::LeaderAndNode && measured.changes > 0 {
            let changes = counted(measured.changes, "time", "times");
            return Err(Failure::Refused(format!("the leadership has changed {changes} although no program failed")));
        }
        Ok(printed)
    };
    Ok(arguments.cluster.run(environment, measuring).await??)
}

async fn measure(
    arguments: &TakeoverArguments,
    cluster: LocalCluster,
    environment: &Environment,
) -> Result<Measured, Failure> {
    let (clock, mut bench) = (&environment.clock, Bench::start(arguments, cluster, environment).await?);
    let first = clock.timeout(TIMEOUT, bench.settle()).await;
    let first = first.map_err(|_| Failure::Refused(format!("no program has led within {TIMEOUT:?}")))??;
    let (mut waits, mut log_leaders, mut leaders) = (Latencies::new()?, 0, first);
    let bar = progress_bar(arguments.rounds, "rounds");
    for round in 1..=arguments.rounds {
        log_leaders += u64::from(arguments.kill == Victims::LogLeader || leaders.of_log == leaders.of_coordinator);
        let ended = clock.timeout(TIMEOUT, bench.round(leaders)).await;
        let (wait, next) =
            ended.map_err(|_| Failure::Refused(format!("round {round} did not end within {TIMEOUT:?}")))??;
        waits.record(wait);
        leaders = next;
        bar.inc(1);
    }
    bar.finish_and_clear();
    bench.candidates.kill().await?;
    bench.cluster.stop(Duration::ZERO).await?;
    Ok(Measured { waits, log_leaders, changes: leaders.epoch - first.epoch })
}

fn print(arguments: &TakeoverArguments, measured: &Measured) -> std::io::Result<()> {
    let Measured { waits, log_leaders, changes } = measured;
    let ((_, signal), session_ms) = (arguments.signal.signal(), arguments.session_ms);
    let (kill, key, victims, label) = match arguments.kill {
        Victims::LeaderAndNode => {
            ("leader-and-node", "takeover_ms", "the leading program and its coordinator's leader", "takeover")
        }
        Victims::Node => ("node", "election_ms", "the leader of the leading program's coordinator", "node's election"),
        Victims::LogLeader => ("log-leader", "election_ms", "the node that leads the log", "node's election"),
    };
    if arguments.json {
        let mut result = json!({
            "kill": kill,
            "signal": signal,
            "session_ms": session_ms,
            "candidates": arguments.candidates,
            "rounds": waits.count(),
            "rounds_with_log_leader": log_leaders,
            "leadership_changes": changes,
        });
        result[key] = waits.as_json();
        return output::print_json(&result);
    }
    let [best, median, worst] = [0.0, 50.0, 100.0].map(|percent| waits.milliseconds(percent));
    let (rounds, mut output) = (counted(waits.count(), "round", "rounds"), output::for_people());
    writeln!(output, "{signal} to {victims}, sessions of {session_ms} ms, {rounds}")?;
    writeln!(output, "  {label:<20} median {median:.0} ms  best {best:.0} ms  worst {worst:.0} ms")?;
    writeln!(output, "  leadership changes   {changes}")?;
    writeln!(output, "  the node led the log in {}", counted(*log_leaders, "round", "rounds"))
}

/// Leaders at a moment at which all nodes and all programs follow them.
#[derive(Clone, Copy)]
struct Leaders {
    /// Writer epoch and session of the leading program.
    epoch: u64,
    session: v1::WriterSessionId,
    of_coordinator: NodeId,
    of_log: NodeId,
}

/// A running cluster and its candidates.
struct Bench<'a> {
    arguments: &'a TakeoverArguments,
    environment: &'a Environment,
    candidates: Candidates,
    cluster: LocalCluster,
    client: Client,
    probe: Probe,
    log: LogName,
}

impl<'a> Bench<'a> {
    async fn start(
        arguments: &'a TakeoverArguments,
        cluster: LocalCluster,
        environment: &'a Environment,
    ) -> Result<Self, Failure> {
        let client = Client::new(ClientConfig::new(cluster.addresses()), environment.clone())?;
        let log: LogName = "bench".parse()?;
        client.create_log(&log, LogConfig::default().writers(Writers::Exclusive)).await?;
        let mut candidates = Candidates::new(log.clone(), arguments.session_ms, cluster.addresses());
        for _ in 0..arguments.candidates {
            candidates.start()?;
        }
        let probe = Probe::new(&cluster, environment)?;
        Ok(Self { arguments, environment, candidates, cluster, client, probe, log })
    }

    /// Returns the round's time, and the leaders after it.
    async fn round(&mut self, leaders: Leaders) -> Result<(Duration, Leaders), Failure> {
        let wait = match self.arguments.kill {
            Victims::LeaderAndNode => self.fail_leader_and_node(leaders.of_coordinator).await?,
            Victims::Node => self.fail_node(leaders.of_coordinator, leaders.session).await?,
            Victims::LogLeader => self.fail_node(leaders.of_log, leaders.session).await?,
        };
        Ok((wait, self.settle().await?))
    }

    /// Returns the time until another program leads.
    async fn fail_leader_and_node(&mut self, node: NodeId) -> Result<Duration, Failure> {
        let (environment, (signal, _)) = (self.environment, self.arguments.signal.signal());
        let (leader, signalled) = (self.candidates.remove_leader(), environment.clock.monotonic());
        leader.signal(signal)?;
        self.cluster.signal(node, signal)?;
        while !self.candidates.have_leader() {
            self.candidates.receive().await?;
        }
        let takeover = environment.clock.monotonic().saturating_sub(signalled);
        leader.kill().await?;
        restart(&mut self.cluster, node).await?;
        self.candidates.start()?;
        self.settle().await?;
        environment.clock.sleep(STANDBY_TIME).await;
        Ok(takeover)
    }

    /// Returns the time until another node leads the coordinator, and the log if that is the subject.
    async fn fail_node(&mut self, node: NodeId, session: v1::WriterSessionId) -> Result<Duration, Failure> {
        let (environment, fault) = (self.environment, self.arguments.signal);
        let (clock, signalled) = (&environment.clock, environment.clock.monotonic());
        self.cluster.signal(node, fault.signal().0)?;
        while !self.probe.has_successor(node, session).await {
            clock.sleep(CHECK_INTERVAL).await;
        }
        if self.arguments.kill == Victims::LogLeader {
            self.client.barrier(&self.log).await?;
        }
        let election = clock.monotonic().saturating_sub(signalled);
        // The new leader expires a session without heartbeats after one timeout.
        let expiry = clock.sleep(Duration::from_millis(self.arguments.session_ms * 5 / 4));
        if fault == Fault::Stop {
            // The restart would close the connections of the silent node.
            expiry.await;
            restart(&mut self.cluster, node).await?;
        } else {
            let ((), restarted) = tokio::join!(expiry, restart(&mut self.cluster, node));
            restarted?;
        }
        Ok(election)
    }

    /// Waits until all nodes and all programs follow their leaders.
    async fn settle(&mut self) -> Result<Leaders, Failure> {
        loop {
            if let Some(of_log) = leader_of_all(&self.client, &self.log).await?
                && let Some(leaders) = self.leaders(of_log).await
            {
                return Ok(leaders);
            }
            if let Ok(received) = self.environment.clock.timeout(CHECK_INTERVAL, self.candidates.receive()).await {
                received?;
            }
        }
    }

    async fn leaders(&self, of_log: NodeId) -> Option<Leaders> {
        let lease = self.probe.lease(of_log, &self.log).await?;
        let session = lease.session.filter(|_| self.candidates.are_led_under(lease.epoch))?;
        let of_coordinator = self.probe.coordinator_leader(session).await?;
        Some(Leaders { epoch: lease.epoch, session, of_coordinator, of_log })
    }
}
