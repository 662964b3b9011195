//! Steps of the demo, in order. Each changes the cluster, waits for the effect, and reports it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quipu_admin::failure::Failure;
use quipu_output::{counted, grouped};
use quipu_sdk::{Client, ClientConfig, Environment, LogConfig, LogName, NodeId, NodePhase, ProducerConfig};

use super::appending::Appending;
use super::comparing::compare;
use super::input::Input;
use super::report::{Report, megabytes, seconds};
use super::watching::{Resync, Watcher};
use quipu::local_cluster::{LocalCluster, LocalClusterConfig, Transport, free_ports};

const NODES: u16 = 3;
/// The node that is removed.
const LEAVING: NodeId = NodeId::new(1);
const LOG: &str = "demo";
/// Largest batch of the log, in bytes.
pub(super) const MAX_BATCH_BYTES: u32 = 4 << 20;
/// Size of a journal segment. It is small, so that three nodes on one disk need little space.
const SEGMENT_BYTES: u32 = 32 << 20;
/// Percentage of the input that is sent before the leader is killed.
const KILL_AT_PERCENT: u64 = 40;
/// Time limit for the start of a node.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster, the input, and the output.
pub(super) struct Scenario {
    environment: Environment,
    input: Input,
    cluster: LocalCluster,
    client: Client,
    log: LogName,
    report: Report,
}

/// Facts about the killed leader, for the summary.
struct Killed {
    node: NodeId,
    /// Number of appends that were in flight at the kill.
    in_flight: u64,
    /// Time for which the log had no leader.
    leaderless: Duration,
}

impl Scenario {
    /// Prepares the cluster, without starting its nodes.
    pub(super) async fn new(
        input: Input,
        directory: PathBuf,
        base_port: Option<u16>,
        environment: Environment,
        report: Report,
    ) -> Result<Self, Failure> {
        let base_port = match base_port {
            Some(port) => port,
            None => free_ports(NODES + 1, &environment).await?,
        };
        let program = std::env::current_exe().map_err(|error| Failure::system("find the quipu binary", &error))?;
        let config = LocalClusterConfig {
            program,
            nodes: NODES,
            data_directory: directory,
            base_port,
            base_http_port: None,
            transport: Transport::Plaintext,
            arguments: vec![format!("--set=journal.segment_bytes={SEGMENT_BYTES}")],
        };
        let cluster = LocalCluster::new(config, environment.clone())?;
        let client = Client::new(ClientConfig::new(cluster.addresses()), environment.clone())?;
        Ok(Self { environment, input, cluster, client, log: LOG.parse()?, report })
    }

    pub(super) async fn run(mut self) -> Result<(), Failure> {
        self.start().await?;
        let killed = self.append_and_kill().await?;
        self.restart(killed.node).await?;
        self.lose_a_disk(killed.node).await?;
        self.replace_a_node().await?;
        self.compare_every_copy().await?;
        self.cluster.stop(STOP_TIMEOUT).await?;

        let lines = grouped(self.input.lines);
        let bytes = megabytes(self.input.bytes);
        let in_flight = counted(killed.in_flight, "append", "appends");
        let checked = [
            format!("all {lines} lines were acknowledged: fsynced by two nodes of three"),
            format!("the leader was killed with {in_flight} in flight"),
            format!("the log was without a leader for {}", seconds(killed.leaderless)),
            "a node that lost its disk has copied the log, under a new replica id".to_owned(),
            format!("a new node has taken the place of node {LEAVING}"),
            format!("the copy on each node has the {lines} lines ({bytes}) once, in order, byte for byte"),
        ];
        self.report.summary("What was checked", &checked);
        Ok(())
    }

