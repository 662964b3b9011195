//! A cluster of one node that goes back to a snapshot of its machine, between two backups.
//!
//! ```text
//!   append ─▶ snapshot ─▶ append ─▶ back up
//!                └──────▶ append others ─▶ back up ─▶ restore ─▶ compare
//! ```
//!
//! A rollback takes acknowledged records away, so the run's own cluster cannot have one. This one has a host of its
//! own, and no other faults.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use quipu_backup::{Backups, CreateOptions, RestoreOptions};
use quipu_objects::{Keys, MemoryBucket, Store};
use quipu_protocol::NodeId;
use quipu_protocol::environment::Random as _;
use quipu_sdk::{Client, ClientConfig, LogConfig, LogName, ProducerConfig, ReaderConfig};
use quipu_server::Server;
use quipu_server::config::{ConfigError, Draft, ServerConfig};
use quipu_storage::MemoryDisk;

use super::{plain_surroundings, with_settings};
use crate::environment::Host;
use crate::environment::clock::now;
use crate::recorder::Recorder;
use crate::scenario::Scenario;
use crate::violation::Violation;

const HOST: &str = "rolled-back";
const ADDRESS: &str = "rolled-back:7001";
/// Random stream of its node. That of its client follows.
const STREAM: u64 = 1 << 38;
/// Each of the three steps appends fewer records than this.
const RECORDS: u64 = 5;

struct Rollback {
    node: Host,
    client: Host,
    config: ServerConfig,
}

/// Adds the host, which begins at once.
pub(super) fn add(sim: &mut turmoil::Sim<'_>, scenario: &Scenario, recorder: &Recorder) -> Result<(), ConfigError> {
    let peers = [(NodeId::new(1), ADDRESS.to_owned())].into();
    let rollback = Arc::new(Rollback {
        node: Host::new(scenario.seed, STREAM),
        client: Host::new(scenario.seed, STREAM + 1),
        config: with_settings(Draft::new().node(1).peers(peers), scenario)?,
    });
    let recorder = recorder.clone();
    sim.host(HOST, move || {
        let rollback = Arc::clone(&rollback);
        let recorder = recorder.clone();
        async move {
            match Box::pin(rollback.run()).await {
                Ok(()) => recorder.mark(now(), "backup-after-a-rollback"),
                Err(error) => {
                    recorder.violated(now(), Violation::new("backups-have-one-history", error.to_string()), None);
                }
            }
            std::future::pending().await
        }
    });
    Ok(())
}

impl Rollback {
    async fn run(&self) -> Result<(), Box<dyn Error>> {
        let environment = self.client.environment();
        let store = Store::new(Arc::new(MemoryBucket::default()), Keys::default(), environment.clone());
        let backups = Backups::new(store, environment).with_part_bytes(200);
        let log: LogName = "orders".parse()?;
        let options = CreateOptions { pattern: Some("orders".parse()?), ..CreateOptions::default() };

        let disk = Arc::new(MemoryDisk::new(self.node.random.next()));
        let (server, client) = self.start(Arc::clone(&disk)).await?;
        client.create_log(&log, LogConfig::default()).await?;
        let mut expected = self.append(&client, &log, "shared").await?;
        let snapshot = Arc::new(disk.copy(self.node.random.next()));
        self.append(&client, &log, "abandoned").await?;
        backups.create(&client, &options).await?;
        server.shutdown().await;

        let (server, client) = self.start(snapshot).await?;
        expected.extend(self.append(&client, &log, "new").await?);
        backups.create(&client, &options).await?;
        backups.restore(&client, &RestoreOptions { prefix: "copy-".to_owned(), ..RestoreOptions::default() }).await?;
        let restored = read(&client, &"copy-orders".parse()?).await?;
        server.shutdown().await;

        if restored != expected {
            return Err(format!("the log has {expected:?}, and its restored copy {restored:?}").into());
        }
        Ok(())
    }

    async fn start(&self, disk: Arc<MemoryDisk>) -> Result<(Server, Client), Box<dyn Error>> {
        let server = Server::start(self.config.clone(), plain_surroundings(self.node.environment(), disk)).await?;
        server.ready().await.map_err(|failure| failure.reason)?;
        let client = Client::new(ClientConfig::new([ADDRESS.to_owned()]), self.client.environment())?;
        Ok((server, client))
    }

    /// Appends some records, or none, and returns their values.
    async fn append(&self, client: &Client, log: &LogName, label: &str) -> Result<Vec<Bytes>, Box<dyn Error>> {
        let producer = client.producer(log, ProducerConfig::default())?;
        let mut values = Vec::new();
        for number in 0..self.client.environment().random.below(RECORDS) {
            let value = Bytes::from(format!("{label}-{number}"));
            producer.append(vec![producer.record(value.clone())]).await?;
            values.push(value);
        }
        Ok(values)
    }
}

async fn read(client: &Client, log: &LogName) -> Result<Vec<Bytes>, Box<dyn Error>> {
    let mut reader = client.reader(log, ReaderConfig::default())?;
    let mut values = Vec::new();
    while let Some(record) = reader.next().await? {
        if let Some(value) = record.value {
            values.push(value);
        }
    }
    Ok(values)
}
