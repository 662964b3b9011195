//! Calls that need a call from one node to another: between a coordinator and logs, or to the catalog's leader.

use std::time::Duration;

use futures_util::future::join_all;
use quipu_sdk::{LogName, TopicConfig, TopicName};

use super::{Context, record};

/// Number of partitions, whose leaders are on different nodes.
const PARTITIONS: u32 = 3;
/// Number of transactional ids, so that several coordinators take part.
const PRODUCERS: u64 = 4;
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Creates a topic unless it exists, commits transactions on all its partitions, and waits until readers can get them.
pub(crate) async fn run(context: &Context) {
    let topic: TopicName = "spanning".parse().expect("a good name");
    let config = TopicConfig::new(PARTITIONS);
    retry(context, || async { context.client.create_topic(&topic, config.clone()).await.ok().map(drop) }).await;
    let logs: Vec<LogName> = (0..PARTITIONS).map(|number| topic.partition(number)).collect();
    let logs = &logs;
    join_all((0..PRODUCERS).map(|number| retry(context, move || commit(context, number, logs)))).await;
    for log in logs {
        retry(context, || is_stable(context, log)).await;
    }
}

async fn commit(context: &Context, number: u64, logs: &[LogName]) -> Option<()> {
    let id = format!("spanning-{number}").parse().expect("a good id");
    let mut producer = context.client.transactional_producer(&id, TRANSACTION_TIMEOUT).await.ok()?;
    let mut transaction = producer.begin().await.ok()?;
    for log in logs {
        transaction.append(log, &[record(number, 30)]).await.ok()?;
    }
    transaction.commit().await.ok()
}

async fn is_stable(context: &Context, log: &LogName) -> Option<()> {
    let end = context.client.barrier(log).await.ok()?.end;
    let unstable = context.client.unstable_offsets(log).await.ok()?;
    (unstable.start() >= end).then_some(())
}

async fn retry<F: Future<Output = Option<()>>>(context: &Context, step: impl Fn() -> F) {
    while step().await.is_none() {
        context.environment.clock.sleep(RETRY_DELAY).await;
    }
}
