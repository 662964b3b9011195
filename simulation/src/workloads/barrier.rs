//! Barriers, reads of any replica after them, and the reported age of replicas.

use std::time::Duration;

use futures_util::future::{join, join_all};
use quipu_protocol::transport::{ChannelOptions, channel};
use quipu_protocol::v1;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_sdk::{Consistency, LogName, NodeId, Offset, ReadFrom, ReaderConfig};

use super::Context;
use super::read::{failed_read, place};
use crate::environment::clock::{Suspensions, now};
use crate::history::{Call, Outcome};

/// Maximum distance from the start of a read to the barrier, in records.
const BEFORE: u64 = 20;
/// Timeout of a request to one node. Below its lease, so that a leader without a majority is asked several times.
const NODE_TIMEOUT: Duration = Duration::from_millis(150);

/// Requests barriers, reads after them on any replica, and asks nodes for the end and age of their
/// replicas.
pub(super) async fn run(context: Context, log: usize, pause_ms: u64) {
    let log = context.log(log);
    // A barrier may take long while a leader is cut off, which is just when nodes have to be asked.
    join(local_ends(&context, &log, pause_ms), barriers(&context, &log, pause_ms)).await;
}

/// Requests barriers from all nodes, whichever of them leads.
pub(super) async fn at_each_node(context: Context, log: usize, pause_ms: u64) {
    let log = context.log(log);
    join_all(context.addresses.iter().map(|address| at_node(&context, address, &log, pause_ms))).await;
}

async fn at_node(context: &Context, address: &str, log: &LogName, pause_ms: u64) {
    let channel = channel(&context.environment, address, ChannelOptions::default()).expect("the address of a node");
    let mut records = RecordsClient::new(channel);
    while context.is_working() {
        context.pause(pause_ms).await;
        let consistency = v1::Consistency::Linearizable.into();
        let request = v1::OffsetsRequest { log: log.to_string(), consistency, log_id: 0 };
        let operation = context.invoke(log.as_str(), Call::End);
        let outcome = match context.environment.clock.timeout(NODE_TIMEOUT, records.offsets(request)).await {
            Ok(Ok(offsets)) => Outcome::End { end: offsets.into_inner().end },
            Ok(Err(status)) => Outcome::Failed { why: status.message().to_owned() },
            Err(_) => Outcome::Failed { why: format!("{address} did not answer within {NODE_TIMEOUT:?}") },
        };
        context.complete(operation, outcome);
    }
}

async fn local_ends(context: &Context, log: &LogName, pause_ms: u64) {
    while context.is_working() {
        context.pause(40 + 4 * pause_ms).await;
        local_end(context, log).await;
    }
}

async fn barriers(context: &Context, log: &LogName, pause_ms: u64) {
    while context.is_working() {
        context.pause(pause_ms * 2).await;
        let operation = context.invoke(log.as_str(), Call::End);
        let barrier = match context.client.barrier(log).await {
            Ok(barrier) => barrier,
            Err(error) => {
                context.complete(operation, Outcome::Failed { why: error.to_string() });
                continue;
            }
        };
        let end = barrier.end.get();
        context.complete(operation, Outcome::End { end });

        let from = end.saturating_sub(1 + context.below(BEFORE));
        let max = 1 + context.below(2 * BEFORE);
        let node = (context.below(3) == 0).then(|| some_node(context));
        let config = ReaderConfig::default()
            .from(ReadFrom::Offset(Offset::new(from)))
            .max_records(max)
            .consistency(Consistency::Local)
            .node(node)
            .after(barrier)
            .after_wait(Duration::from_millis(500));
        let mut reader = context.client.reader(log, config).expect("a good configuration");
        let operation = context.invoke(log.as_str(), Call::ReadAfter { from, max, barrier: end });
        let mut records = Vec::new();
        let outcome = loop {
            match reader.next().await {
                Ok(Some(record)) => records.push(place(context, &record)),
                Ok(None) => break Outcome::Read { records },
                Err(error) => break failed_read(context, &error),
            }
        };
        context.complete(operation, outcome);
    }
}

/// Reads the end and age of a node's replica.
async fn local_end(context: &Context, log: &LogName) {
    let node = some_node(context);
    let asked = Moment { uncounted: now(), counted: context.suspensions.counted(now()) };
    let operation = context.invoke(log.as_str(), Call::LocalEnd { node: node.get() });
    let outcome = match context.client.local_offsets(log, Some(node)).await {
        Ok(local) => Outcome::LocalEnd {
            end: local.range.end().get(),
            leader_end: local.staleness.leader_end.get(),
            age_ms: local.staleness.age.map(|age| uncounted_ms(&context.suspensions, asked, age)),
        },
        Err(error) => Outcome::Failed { why: error.to_string() },
    };
    context.complete(operation, outcome);
}

/// A time of the run, without and with the suspensions before it.
#[derive(Clone, Copy)]
struct Moment {
    uncounted: Duration,
    counted: Duration,
}

/// Age of an answer to a request that was sent at `asked`, without suspensions. Those that began
/// after the request do not matter: the answer may have been given before them.
fn uncounted_ms(suspensions: &Suspensions, asked: Moment, age: Duration) -> u64 {
    let as_of = asked.counted.checked_sub(age);
    let age = as_of.map_or(age, |as_of| asked.uncounted.saturating_sub(suspensions.uncounted(as_of)));
    // Rounded up, as nodes do.
    u64::try_from(age.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
}

fn some_node(context: &Context) -> NodeId {
    NodeId::new(1 + context.below(context.addresses.len() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn age_excludes_suspensions_during_the_request() {
        let suspensions = Suspensions::default();
        suspensions.add(MS(100), MS(60_000));
        let asked = Moment { uncounted: MS(300), counted: suspensions.counted(MS(300)) };
        suspensions.add(MS(400), MS(7_200_000));
        assert_eq!(uncounted_ms(&suspensions, asked, MS(50)), 50);
        assert_eq!(uncounted_ms(&suspensions, asked, MS(60_250)), 250, "state of before the first suspension");
    }
}
