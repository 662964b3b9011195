//! A client that reads a log continuously and compares each record with the one that an
//! [`Appender`](crate::Appender) sent.

use std::time::Duration;

use quipu_protocol::LogName;
use quipu_sdk::{Client, NodeId, ReadError, ReadRecord, ReaderConfig, system};
use tokio::sync::{oneshot, watch};

use crate::TIMEOUT;
use crate::appender::{number_of, payload};
use crate::pace::Pace;

/// Time between two passes, while no test waits for one.
const REST: Duration = Duration::from_secs(1);

/// A reader in the background. It repeats linearizable reads of the whole log.
pub struct Auditor {
    pace: Pace,
    stop: watch::Sender<bool>,
    passes: watch::Receiver<u64>,
    found: oneshot::Receiver<Result<(), String>>,
}

impl Auditor {
    /// Reads a log until it is stopped or finds a wrong record.
    pub fn start(client: &Client, log: &LogName) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (progress, passes) = watch::channel(0);
        let (finished, found) = oneshot::channel();
        let (client, log) = (client.clone(), log.clone());
        let pace = Pace::resting_for(REST);
        let shared_pace = pace.clone();
        let run = async move {
            let _ = finished.send(audit(&client, &log, &shared_pace, &stopped, &progress).await);
        };
        system::environment().tasks.spawn("auditor", Box::pin(run)).detach();
        Self { pace, stop, passes, found }
    }

    /// Waits until it has read every record that the log has now.
    ///
    /// # Panics
    /// If it has read a wrong record.
    pub async fn reads_all_again(&mut self) {
        // The current pass may have begun earlier.
        let enough = *self.passes.borrow() + 2;
        let reaching = async { self.passes.wait_for(|&passes| passes >= enough).await.map(drop) };
        let reached = self.pace.at_full_speed(tokio::time::timeout(TIMEOUT, reaching)).await;
        let reached = reached.unwrap_or_else(|_| panic!("the log was not read twice within {TIMEOUT:?}"));
        if reached.is_err() {
            let found = self.found.try_recv();
            panic!("the auditor ended: {found:?}");
        }
    }

    /// Stops reading.
    ///
    /// # Panics
    /// If it has read a wrong record.
    pub async fn stop(self) {
        let _ = self.stop.send(true);
        let found = self.found.await.expect("the auditor did not panic");
        found.unwrap_or_else(|wrong| panic!("a reader got a wrong record: {wrong}"));
    }
}

/// Reads a node's own copy once, from start to end.
///
/// # Errors
/// If it cannot be read.
///
/// # Panics
/// If a record differs from the appended one.
pub async fn reads_own_copy(client: &Client, log: &LogName, node: NodeId) -> Result<(), ReadError> {
    let config = ReaderConfig::default().node(node);
    let mut reader = client.reader(log, config).expect("a reader");
    let mut check = Check::default();
    while let Some(record) = reader.next().await? {
        check.record(log, &record).unwrap_or_else(|wrong| panic!("node {node}: {wrong}"));
    }
    Ok(())
}

async fn audit(
    client: &Client,
    log: &LogName,
    pace: &Pace,
    stopped: &watch::Receiver<bool>,
    progress: &watch::Sender<u64>,
) -> Result<(), String> {
    while !*stopped.borrow() {
        let mut reader = client.reader(log, ReaderConfig::default()).expect("a reader");
        let mut check = Check::default();
        loop {
            match reader.next().await {
                Ok(Some(record)) => check.record(log, &record)?,
                Ok(None) => break,
                // No replica could answer for some time. That is no wrong record.
                Err(error) if error.is_retryable() => {}
                Err(error) => return Err(format!("{error:?}")),
            }
        }
        progress.send_modify(|passes| *passes += 1);
        pace.end_burst().await;
    }
    Ok(())
}

/// Progress of one pass.
#[derive(Default)]
struct Check {
    records: u64,
    last: Option<u64>,
}

impl Check {
    /// Checks that offsets are contiguous, and that values are complete, without repeats,
    /// and in the order in which one appender sent them.
    fn record(&mut self, log: &LogName, record: &ReadRecord) -> Result<(), String> {
        let ReadRecord { offset, value, .. } = record;
        if offset.get() != self.records {
            return Err(format!("offset {offset} came where {} was next", self.records));
        }
        let value = value.as_ref().ok_or_else(|| format!("the record at {offset} has no value"))?;
        let number = number_of(log, value).ok_or_else(|| format!("the record at {offset} was never appended"))?;
        if payload(log, number) != *value {
            return Err(format!("the record at {offset} is not record {number} as it was appended"));
        }
        if self.last.is_some_and(|last| number <= last) {
            return Err(format!("record {number} at {offset} came after record {:?}", self.last));
        }
        (self.records, self.last) = (self.records + 1, Some(number));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quipu_protocol::{Offset, Timestamp};

    use super::*;

    fn log() -> LogName {
        "orders".parse().expect("a log's name")
    }

    fn check(records: &[(u64, Bytes)]) -> Result<(), String> {
        let mut check = Check::default();
        for (offset, value) in records {
            let (offset, value) = (Offset::new(*offset), Some(value.clone()));
            let record = ReadRecord::new(
                offset,
                quipu_sdk::Record { timestamp: Timestamp::new(0), key: None, value, headers: Vec::new() },
            );
            check.record(&log(), &record)?;
        }
        Ok(())
    }

    #[test]
    fn auditor_accepts_appended_records_only() {
        let value = |number| payload(&log(), number);
        check(&[(0, value(0)), (1, value(1)), (2, value(5))]).expect("a record that was never sent may be missing");
        let mut flipped = value(1).to_vec();
        let last = flipped.len() - 1;
        flipped[last] ^= 1;
        for (wrong, complaint) in [
            (vec![(1, value(0))], "came where 0 was next"),
            (vec![(0, value(0)), (1, value(0))], "came after"),
            (vec![(0, value(1)), (1, value(0))], "came after"),
            (vec![(0, value(0)), (1, flipped.into())], "is not record 1"),
            (vec![(0, Bytes::from_static(b"orders"))], "never appended"),
            (vec![(0, payload(&"returns".parse().expect("a name"), 0))], "never appended"),
        ] {
            let found = check(&wrong).expect_err("it is wrong");
            assert!(found.contains(complaint), "{found}");
        }
    }
}
