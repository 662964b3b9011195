//! A client that appends continuously and records the result of each append.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::{LogName, Offset};
use quipu_sdk::{AppendError, Client, Delivery, Producer, ProducerConfig, system};
use tokio::sync::{mpsc, oneshot, watch};

use crate::pace::Pace;

/// Appends in flight at a time.
const IN_FLIGHT: usize = 64;
/// Appends in a burst.
const BURST: u64 = 16;
/// Time between two bursts, while no test waits for acknowledgements.
const REST: Duration = Duration::from_millis(250);

/// An appender that runs in the background.
pub struct Appender {
    log: LogName,
    pace: Pace,
    stop: watch::Sender<bool>,
    acknowledged: watch::Receiver<u64>,
    ledger: oneshot::Receiver<Ledger>,
}

/// Results of all appends, in the order in which they were sent.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Acknowledged records with their offsets.
    pub acknowledged: Vec<(Offset, Bytes)>,
    /// Records of unknown outcome: stored or not.
    pub unknown: Vec<Bytes>,
}

impl Appender {
    /// Appends to a log until it is stopped, one record in each append.
    pub fn start(client: &Client, log: &LogName) -> Self {
        let producer =
            client.producer(log, ProducerConfig::default().batch_records(1).in_flight(IN_FLIGHT)).expect("a producer");
        let (stop, stopped) = watch::channel(false);
        let (progress, acknowledged) = watch::channel(0);
        let (finished, ledger) = oneshot::channel();
        let (deliveries, delivered) = mpsc::channel(IN_FLIGHT);
        let (log, sent_to) = (log.clone(), log.clone());
        let pace = Pace::resting_for(REST);
        let shared_pace = pace.clone();
        let run = async move {
            let ((), ledger) =
                tokio::join!(send(producer, &sent_to, &shared_pace, deliveries, stopped), keep(delivered, progress));
            let _ = finished.send(ledger);
        };
        system::environment().tasks.spawn("appender", Box::pin(run)).detach();
        Self { log, pace, stop, acknowledged, ledger }
    }

    /// Waits until it has `records` acknowledged records since its start.
    pub async fn has_acknowledged(&self, records: u64) {
        let mut acknowledged = self.acknowledged.clone();
        // `wait_for` returns a read lock. It is dropped before the count is read again:
        // otherwise an acknowledgement in between would cause a deadlock.
        let reaching = async { acknowledged.wait_for(|&n| n >= records).await.map(drop) };
        let reached = self.pace.at_full_speed(tokio::time::timeout(crate::TIMEOUT, reaching)).await;
        let so_far = *self.acknowledged.borrow();
        match reached {
            Ok(Ok(())) => {}
            Ok(Err(_)) => panic!("the appender ended at {so_far} acknowledged records"),
            Err(_) => panic!("only {so_far} of {records} records were acknowledged in {:?}", crate::TIMEOUT),
        }
    }

    /// Waits until `records` more records are acknowledged than now.
    pub async fn acknowledges_more(&self, records: u64) {
        let now = *self.acknowledged.borrow();
        self.has_acknowledged(now + records).await;
    }

    /// Number of acknowledged records.
    pub fn acknowledged(&self) -> u64 {
        *self.acknowledged.borrow()
    }

    /// Value of the record `number`, counted from 0.
    pub fn value(&self, number: u64) -> Bytes {
        payload(&self.log, number)
    }

    /// Stops appending, waits for the appends in flight, and returns the ledger.
    pub async fn stop(self) -> Ledger {
        let _ = self.stop.send(true);
        self.ledger.await.expect("the appender did not panic")
    }
}

async fn send(
    producer: Producer,
    log: &LogName,
    pace: &Pace,
    deliveries: mpsc::Sender<(Bytes, Delivery)>,
    stop: watch::Receiver<bool>,
) {
    for number in 0_u64.. {
        if *stop.borrow() {
            break;
        }
        let value = payload(log, number);
        let record = producer.record(value.clone());
        let delivery = producer.send(record).await.unwrap_or_else(|error| panic!("record {number}: {error:?}"));
        if deliveries.send((value, delivery)).await.is_err() {
            break;
        }
        if (number + 1).is_multiple_of(BURST) {
            pace.end_burst().await;
        }
    }
}

async fn keep(mut delivered: mpsc::Receiver<(Bytes, Delivery)>, progress: watch::Sender<u64>) -> Ledger {
    let mut ledger = Ledger::default();
    while let Some((value, delivery)) = delivered.recv().await {
        match delivery.await {
            Ok(offset) => ledger.acknowledged.push((offset, value)),
            Err(AppendError::OutcomeUnknown { .. }) => ledger.unknown.push(value),
            // The record was not stored: it must not be found.
            Err(error) if error.has_no_side_effects() => {}
            Err(error) => panic!("an append failed with an unexpected error: {error:?}"),
        }
        progress.send_replace(ledger.acknowledged.len() as u64);
    }
    ledger
}

/// Unique value of a record: the log, the record's number, and up to 600 pseudo-random bytes.
pub(crate) fn payload(log: &LogName, number: u64) -> Bytes {
    let mut value = format!("{log}/{number:08}/").into_bytes();
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let length = value.len() + (state % 601) as usize;
    while value.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        value.extend_from_slice(&state.to_le_bytes());
    }
    value.truncate(length);
    value.into()
}

/// Number of a record that an appender to `log` sent, read from its first bytes.
pub(crate) fn number_of(log: &LogName, value: &[u8]) -> Option<u64> {
    let digits = value.strip_prefix(log.as_str().as_bytes())?.strip_prefix(b"/")?.split(|byte| *byte == b'/').next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}
