//! Appends at a fixed rate: the history itself, and the busy log beside its readers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quipu_cli::bench::Latencies;
use quipu_protocol::environment::Task;
use quipu_sdk::{Client, ClientConfig, LogName, Producer, ProducerConfig, system};
use quipu_tests::{ClientRuntime, Cluster};
use tokio::sync::{mpsc, oneshot};

use crate::harness::Stopwatch;

/// Time between two appends to the busy log. They need a third of 3,000 writes a second.
const BUSY_INTERVAL: Duration = Duration::from_millis(2);
const BUSY_RECORD_BYTES: usize = 1024;

/// Appends `records_per_log` records to each of `logs`, and `rate` a second to all together. The logs take turns. Each
/// waits for its last append, so that each record is an entry.
pub(super) async fn write_slowly(client: &Client, logs: &[LogName], records_per_log: u32, bytes: u16, rate: u32) {
    let value = Bytes::from(vec![b'x'; bytes.into()]);
    let interval = Duration::from_secs(1) / rate;
    let round = interval * u32::try_from(logs.len()).expect("the number of logs is limited");
    let stopwatch = Stopwatch::start();
    let write = async |(position, log): (u32, &LogName)| {
        let producer = client.producer(log, ProducerConfig::default()).expect("a valid configuration");
        for number in 0..records_per_log {
            let due = round * number + interval * position;
            tokio::time::sleep(due.saturating_sub(stopwatch.elapsed())).await;
            append(&producer, value.clone()).await;
        }
    };
    join_all((0..).zip(logs).map(write)).await;
}

async fn append(producer: &Producer, value: Bytes) {
    producer.append(vec![producer.record(value)]).await.expect("an append is acknowledged");
}

/// A log that gets an append in each [`BUSY_INTERVAL`], whether or not the earlier ones are acknowledged. Its client
/// has a thread and connections of its own, so that the benchmark's readers do not delay it.
pub(super) struct BusyLog {
    /// Each request is answered with the latencies since the last one.
    requests: mpsc::Sender<oneshot::Sender<Latencies>>,
    _task: Task,
    _runtime: ClientRuntime,
}

impl BusyLog {
    /// Creates the log, and returns after its first append.
    pub(super) async fn start(cluster: &Cluster) -> Self {
        let log = cluster.create("busy").await;
        let config = ClientConfig::new(cluster.nodes().iter().map(|node| node.address().to_owned()));
        let (requests, received) = mpsc::channel(1);
        let runtime = ClientRuntime::start();
        let start = async {
            let environment = system::environment();
            let tasks = Arc::clone(&environment.tasks);
            let client = Client::new(config, environment).expect("a client");
            let producer = client.producer(&log, ProducerConfig::default()).expect("a valid configuration");
            append(&producer, Bytes::new()).await;
            tasks.spawn("busy-log", keep_appending(producer, received).boxed())
        };
        let task = runtime.run(start).await;
        Self { requests, _task: task, _runtime: runtime }
    }

    /// Runs `work`, and returns the p99 of the appends that were acknowledged meanwhile, in milliseconds.
    pub(super) async fn p99_during(&self, work: impl Future) -> f64 {
        self.take_latencies().await;
        work.await;
        self.take_latencies().await.milliseconds(99.0)
    }

    async fn take_latencies(&self) -> Latencies {
        let (request, answer) = oneshot::channel();
        self.requests.send(request).await.expect("the appends continue");
        answer.await.expect("the appends continue")
    }
}

async fn keep_appending(producer: Producer, mut requests: mpsc::Receiver<oneshot::Sender<Latencies>>) {
    let new_latencies = || Latencies::new().expect("a histogram");
    let value = Bytes::from(vec![b'x'; BUSY_RECORD_BYTES]);
    let timed_append = || async {
        let stopwatch = Stopwatch::start();
        append(&producer, value.clone()).await;
        stopwatch.elapsed()
    };
    let mut latencies = new_latencies();
    let mut in_flight = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(BUSY_INTERVAL);
    loop {
        tokio::select! {
            biased;
            Some(latency) = in_flight.next() => latencies.record(latency),
            Some(request) = requests.recv() => drop(request.send(std::mem::replace(&mut latencies, new_latencies()))),
            _ = ticks.tick() => in_flight.push(timed_append()),
        }
    }
}
