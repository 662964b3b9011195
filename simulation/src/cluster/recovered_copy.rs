//! A backup that is restored beside its running cluster, on a host of its own.
//!
//! ```text
//!   snapshot of a node's disk ─▶ twice: recover ─▶ start ─▶ for each log: read, fence, append, delete
//!                                                         └▶ create a log
//! ```
//!
//! The host reaches all nodes. If one of its changes reached them, the checks of their history would
//! fail. Its own logs have to end where the recovery left them, whatever the nodes do meanwhile.

use std::error::Error;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::{ClusterId, NodeId};
use quipu_sdk::{
    Client, ClientConfig, Divergence, LogConfig, LogName, Offset, OnTrimmed, Position, ProducerConfig, ReadError,
    ReadFrom, ReadRecord, ReaderConfig, Record,
};
use quipu_server::config::{ConfigError, Draft, ServerConfig};
use quipu_server::{LogCopy, RecoveryMode, Server};
use quipu_storage::{Disk, MemoryDisk};

use super::{Cluster, PORT, plain_surroundings, with_settings};
use crate::environment::Host;
use crate::environment::clock::now;
use crate::environment::tls::Identity;
use crate::fault_kind::Kind;
use crate::recorder::Recorder;
use crate::scenario::Scenario;
use crate::violation::Violation;

const HOST: &str = "recovered-copy";
/// Random stream of its node. That of its client follows.
const STREAM: u64 = 1 << 37;
/// Number of times that the backup is restored.
const RESTORATIONS: u16 = 2;

/// The host on which a backup is restored.
pub(crate) struct RecoveredCopy {
    /// The node whose disk is copied.
    pub(crate) node: u64,
    host: Host,
    client: Host,
    /// Address and configuration of each restoration.
    configs: Vec<(String, ServerConfig)>,
    recorder: Recorder,
    state: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    backup: Option<MemoryDisk>,
    is_started: bool,
    is_running: bool,
    restorations: Vec<Restoration>,
}

/// Observations in one recovered cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restoration {
    /// Id of the log that was created, and the writer epochs that were acquired.
    pub(crate) numbers: Vec<u64>,
    /// Last record of each log that the cluster claims to share with its original.
    pub(crate) shared: Vec<(LogName, ReadRecord)>,
}

/// Adds the host, if a fault of `scenario` needs it. Nothing runs on it yet.
pub(super) fn add(
    sim: &mut turmoil::Sim<'_>,
    scenario: &Scenario,
    recorder: &Recorder,
    admin: Option<&Identity>,
) -> Result<Option<Arc<RecoveredCopy>>, ConfigError> {
    let Some(plan) = scenario.faults.iter().find(|fault| fault.kind == Kind::RecoveredCopy) else { return Ok(None) };
    let node = 1 + plan.draw % scenario.nodes;
    let config = |round: u16| {
        let address = format!("{HOST}:{}", PORT + round);
        let draft = Draft::new().node(node).peers([(NodeId::new(node), address.clone())].into());
        Ok((address, with_settings(draft, scenario)?))
    };
    let identity = admin.map(|admin| admin.certificates.for_host(HOST, node));
    let copy = Arc::new(RecoveredCopy {
        node,
        host: Host { identity, ..Host::of_next_release(scenario.seed, STREAM) },
        client: Host { identity: admin.cloned(), ..Host::new(scenario.seed, STREAM + 1) },
        configs: (0..RESTORATIONS).map(config).collect::<Result<_, ConfigError>>()?,
        recorder: recorder.clone(),
        state: Mutex::default(),
    });
    let software = Arc::clone(&copy);
    sim.host(HOST, move || {
        let copy = Arc::clone(&software);
        async move {
            copy.run().await;
            std::future::pending().await
        }
    });
    Ok(Some(copy))
}

impl Cluster<'_> {
    /// Copies the node's disk, and restores it. Returns false if that has happened before.
    pub(crate) fn start_recovered_copy(&mut self, draw: u64) -> bool {
        let Some(copy) = self.recovered_copy.as_ref().filter(|copy| !copy.state.lock().is_started) else {
            return false;
        };
        let backup = Some(self.nodes[&copy.node].disk().copy(draw));
        *copy.state.lock() = Progress { backup, is_started: true, is_running: true, restorations: Vec::new() };
        self.sim.bounce(HOST);
        true
    }
}

