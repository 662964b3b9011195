//! Disks, nodes and readers that stop responding, and leaders that a client cannot reach.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_fakes::Gateway;
use quipu_protocol::transport::{ChannelOptions, channel};
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::{ReadRequest, read_request};
use quipu_sdk::{
    AppendError, Client, ClientConfig, Consistency, Environment, LogName, ProducerConfig, ReaderConfig, system,
};
use quipu_tests::{Cluster, History, Node, TIMEOUT, eventually, metric, within};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

async fn append(client: &Client, log: &LogName, value: impl Into<bytes::Bytes>) {
    let producer = client.producer(log, ProducerConfig::default()).expect("a producer");
    within(producer.append(vec![producer.record(value)])).await.expect("is appended");
}

#[tokio::test(flavor = "multi_thread")]
async fn open_streams_leave_a_leader_whose_disk_hangs() {
    let cluster = Cluster::of(3).stallable().start().await;
    let log = cluster.create("orders").await;
    let mut append = cluster.quipu(["append", "orders"]).spawn_fed();
    let mut readers = [
        cluster.quipu(["tail", "orders", "--from", "start"]).spawn(),
        cluster.quipu(["group", "join", "billing", "orders"]).spawn(),
    ];
    let mut outputs = readers.each_mut().map(|reader| BufReader::new(reader.stdout.take().expect("a pipe")).lines());
    let replica = within(cluster.client().replica(&log, History::default()).start()).await.expect("starts");
    // Each chooses a replica at random.
    let local = ReaderConfig::default().follow(true).consistency(Consistency::Local);
    let mut locals: Vec<_> = (0..12).map(|_| cluster.client().reader(&log, local.clone()).expect("a reader")).collect();
    let mut input = append.stdin.take().expect("a pipe");
    let mut reaches_all = async |line: &str| {
        input.write_all(format!("{line}\n").as_bytes()).await.expect("the command reads");
        for output in &mut outputs {
            // A member that loses its log prints uncommitted records again.
            while !within(output.next_line()).await.expect("is read").expect("a line").contains(line) {}
        }
        for record in within(join_all(locals.iter_mut().map(quipu_sdk::Reader::next))).await {
            assert_eq!(record.expect("is read").and_then(|record| record.value), Some(line.to_owned().into()));
        }
        eventually("the replica has the record", async || match replica.peek(History::commands).await {
            Ok(commands) if commands.last().is_some_and(|last| last == line) => Ok(()),
            commands => Err(format!("{commands:?}")),
        })
        .await;
    };
    reaches_all("before").await;

    let hung = cluster.leader_of("orders").await;
    let held = cluster.stall(hung);
    reaches_all("during").await;
    held.hangs().await;
    eventually("another node leads", async || match cluster.leader_of("orders").await.id() {
        leader if leader == hung.id() => Err(format!("{leader} leads")),
        _ => Ok(()),
    })
    .await;
    reaches_all("after the hand-over").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_clients_wait_for_no_timeout_of_a_silent_leader() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("orders").await;
    cluster.leader_of("orders").await.pause();
    // Each client chooses its nodes at random.
    let calls = (0..12).map(async |_| {
        let addresses = cluster.nodes().iter().map(Node::address);
        let config = ClientConfig::new(addresses).request_timeout(TIMEOUT * 2).keep_alive(TIMEOUT);
        let client = || Client::new(config.clone(), system::environment()).expect("a client");
        append(&client(), &log, "a").await;
        within(client().offsets(&log, Consistency::Linearizable)).await.expect("offsets");
        let mut reader = client().reader(&log, ReaderConfig::default()).expect("a reader");
        within(reader.next()).await.expect("is read").expect("a record");
    });
    join_all(calls).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn error_behind_a_load_balancer_names_the_leaders_address() {
    let cluster = Cluster::start(3).await;
    let log = cluster.create("orders").await;
    eventually("an append fails, and names the leader", async || {
        let leader = cluster.leader_of("orders").await;
        let follower = cluster.follower_of("orders").await.address().to_owned();
        let balancer = move |address: &str| (address == "balancer:7000").then(|| follower.clone());
        let network = Arc::new(Gateway::to(system::environment().network).redirecting(balancer));
        let environment = Environment { network, ..system::environment() };
        let client = Client::new(ClientConfig::new(["balancer:7000"]), environment).expect("a client");
        let config = ProducerConfig::default().delivery_timeout(Duration::from_secs(1));
        let producer = client.producer(&log, config).expect("a producer");
        let expected = format!("balancer:7000 names {} as the leader, which could not be reached", leader.address());
        match producer.append(vec![producer.record("a")]).await {
            Err(AppendError::Unavailable { last: Some(last), .. }) if last.to_string().starts_with(&expected) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_share_a_limit_and_starve_no_other_reader() {
    const LIMIT: u64 = 8 << 20;
    const RECORDS: usize = 48;
    let cluster = Cluster::of(1).with_http().setting("server.read_buffer_bytes", LIMIT).start().await;
    let (log, node) = (cluster.create("orders").await, cluster.node(1));
    for _ in 0..RECORDS {
        append(cluster.client(), &log, vec![7; 256 << 10]).await;
    }
    let used = async || metric(&cluster.http_of(node), r#"quipu_resource_used{resource="read_buffer_bytes"}"#).await;
    // The log is larger than this reader's window.
    let mut paused = cluster.client().reader(&log, ReaderConfig::default()).expect("a reader");
    within(paused.next()).await.expect("is read").expect("a record");
    eventually("its answers wait", async || if used().await > 0 { Ok(()) } else { Err("none do".to_owned()) }).await;

    let stalled = (0..RECORDS).map(async |_| {
        let options = ChannelOptions { window_bytes: 1 << 10, ..ChannelOptions::default() };
        let mut client = RecordsClient::new(channel(&system::environment(), node.address(), options).expect("valid"));
        let from = Some(read_request::From::Offset(0));
        client.read(ReadRequest { log: log.to_string(), from, ..ReadRequest::default() }).await.expect("is opened")
    });
    let stalled = within(join_all(stalled)).await;
    assert_eq!(cluster.quipu(["read", "orders"]).succeeds().await.text().lines().count(), RECORDS);
    eventually("stalled readers leave half of the memory", async || match used().await {
        bytes if bytes <= LIMIT / 2 => Ok(()),
        bytes => Err(format!("{bytes} bytes are used")),
    })
    .await;
    assert!(node.log_tail().contains("closing the connections of readers that receive nothing"));

    for offset in 1..RECORDS as u64 {
        assert_eq!(within(paused.next()).await.expect("is read").expect("a record").offset.get(), offset);
    }
    drop((stalled, paused));
    eventually("all memory is free", async || {
        Some(used().await).filter(|bytes| *bytes > 0).map_or(Ok(()), |bytes| Err(bytes.to_string()))
    })
    .await;
}
