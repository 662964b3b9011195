//! A cluster of [`quipu_test`] with one log. Its clients reach each node through a [`proxy`].
//!
//! ```text
//!   client under test ─▶ proxy ─▶ node ◀─ the test's preparations and checks
//! ```

mod proxy;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use quipu_fakes::Gateway;
use quipu_protocol::batch::{BatchBuilder, PlacedBatch, records};
use quipu_protocol::environment::Environment;
use quipu_protocol::transport::{ChannelOptions, channel};
use quipu_protocol::v1;
use quipu_protocol::v1::append_response::Outcome;
use quipu_sdk::{Client, ClientConfig, Compression, LogConfig, LogName, NodeId, Offset, Record, Timestamp};
use tokio::sync::watch;

pub(crate) use proxy::{OnAppend, OnRead};
use proxy::{Proxy, Script};

pub(crate) struct ScriptedCluster {
    pub(crate) addresses: Vec<String>,
    nodes: quipu_test::Cluster,
    proxies: Vec<Proxy>,
    script: watch::Sender<Script>,
    /// Bypasses the proxies.
    direct: Client,
    /// Configuration of the log when it is new.
    config: LogConfig,
}

impl ScriptedCluster {
    /// Starts the nodes `1..=nodes`, with one log, named [`log`]. Node 1 leads it.
    pub(crate) async fn start(nodes: u64) -> Self {
        let nodes = quipu_test::cluster(nodes).await;
        let (addresses, direct, environment) = (nodes.client_config().bootstrap, nodes.client(), nodes.environment());
        let (script, mut proxies) = (watch::Sender::<Script>::default(), Vec::new());
        for (node, address) in (1..).zip(&addresses) {
            let channel = channel(&environment, address, ChannelOptions::default()).expect("an address");
            let proxy = Proxy {
                node,
                channel,
                script: script.clone(),
                direct: direct.clone(),
                environment: environment.clone(),
            };
            let listener = environment.network.listen(&proxy_of(address)).await.expect("a free address");
            environment.tasks.spawn("proxy", Box::pin(proxy.clone().serve(listener))).detach();
            proxies.push(proxy);
        }
        let config = direct.create_log(&log(), LogConfig::default()).await.expect("created").log.config;
        let cluster = Self { addresses, nodes, proxies, script, direct, config };
        cluster.lead(1).await;
        cluster
    }

    /// Returns a client with short timeouts that knows only the first node.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.client_config(), self.environment()).expect("a good configuration")
    }

    pub(crate) fn client_config(&self) -> ClientConfig {
        ClientConfig::new([&self.addresses[0]])
            .request_timeout(Duration::from_millis(300))
            .retry_timeout(Duration::from_secs(5))
            .retry_backoff(Duration::from_millis(2))
            .retry_backoff_max(Duration::from_millis(20))
    }

    /// Returns an environment in which the address of a node leads to its proxy.
    pub(crate) fn environment(&self) -> Environment {
        let direct = self.nodes.environment();
        let gateway = Gateway::to(direct.network).redirecting(|address| Some(proxy_of(address)));
        Environment { network: Arc::new(gateway), ..direct }
    }
}

/// Faults and observations of the proxies.
impl ScriptedCluster {
    /// Sets the actions for the next appends, in this order. Later ones are appended.
    pub(crate) fn on_append(&self, script: impl IntoIterator<Item = OnAppend>) {
        self.script.send_modify(|current| current.on_append.extend(script));
    }

    /// Removes the actions: the next appends are appended.
    pub(crate) fn on_append_clear(&self) {
        self.script.send_modify(|current| current.on_append.clear());
    }

    /// Sets the actions for the next reads, in this order. Later ones work normally.
    pub(crate) fn on_read(&self, script: impl IntoIterator<Item = OnRead>) {
        self.script.send_modify(|current| current.on_read.extend(script));
    }

    /// Sets the errors of the next attempts to create, alter, delete or trim, in this order. Later
    /// ones succeed.
    pub(crate) fn on_change(&self, script: impl IntoIterator<Item = v1::Error>) {
        self.script.send_modify(|current| current.on_change.extend(script));
    }

    pub(crate) fn on_change_clear(&self) {
        self.script.send_modify(|current| current.on_change.clear());
    }

    /// Makes the next `count` requests for the offsets of a log, or of a time, fail as unavailable.
    pub(crate) fn fail_lookups(&self, count: usize) {
        self.script
            .send_modify(|current| current.on_lookup = vec![v1::Error::unavailable("an election"); count].into());
    }

    /// Makes the next heartbeat of a reader group's member fail as unavailable.
    pub(crate) fn fail_heartbeat(&self) {
        self.script.send_modify(|current| current.on_heartbeat.push_back(v1::Error::unavailable("there is no leader")));
    }

    /// Makes these nodes answer appends as if they did not know any log yet.
    pub(crate) fn let_nodes_be_behind(&self, nodes: &[u64]) {
        self.script.send_modify(|current| current.behind = nodes.to_vec());
    }

    /// Delivers all appends that were stored for later to the leader. Returns how many it acknowledged.
    pub(crate) async fn let_stragglers_land(&self) -> usize {
        let (mut stragglers, mut landed) = (Vec::new(), 0);
        self.script.send_modify(|current| stragglers.append(&mut current.stragglers));
        assert!(!stragglers.is_empty(), "no append was held");
        for request in stragglers {
            landed += usize::from(matches!(self.leader().await.land(request).await, Outcome::Appended(_)));
        }
        landed
    }