impl RecoveredCopy {
    /// Returns true while a backup is being restored or used.
    pub(crate) fn is_running(&self) -> bool {
        self.state.lock().is_running
    }

    /// The restorations that have ended, in their order.
    pub(crate) fn restorations(&self) -> Vec<Restoration> {
        self.state.lock().restorations.clone()
    }

    async fn run(&self) {
        let Some(backup) = self.state.lock().backup.take() else { return };
        for (round, (address, config)) in (0..).zip(&self.configs) {
            match self.restore(Arc::new(backup.copy(round)), address, config).await {
                Ok(restoration) => self.state.lock().restorations.push(restoration),
                Err(error) => {
                    let violation = Violation::new("a-recovered-copy-stands-alone", format!("{error}: {error:?}"));
                    self.recorder.violated(now(), violation, None);
                }
            }
        }
        self.state.lock().is_running = false;
    }

    async fn restore(
        &self,
        disk: Arc<dyn Disk>,
        address: &str,
        config: &ServerConfig,
    ) -> Result<Restoration, Box<dyn Error>> {
        let outside = || plain_surroundings(self.host.environment(), Arc::clone(&disk));
        let recovered = quipu_server::recover(config, outside(), RecoveryMode::EvenIfIncomplete)?.await?;
        let server = Server::start(config.clone(), outside()).await?;
        server.ready().await.map_err(|failure| failure.reason)?;
        let client = Client::new(ClientConfig::new([address.to_owned()]), self.client.environment())?;
        let status = client.status().await?;
        let knows_others = status.nodes.iter().any(|node| !node.address.is_empty() && node.address != address);
        if status.cluster == recovered.from || knows_others {
            return Err(format!("it has the id or addresses of cluster {}: {status:?}", recovered.from).into());
        }
        let mut restoration = Restoration::default();
        for log in recovered.logs.iter().filter(|log| !log.name.is_audit()) {
            let used = use_log(&client, recovered.from, log, &mut restoration).await;
            used.map_err(|error| format!("log {}: {error}: {error:?}", log.name))?;
            if log.name.as_partition().is_none() {
                client.delete_log(&log.name).await?;
            }
        }
        let config = LogConfig::default().replicas(1);
        restoration.numbers.push(client.create_log(&"restored".parse()?, config).await?.log.id.get());
        self.recorder.mark(now(), "recovered-copy-used");
        server.shutdown().await;
        Ok(restoration)
    }
}

/// Reads the last shared record of `log`, appends one at its end, and reads the first one in the journal. A position
/// behind the new record, in the cluster `from`, has to be refused.
async fn use_log(
    client: &Client,
    from: ClusterId,
    log: &LogCopy,
    restoration: &mut Restoration,
) -> Result<(), Box<dyn Error>> {
    let Some(survived) = log.survived else { return Ok(()) };
    if let Some(last) = survived.committed_end.get().checked_sub(1).map(Offset::new) {
        let config = ReaderConfig::default().from(ReadFrom::Offset(last)).on_trimmed(OnTrimmed::End);
        let record = client.reader(&log.name, config)?.next().await?;
        if let Some(record) = record.filter(|record| record.offset == last) {
            restoration.shared.push((log.name.clone(), record));
        }
    }
    let epoch = client.acquire_writer(&log.name, HOST).await?.epoch;
    restoration.numbers.push(epoch.get());
    let producer = client.producer(&log.name, ProducerConfig::default().writer_epoch(epoch))?;
    // A compacted log needs the key.
    let record = Record { key: Some(HOST.into()), ..producer.record(HOST) };
    let next = producer.append_at(survived.end, vec![record]).await?.end();
    let described = client.describe_log(&log.name).await?;
    let first = described.range.start().max(described.archive.unwrap_or_default().end);
    if first < next {
        let config = ReaderConfig::default().from(ReadFrom::Offset(first)).on_trimmed(OnTrimmed::End);
        client.reader(&log.name, config)?.next().await?;
    }
    let lost = Position { cluster: from, log: log.id, next };
    match client.reader_at(&log.name, lost, ReaderConfig::default())?.next().await {
        Err(ReadError::Diverged(Divergence::LostInRecovery { .. })) => Ok(()),
        other => Err(format!("a reader at {lost:?} got {other:?}").into()),
    }
}