    async fn start(&mut self) -> Result<(), Failure> {
        self.report.step("Three nodes start, each a process with a data directory of its own");
        let started = self.now();
        for node in self.cluster.nodes() {
            let pid = self.cluster.start(node)?;
            self.report.info(format_args!("node {node}  pid {pid}  {}", self.cluster.address(node)));
        }
        for node in self.cluster.nodes() {
            self.cluster.wait_until_serving(node, START_TIMEOUT).await?;
        }
        self.report.success(format_args!("all nodes serve after {}", self.since(started)));

        let config = LogConfig::default().replicas(Some(NODES.into())).max_batch_bytes(MAX_BATCH_BYTES);
        self.client.create_log(&self.log, config).await?;
        let (leader, term) = self.watcher().leader_other_than(None).await?;
        let text = format!("log {LOG:?} is created with a replica on each node; node {leader} leads it in term {term}");
        self.report.success(text);
        Ok(())
    }

    /// Appends the whole input, kills the leader after [`KILL_AT_PERCENT`] of it, and measures the time without a
    /// leader.
    async fn append_and_kill(&mut self) -> Result<Killed, Failure> {
        self.report.step("Every line is appended, and the leader is killed meanwhile");
        let started = self.now();
        let (leader, _) = self.watcher().leader_other_than(None).await?;
        let pid = self.cluster.pid(leader).unwrap_or_default();
        let producer = self.client.producer(&self.log, ProducerConfig::default())?;
        let bar = Report::bar(self.input.lines, "lines acknowledged");
        let mut appending = Appending::new(&self.input, &producer, &self.environment, bar.clone()).await?;
        let window = counted(appending.max_in_flight() as u64, "append", "appends");
        self.report.info(format_args!("one producer keeps {window} in flight"));

        appending.send_until(self.input.lines * KILL_AT_PERCENT / 100).await?;
        // Resets the measurement, so that it covers only the time from the kill on.
        appending.take_longest_silence();
        let acknowledged = appending.acknowledged();
        let in_flight = appending.in_flight() as u64;
        let killed_at = self.environment.clock.monotonic();
        self.cluster.kill(leader).await?;
        let lines = counted(acknowledged, "line", "lines");
        let appends = counted(in_flight, "append", "appends");
        let text = format!("SIGKILL to node {leader} (pid {pid}), {lines} acknowledged, {appends} in flight");
        bar.suspend(|| self.report.fault(text));

        let watcher = Watcher { client: &self.client, log: &self.log, environment: &self.environment };
        let clock = &self.environment.clock;
        let elected = async {
            let elected = watcher.leader_other_than(Some(leader)).await?;
            Ok::<_, Failure>((elected, clock.monotonic().saturating_sub(killed_at)))
        };
        let appended = async {
            appending.finish().await?;
            Ok(appending.take_longest_silence())
        };
        let ((elected, reported_after), silence) = tokio::try_join!(elected, appended)?;
        bar.finish_and_clear();
        producer.close().await?;

        // There was a leader at the latest when a node reported it, or when an append was
        // acknowledged again.
        let leaderless = if in_flight > 0 { reported_after.min(silence) } else { reported_after };
        let (new_leader, term) = elected;
        let without = seconds(leaderless);
        self.report.success(format_args!("node {new_leader} leads in term {term}; there was no leader for {without}"));
        let lines = self.input.lines;
        let took = self.since(started);
        self.report.success(format_args!(
            "all {} lines are acknowledged, at offsets 0..{lines}, after {took}",
            grouped(lines)
        ));
        Ok(Killed { node: leader, in_flight, leaderless })
    }

    async fn restart(&mut self, node: NodeId) -> Result<(), Failure> {
        self.report.step(format_args!("Node {node} is started again, with its data"));
        let started = self.now();
        let pid = self.cluster.start(node)?;
        self.cluster.wait_until_serving(node, START_TIMEOUT).await?;
        let took = self.since(started);
        self.report.info(format_args!("pid {pid}; it serves after {took}"));
        self.watcher().caught_up(node).await?;
        let took = self.since(started);
        self.report.success(format_args!("it has every record after {took}"));
        Ok(())
    }

