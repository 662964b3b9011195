//! Checks that a reader at a log's end, on any replica, gets the next record soon after its
//! acknowledgement, and not only after another event or a timeout. A reader also leaves a leader
//! whose disk hangs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quipu_sdk::{Consistency, LogName, NodeId, Offset, ReadFrom, Reader, ReaderConfig};

use super::probe::append_until_acknowledged;
use crate::environment::clock::now;
use crate::violation::Violation;
use crate::workloads::Context;

/// Time after which the reader is certainly waiting.
const SETTLING_TIME: Duration = Duration::from_millis(500);
/// Time within which an acknowledged record is applied everywhere, on the slowest disk and link. It
/// is shorter than the time after which a waiting reader asks again.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Time in which a node notices that its disk hangs, and hands over.
const HAND_OVER_TIME: Duration = Duration::from_secs(4);

/// Waits at the end of `log` while a record is appended.
pub(super) async fn are_notified(context: &Context, log: &str) {
    let name: LogName = log.parse().expect("a good name");
    loop {
        let Some((node, end, mut reader)) = follower(context, &name).await else {
            context.pause(100).await;
            continue;
        };
        // Any record that comes now was appended before.
        if context.environment.clock.timeout(SETTLING_TIME, reader.next()).await.is_ok() {
            continue;
        }
        append_until_acknowledged(context, log).await;
        match context.environment.clock.timeout(DELIVERY_TIMEOUT, reader.next()).await {
            Ok(Ok(_)) => return,
            Ok(Err(_)) => {}
            Err(_) => {
                let details = format!("log {log}: nothing came at {node} from {end} on within {DELIVERY_TIMEOUT:?}");
                context.shared.recorder.violated(now(), Violation::new("waiting-readers-are-notified", details), None);
                return;
            }
        }
    }
}

/// Waits at the end of `log`, and sets `leader` to the node whose disk is to hang. Returns once the reader
/// has a record that was appended after the hand-over.
pub(super) async fn leave_a_hung_disk(context: &Context, log: &str, leader: &AtomicU64) {
    let (Context { client, environment, .. }, name) = (context, log.parse::<LogName>().expect("a good name"));
    let config = ReaderConfig::default().from(ReadFrom::Offset(end_of(context, &name).await)).follow(true);
    let mut reader = client.reader(&name, config).expect("a good configuration");
    let _ = environment.clock.timeout(SETTLING_TIME, reader.next()).await;
    // A log that sleeps has no leader.
    let Some(node) = client.describe_log(&name).await.ok().and_then(|description| description.leader) else { return };
    leader.store(node.get(), Ordering::Relaxed);
    environment.clock.sleep(SETTLING_TIME).await;
    append_until_acknowledged(context, log).await;
    environment.clock.sleep(HAND_OVER_TIME).await;
    append_until_acknowledged(context, log).await;
    let end = end_of(context, &name).await;
    while reader.next().await.is_ok_and(|record| record.is_some_and(|record| record.offset.next() < end)) {}
}

async fn end_of(context: &Context, log: &LogName) -> Offset {
    loop {
        match context.client.offsets(log, Consistency::Linearizable).await {
            Ok(range) => return range.end(),
            Err(_) => context.pause(100).await,
        }
    }
}

/// Opens a reader at the end of the log, on one of its replicas.
async fn follower(context: &Context, log: &LogName) -> Option<(NodeId, Offset, Reader)> {
    let replicas = context.client.describe_log(log).await.ok()?.replicas;
    let replica = replicas.get(usize::try_from(context.below(replicas.len() as u64)).ok()?)?;
    let end = context.client.offsets(log, Consistency::Linearizable).await.ok()?.end();
    let config = ReaderConfig::default()
        .from(ReadFrom::Offset(end))
        .follow(true)
        .consistency(Consistency::Local)
        .node(replica.node);
    let reader = context.client.reader(log, config).expect("a good configuration");
    Some((replica.node, end, reader))
}
