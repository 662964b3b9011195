//! Needs hundreds of sleeping logs at once, while a bystander appends to its own log.
//!
//! These calls are not in the history: the checks are about time, and other runs check the records.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quipu_sdk::{Client, ClientConfig, LogConfig, LogName, ProducerConfig};

use super::Context;
use crate::environment::clock::now;
use crate::scenario::BurstPlan;

/// Number of logs that are created and written at a time, before the burst.
const PREPARED_AT_ONCE: usize = 32;
/// Pause between two appends of the bystander.
const BYSTANDER_PAUSE: Duration = Duration::from_millis(200);

/// Creates the logs, with a record each.
pub(crate) async fn prepare(context: &Context, plan: BurstPlan) {
    let client = &new_client(context);
    let prepare = |log: LogName| async move {
        while client.create_log(&log, LogConfig::default()).await.is_err() {}
        append(client, &log).await;
    };
    stream::iter(logs(plan)).for_each_concurrent(PREPARED_AT_ONCE, prepare).await;
}

/// Uses all logs at once. Returns the longest time that an append of the bystander took meanwhile.
pub(crate) async fn run(context: &Context, plan: BurstPlan) -> Duration {
    let client = &new_client(context);
    let bystander = new_client(context);
    let own_log = context.log(0);
    let burst = async {
        if plan.by_member {
            return read_all(client, plan).await;
        }
        stream::iter(logs(plan)).for_each_concurrent(None, |log| async move { append(client, &log).await }).await;
    };
    let mut longest = Duration::ZERO;
    let mut began = None;
    let appends = async {
        loop {
            let at = *began.insert(now());
            append(&bystander, &own_log).await;
            longest = longest.max(now() - at);
            began = None;
            context.environment.clock.sleep(BYSTANDER_PAUSE).await;
        }
    };
    tokio::select! {
        biased;
        () = burst => {}
        () = appends => {}
    }
    longest.max(began.map_or(Duration::ZERO, |at| now() - at))
}

/// Reads a record of each log as a member of a reader group, which then vanishes.
async fn read_all(client: &Client, plan: BurstPlan) {
    let group = "burst".parse().expect("a good name");
    let pattern = "burst/*".parse().expect("a good pattern");
    let mut member = loop {
        if let Ok(member) = client.reader_group(&group, &pattern).join().await {
            break member;
        }
    };
    let mut delivered = BTreeSet::new();
    while delivered.len() < plan.logs as usize {
        // The member retries a log after its error.
        if let Ok(records) = member.next().await {
            delivered.insert(records.log_id);
            let _ = member.commit_in_background(records.log_id, records.next);
        }
    }
}

async fn append(client: &Client, log: &LogName) {
    let producer = client.producer(log, ProducerConfig::default()).expect("a good configuration");
    while producer.append(vec![producer.record(Bytes::from_static(b"record"))]).await.is_err() {}
}

/// A client with connections of its own, and with the timeouts that users have.
fn new_client(context: &Context) -> Client {
    let config = ClientConfig::new(context.addresses.iter().cloned());
    Client::new(config, context.environment.clone()).expect("a good configuration")
}

fn logs(plan: BurstPlan) -> impl Iterator<Item = LogName> {
    (0..plan.logs).map(|number| format!("burst/{number}").parse().expect("a good name"))
}