    /// Deletes the data of a node that was not killed yet and does not lead.
    async fn lose_a_disk(&mut self, killed: NodeId) -> Result<(), Failure> {
        let (leader, _) = self.watcher().leader_other_than(None).await?;
        let nodes = self.cluster.nodes();
        let victim = nodes.into_iter().find(|&node| node != leader && node != killed).unwrap_or(killed);
        self.report.step(format_args!("Node {victim} loses its disk"));
        let lost = self.watcher().replica_on(victim).await?;
        let directory = self.cluster.data_directory(victim);
        let pid = self.cluster.pid(victim).unwrap_or_default();
        self.cluster.kill(victim).await?;
        let bytes = megabytes(size_of(&directory));
        std::fs::remove_dir_all(&directory)
            .map_err(|error| Failure::system(format_args!("delete {}", directory.display()), &error))?;
        self.report
            .fault(format_args!("SIGKILL to node {victim} (pid {pid}), and its data directory ({bytes}) is deleted"));

        let started = self.now();
        let pid = self.cluster.start(victim)?;
        self.report.info(format_args!("started again without data, as pid {pid}"));
        self.report.info("the cluster first makes sure that the former disk stays silent, for 4 s");
        let bar = Report::bar(self.input.lines, "records resynced");
        let environment = &self.environment;
        let report = &mut self.report;
        let watcher = Watcher { client: &self.client, log: &self.log, environment };
        let since = || seconds(environment.clock.monotonic().saturating_sub(started));
        let on_stage = |progress, replica| {
            let text = match progress {
                Resync::Learns => {
                    format!("it joins as replica {replica} (it was {lost}), and copies the log")
                }
                Resync::CaughtUp => format!("replica {replica} has every record after {}", since()),
                Resync::Votes => format!("replica {replica} has every record and votes after {}", since()),
            };
            bar.suspend(|| report.info(text));
        };
        let resynced = watcher.resynced(victim, lost, &bar, on_stage);
        let serves = async { self.cluster.wait_until_serving(victim, START_TIMEOUT).await.map_err(Failure::from) };
        tokio::try_join!(resynced, serves)?;
        bar.finish_and_clear();
        let records = counted(self.input.lines, "record", "records");
        let took = self.since(started);
        self.report.success(format_args!("{records} resynced, and replica {lost} removed, after {took}"));
        Ok(())
    }

    async fn replace_a_node(&mut self) -> Result<(), Failure> {
        let node = self.cluster.add_node();
        self.report.step(format_args!("Node {node} joins, and node {LEAVING} is drained and removed"));
        let started = self.now();
        let pid = self.cluster.start(node)?;
        self.cluster.wait_until_serving(node, START_TIMEOUT).await?;
        let took = self.since(started);
        self.report.info(format_args!("node {node}  pid {pid}  {}  serves after {took}", self.cluster.address(node)));

        let started = self.now();
        self.client.placement().drain(LEAVING).await?;
        self.watcher().caught_up(node).await?;
        self.watcher().phase(LEAVING, Some(NodePhase::Drained)).await?;
        let took = self.since(started);
        self.report
            .success(format_args!("node {LEAVING} is drained after {took}: node {node} has its replica and its vote"));

        self.client.placement().remove(LEAVING, None).await?;
        self.watcher().phase(LEAVING, None).await?;
        self.report.success(format_args!("node {LEAVING} is removed"));
        Ok(())
    }

    async fn compare_every_copy(&mut self) -> Result<(), Failure> {
        self.report.step("The copy on each node is compared with the input, byte for byte");
        for node in self.cluster.nodes().into_iter().filter(|node| *node != LEAVING) {
            self.watcher().caught_up(node).await?;
            let bar = Report::bar(self.input.lines, "records compared");
            compare(&self.client, &self.log, node, &self.input, &bar).await?;
            bar.finish_and_clear();
            let records = counted(self.input.lines, "record", "records");
            let bytes = grouped(self.input.bytes);
            self.report.success(format_args!("node {node}: {records}, {bytes} bytes, equal"));
        }
        Ok(())
    }

    fn watcher(&self) -> Watcher<'_> {
        Watcher { client: &self.client, log: &self.log, environment: &self.environment }
    }

    fn now(&self) -> Duration {
        self.environment.clock.monotonic()
    }

    fn since(&self, start: Duration) -> String {
        seconds(self.now().saturating_sub(start))
    }
}

/// Returns the size of all readable files under `directory`, in bytes.
fn size_of(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => size_of(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    sizes.sum()
}
