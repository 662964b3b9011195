//! A cluster of one node in this thread, with disk, index and network in memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use quipu_fakes::MemoryNetwork;
use quipu_protocol::environment::{Environment, Tls};
use quipu_protocol::transport::{ChannelOptions, channel};
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{TopicName, v1};
use quipu_server::config::Draft;
use quipu_server::{NodeEnvironment, Server};
use quipu_storage::{Kv, MemoryDisk, MemoryKv};
use tokio::runtime::Runtime;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;

/// Maximum time for any request. An input that takes longer hangs the node.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Log that exists from the start.
pub(crate) const LOG: &str = "orders";

/// Addresses for gRPC, for HTTP and for Kafka's protocol.
pub(crate) const ADDRESS: &str = "node:1";
pub(crate) const HTTP_ADDRESS: &str = "http:1";
pub(crate) const KAFKA_ADDRESS: &str = "kafka:1";
/// Size of the disk, and number of logs, at which a node should be replaced.
const DISK_BYTES: u64 = 96 << 20;
const MAX_LOGS: usize = 2_000;

/// Returns true for a valid number of partitions that would slow the fuzzer down.
pub(crate) fn is_slow_to_create(partitions: u32) -> bool {
    (65..=TopicName::MAX_PARTITIONS).contains(&partitions)
}

/// A running node, and a connection to it.
pub(crate) struct Node {
    runtime: Runtime,
    disk: Arc<MemoryDisk>,
    pub(crate) server: Server,
    /// Environment of the client of `channel`.
    pub(crate) environment: Environment,
    channel: Channel,
}

impl Node {
    /// Starts a node with the log [`LOG`].
    pub(crate) fn start() -> Self {
        Self::start_with(None, None)
    }

    /// Like [`start`](Self::start), with the TLS of the node and that of its client.
    pub(crate) fn start_with(node: Option<Arc<dyn Tls>>, client: Option<Arc<dyn Tls>>) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let disk = Arc::new(MemoryDisk::new(1));
        let environment = Environment {
            network: Arc::new(MemoryNetwork::default()),
            tls: client,
            ..quipu_sdk::system::environment()
        };
        let kv: Arc<dyn Kv> = Arc::new(MemoryKv::new());
        let outside = NodeEnvironment {
            environment: Environment { tls: node, ..environment.clone() },
            disk: disk.clone(),
            kv: Arc::new(move || Ok(Arc::clone(&kv))),
            cpu_micros: Arc::new(|| 0),
            max_descriptors: None,
            version: None,
            store: None,
            log_filter: None,
        };
        // Small segments, since they are in memory. Cursor commits do not wait for others.
        let settings = "[journal]\nsegment_bytes = 2097152\n[log]\ncursor_commit_interval_ms = 0\n";
        let draft = Draft::new()
            .node(1)
            .http(HTTP_ADDRESS)
            .kafka(KAFKA_ADDRESS)
            .toml(settings)
            .and_then(|draft| draft.peers_text("1=node:1"));
        let draft = draft.and_then(|draft| draft.set("kafka.initial_rebalance_delay_ms", 0));
        let config = draft.and_then(Draft::validate).expect("a valid configuration");
        let (server, channel) = runtime.block_on(async {
            let server = Server::start(config, outside).await.expect("the node starts");
            server.ready().await.expect("the node takes part");
            let channel = channel(&environment, ADDRESS, ChannelOptions::default()).expect("an address");
            let create = v1::CreateLogRequest { name: LOG.to_owned(), config: None };
            while ClusterClient::new(channel.clone()).create_log(create.clone()).await.is_err() {
                tokio::task::yield_now().await;
            }
            (server, channel)
        });
        Self { runtime, disk, server, environment, channel }
    }

    /// Returns true if inputs have left so much data that the node should be replaced.
    pub(crate) fn is_worn(&self) -> bool {
        self.disk.size() > DISK_BYTES
            || self.server.node().view_catalog(|catalog| catalog.logs().len()) > Some(MAX_LOGS)
    }

    /// Runs `conversation` with the node.
    pub(crate) fn talk<F: Future>(&self, conversation: impl FnOnce(Channel) -> F) -> F::Output {
        let conversation = conversation(self.channel.clone());
        self.runtime
            .block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, conversation).await })
            .expect("the node answers")
    }
}

/// Codec that leaves messages as bytes.
#[derive(Default)]
pub(crate) struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, target: &mut EncodeBuf<'_>) -> Result<(), Status> {
        target.put_slice(&item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }
}
