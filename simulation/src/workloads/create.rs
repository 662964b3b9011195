//! Creates logs while faults strike, and appends a little to each.

use std::time::Duration;

use futures_util::future::join_all;
use quipu_protocol::LogId;
use quipu_sdk::{CreateLogError, LogConfig, LogName, ProducerConfig};

use super::append::outcome;
use super::{Context, record};
use crate::environment::clock::now;
use crate::history::{AppendConditions, Call, Outcome};

/// Number of creations that a visitor has in flight.
const CREATED_AT_ONCE: usize = 16;

pub(super) async fn run(context: Context, logs: u64, replicas: u32, pause_ms: u64) {
    for _ in 0..logs {
        context.pause(pause_ms).await;
        if !context.is_working() {
            return;
        }
        let name: LogName = context.shared.counters.log().parse().expect("a good name");
        let config = LogConfig::default().replicas(replicas);
        create(&context, &name, name.as_str(), config).await;
        append_one(&context, &name).await;
    }
}

/// Creates logs at once, and appends to one of them now and then. Most of them sleep at any time.
pub(super) async fn visit(context: Context, logs: u64, replicas: u32, pause_ms: u64, lasts_ms: u64) {
    let end = now() + Duration::from_millis(lasts_ms);
    let names: Vec<LogName> = (0..logs).map(|_| context.shared.counters.log().parse().expect("a good name")).collect();
    let config = LogConfig::default().replicas(replicas);
    for some in names.chunks(CREATED_AT_ONCE).take_while(|_| now() < end) {
        join_all(some.iter().map(|name| create(&context, name, name.as_str(), config))).await;
    }
    while context.is_working() && now() < end {
        let Some(name) = usize::try_from(context.below(logs)).ok().and_then(|at| names.get(at)) else { return };
        append_one(&context, name).await;
        context.pause(pause_ms).await;
    }
}

/// Creates a log, which is called `known_as` in the history. Returns its id if it was created.
pub(crate) async fn create(context: &Context, name: &LogName, known_as: &str, config: LogConfig) -> Option<LogId> {
    let replicas = config.replicas.unwrap_or_default();
    let operation = context.invoke(known_as, Call::Create { replicas });
    let answer = context.client.create_log(name, config).await;
    let outcome = match &answer {
        Ok(_) => Outcome::Created,
        Err(CreateLogError::Request(error)) if !error.has_no_side_effects() => {
            Outcome::Unknown { why: error.to_string() }
        }
        Err(error) => Outcome::Failed { why: error.to_string() },
    };
    context.complete(operation, outcome);
    Some(answer.ok()?.log.id)
}

async fn append_one(context: &Context, name: &LogName) {
    let producer = context.client.producer(name, ProducerConfig::default()).expect("a good configuration");
    let values = context.shared.counters.values(1);
    let records = values.iter().map(|value| record(*value, 0)).collect();
    let call =
        Call::Append { producer: context.shared.counters.producer(), values, conditions: AppendConditions::default() };
    let operation = context.invoke(name.as_str(), call);
    // Waits for the answer as long as the job lasts.
    let answer = producer.append(records).await;
    context.complete(operation, outcome(answer));
}
