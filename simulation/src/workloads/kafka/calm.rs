//! Tasks of the judge, before and after the faults. Each has to succeed.

use std::time::Duration;

use futures_util::future::{join, join_all};
use quipu_kafka::{ErrorCode, create_topics};

use super::connection::Connection;
use super::fetch::{Fetcher, any_rack, read_in_rack};
use super::member::{GROUP, Member};
use super::produce::{Acks, Idempotent, new_batch};
use super::{Client, RETRY_MS};
use crate::scenario::names::PARTITIONS;
use crate::violation::Violation;
use crate::workloads::Context;

/// Time for a task.
pub(crate) const TASK_LIMIT: Duration = Duration::from_secs(30);
/// Settings of each topic. Neither may lose a record.
const TOPICS: [(&str, &[(&str, &str)]); 2] = [
    (PARTITIONS[0].0, &[("retention.ms", "-1")]),
    (PARTITIONS[2].0, &[("cleanup.policy", "compact"), ("retention.ms", "100"), ("retention.bytes", "1000")]),
];
/// Number of batches with `acks=0` before a connection is closed.
const UNANSWERED_BATCHES: usize = 8;
/// Number of such connections, of which one has to lose nothing. A leader may change even without a fault.
const CLOSED_CONNECTIONS: usize = 3;
/// Number of times that the end is requested after each.
const POLLS: usize = 20;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    /// Create the topics and the shared group.
    Prepare,
    /// Produce to and fetch from each partition, and join the group.
    UseEverything,
    /// Deliver batches, always as the same idempotent producer.
    Produce,
}

pub(crate) async fn execute(context: &Context, task: Task) {
    let client = &Client { context, pause_ms: 0 };
    let work = async {
        match task {
            Task::Prepare => client.retry(|| prepare(client)).await,
            Task::UseEverything => _ = join(use_partitions(client), client.retry(|| use_group(client))).await,
            Task::Produce => produce(client).await,
        }
    };
    if context.environment.clock.timeout(TASK_LIMIT, work).await.is_err() {
        let violation = Violation::new("kafka-clients-make-progress", format!("not within {TASK_LIMIT:?}"));
        client.check(&format!("{task:?}"), Err(violation));
    }
}

async fn prepare(client: &Client<'_>) -> Option<()> {
    let mut connection = Connection::to_any_node(client).await?.with_newest_versions();
    for (name, settings) in TOPICS {
        let config = |&(name, value): &(&str, &str)| create_topics::RequestConfig {
            name: name.into(),
            value: Some(value.into()),
        };
        let topics = vec![create_topics::RequestTopic {
            name: name.to_owned(),
            num_partitions: PARTITIONS.iter().map(|(topic, _)| i32::from(*topic == name)).sum(),
            // The faults of the scenario require this number.
            replication_factor: client.context.shared.logs[0].replicas.try_into().expect("few replicas"),
            assignments: Vec::new(),
            configs: settings.iter().map(config).collect(),
        }];
        match connection.call(&create_topics::Request { topics, ..Default::default() }).await?.topics[0].error_code {
            ErrorCode::TOPIC_ALREADY_EXISTS => {}
            code => client.succeeded("CreateTopics", code)?,
        }
        let id = connection.describe(name).await?.topics[0].topic_id;
        client.context.shared.kafka.lock().topic_ids.insert(name.to_owned(), id);
    }
    // A group without offsets would expire during a suspension, and count its generations anew.
    Member::of(GROUP).commit_until(&mut Connection::to_coordinator(client, GROUP).await?, ErrorCode::NONE).await
}

async fn use_partitions(client: &Client<'_>) {
    join_all((0..PARTITIONS.len()).map(|partition| client.retry(move || wake_fetcher(client, partition)))).await;
    let rack = &any_rack(client);
    join_all((0..PARTITIONS.len()).map(|partition| client.retry(move || read_in_rack(client, partition, rack)))).await;
    for _ in 0..CLOSED_CONNECTIONS {
        if client.retry(|| is_stored_after_close(client, 0)).await {
            return;
        }
    }
    let details = format!("{CLOSED_CONNECTIONS} connections in a row have lost batches");
    client.check("acks=0", Err(Violation::new("kafka-batches-outlive-their-connection", details)));
}

/// Appends while a fetch waits at the end, for longer than the task may take.
async fn wake_fetcher(client: &Client<'_>, partition: usize) -> Option<()> {
    let mut producer = Connection::to_leader(client, partition).await?;
    producer.list_end(partition).await?;
    let mut connection = Connection::open(client, producer.address.clone()).await?;
    connection.timeout = TASK_LIMIT;
    let mut fetcher = Fetcher::new(connection);
    let end = client.partition(partition, |history| history.end());
    fetcher.positions.insert(partition, end);
    fetcher.request(i32::MAX, 1).await?;
    client.sleep_up_to(RETRY_MS).await;
    producer.append(partition).await?;
    fetcher.receive().await?;
    (*fetcher.positions.get(&partition)? > end).then_some(())
}

/// Sends batches with `acks=0` to a leader, and closes the connection at once.
async fn is_stored_after_close(client: &Client<'_>, partition: usize) -> Option<bool> {
    let mut producer = Connection::to_leader(client, partition).await?;
    let mut observer = Connection::open(client, producer.address.clone()).await?;
    producer.append(partition).await?;
    let end = || client.partition(partition, |history| history.end());
    let mut expected = end();
    for _ in 0..UNANSWERED_BATCHES {
        let batch = new_batch(client, producer.number);
        expected += batch.values.len() as u64;
        producer.send_batch(partition, &batch, None, Acks::None).await?;
    }
    drop(producer);
    for _ in 0..POLLS {
        client.sleep_up_to(RETRY_MS).await;
        observer.list_end(partition).await?;
        if end() >= expected {
            return Some(true);
        }
    }
    Some(false)
}

/// The former members have vanished, and must not block the rebalance.
async fn use_group(client: &Client<'_>) -> Option<()> {
    let mut member = Member::of(GROUP);
    let mut connection = Connection::to_coordinator(client, GROUP).await?;
    member.read_offset(&mut connection).await?;
    member.enter(&mut connection).await?;
    member.commit_until(&mut connection, ErrorCode::NONE).await?;
    member.leave(&mut connection).await
}

async fn produce(client: &Client<'_>) {
    let idle = client.context.shared.kafka.lock().idle_producer.take();
    let mut producer = match idle {
        Some(mut producer) => {
            if client.once_in(2) {
                producer.send_damaged(client).await;
            }
            producer
        }
        None => client.retry(|| Idempotent::start(client)).await,
    };
    producer.deliver(client, &mut None).await;
    client.context.shared.kafka.lock().idle_producer = Some(producer);
}