    /// Returns the number of attempted changes.
    pub(crate) fn changes(&self) -> usize {
        self.script.borrow().changes
    }

    /// Returns the number of received appends.
    pub(crate) fn appends(&self) -> usize {
        self.script.borrow().appends
    }

    /// Returns the maximum number of appends that were unanswered on a stream at the same time.
    pub(crate) fn most_in_flight(&self) -> usize {
        self.script.borrow().most_in_flight
    }

    /// Returns all received reads, with their nodes.
    pub(crate) fn reads(&self) -> Vec<(u64, v1::ReadRequest)> {
        self.script.borrow().reads.clone()
    }

    /// Returns the time for which the answer to each received heartbeat may wait.
    pub(crate) fn heartbeats(&self) -> Vec<Duration> {
        self.script.borrow().heartbeats.clone()
    }

    /// Completes once `condition` holds.
    pub(crate) async fn until(&self, condition: impl Fn(&Self) -> bool) {
        let mut changes = self.script.subscribe();
        let wait = async {
            while !condition(self) {
                changes.changed().await.expect("the script exists");
            }
        };
        self.environment().clock.timeout(Duration::from_secs(10), wait).await.expect("the condition comes to hold");
    }
}

/// Preparations and checks of the log. The proxies do not see them.
impl ScriptedCluster {
    pub(crate) async fn lead(&self, node: u64) {
        self.direct.placement().lead(&log(), NodeId::new(node)).await.expect("elected");
    }

    pub(crate) async fn drop_log(&self) {
        self.direct.delete_log(&log()).await.expect("deleted");
        self.let_followers_apply().await;
    }

    /// Deletes the log and creates another one of its name.
    pub(crate) async fn replace_log(&self) {
        self.drop_log().await;
        self.direct.create_log(&log(), LogConfig::default()).await.expect("created");
        self.lead(1).await;
    }

    pub(crate) async fn trim(&self, start: u64) {
        self.direct.trim(&log(), Offset::new(start)).await.expect("trimmed");
    }

    /// Lets more time pass than the day for which a log remembers a producer.
    pub(crate) fn forget_producers(&self) {
        self.nodes.advance(Duration::from_secs(25 * 3600));
    }

    /// Acquires the log's writer epoch for another holder.
    pub(crate) async fn acquire_writer(&self, holder: &str) -> u64 {
        self.direct.acquire_writer(&log(), holder).await.expect("acquired").epoch.get()
    }

    /// Appends a batch with these values, without a producer.
    pub(crate) async fn fill(&self, values: &[&str]) {
        self.fill_at(1, values).await;
    }

    /// Same as [`fill`](Self::fill), with this timestamp.
    pub(crate) async fn fill_at(&self, timestamp: i64, values: &[&str]) {
        let mut builder = BatchBuilder::new(Compression::Lz4);
        for value in values {
            let value = Bytes::copy_from_slice(value.as_bytes());
            builder.push(&Record::new(Timestamp::new(timestamp), value)).expect("fits");
        }
        let batch = builder.finish(None).expect("not empty");
        let request = v1::AppendRequest { log: log().to_string(), batch, ..v1::AppendRequest::default() };
        self.leader().await.records().append_one(request).await.expect("appended");
        self.let_followers_apply().await;
    }

    /// Returns all values in the log, in order.
    pub(crate) async fn values(&self) -> Vec<String> {
        let batches = self.batches().await;
        let records = batches.iter().flat_map(|batch| records(batch, 1 << 30).expect("sound"));
        records.map(|record| text(record.expect("sound").1.value)).collect()
    }

    /// Returns all batches in the log, without a reader.
    pub(crate) async fn batches(&self) -> Vec<Bytes> {
        let consistency = v1::Consistency::Linearizable.into();
        let from = Some(v1::read_request::From::Start(v1::read_request::Start {}));
        let request = v1::ReadRequest { log: log().to_string(), from, consistency, ..v1::ReadRequest::default() };
        let answers = self.leader().await.records().read(request).await.expect("opened").into_inner();
        let batches = answers.map_ok(|answer| answer.batches).try_concat().await.expect("readable");
        batches.into_iter().map(PlacedBatch::into_bytes).collect()
    }

    /// Returns the number of cursors and other changes of the log, apart from appends.
    pub(crate) async fn marks(&self) -> usize {
        let writer = self.direct.describe_writer(&log()).await.expect("described");
        let found = self.direct.describe_log(&log()).await.expect("described");
        let changes = [writer.range.start() > Offset::ZERO, writer.epoch.get() > 0, found.log.config != self.config];
        let resolutions = self.script.borrow().resolutions.iter().filter(|id| **id == found.log.id.get()).count();
        usize::try_from(found.cursors).expect("few") + resolutions + changes.into_iter().filter(|made| *made).count()
    }

    async fn leader(&self) -> &Proxy {
        let leader = self.nodes.leader(&log()).await.id().get();
        self.proxies.iter().find(|proxy| proxy.node == leader).expect("each node has one")
    }

    /// Waits for longer than a heartbeat. Paused time passes only while all nodes are idle.
    async fn let_followers_apply(&self) {
        self.environment().clock.sleep(Duration::from_millis(250)).await;
    }
}

/// The log that every scripted cluster has.
pub(crate) fn log() -> LogName {
    "orders".parse().expect("a name")
}

pub(crate) fn text(value: Option<Bytes>) -> String {
    String::from_utf8(value.expect("a value").to_vec()).expect("text")
}

fn proxy_of(address: &str) -> String {
    format!("proxy-of-{address}")
}
