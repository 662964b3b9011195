//! The load of a game, and the check of its acknowledged records.

use std::time::Duration;

use quipu_admin::failure::Failure;
use quipu_cli::replay::Playback;
use quipu_cli::report;
use quipu_output::{counted, grouped};
use quipu_sdk::{
    Client, Digest, Environment, LogConfig, LogName, Offset, ProducerConfig, ReadFrom, ReadRecord, ReaderConfig,
    Record, TimeSpan,
};
use serde_json::json;
use tokio::sync::mpsc;

/// Total size after which the load stops, so that it fills neither the small disks nor the memory of this process.
const MAX_BYTES: usize = 48 << 20;
/// Size that each record counts towards [`MAX_BYTES`], besides its key, value and headers.
const BYTES_OF_AN_EMPTY_RECORD: usize = 64;
const IN_FLIGHT: usize = 4_096;

/// Appends the load, and remembers each acknowledged record for the final check.
pub(super) struct Ledger {
    client: Client,
    environment: Environment,
    log: LogName,
    /// Offset and hash of each acknowledged record.
    acknowledged: Vec<(Offset, Digest)>,
    /// Number of records whose append has failed.
    failed: u64,
    /// Longest time from sending a record to its outcome.
    longest_wait: Duration,
}

impl Ledger {
    pub(super) async fn open(client: Client, environment: Environment) -> Result<Self, Failure> {
        let log = "orders".parse()?;
        client.create_log(&log, LogConfig::default().retention_bytes(2 * MAX_BYTES as u64)).await?;
        Ok(Self { client, environment, log, acknowledged: Vec::new(), failed: 0, longest_wait: Duration::ZERO })
    }

    /// Appends the records of `playback`, and then generated ones, up to [`MAX_BYTES`]. Never completes, unless the
    /// producer cannot be created.
    pub(super) async fn keep_appending(&mut self, mut playback: Option<Playback>) -> Failure {
        let producer = match self.client.producer(&self.log, ProducerConfig::default()) {
            Ok(producer) => producer,
            Err(error) => return error.into(),
        };
        let (sent, mut unanswered) = mpsc::channel(IN_FLIGHT);
        let environment = &self.environment;
        let sending = async {
            let mut bytes = 0;
            let mut number = 0;
            while bytes < MAX_BYTES
                && let Ok(permit) = sent.reserve().await
            {
                let record = next(&mut playback, number, environment).await;
                let parts =
                    record.headers.iter().map(|header| &header.value).chain([&record.key, &record.value]).flatten();
                bytes += parts.fold(BYTES_OF_AN_EMPTY_RECORD, |sum, part| sum + part.len());
                number += 1;
                let began = environment.clock.monotonic();
                let delivery = producer.send(record.clone()).await;
                permit.send((began, delivery, record));
            }
        };
        let recording_outcomes = async {
            while let Some((began, delivery, record)) = unanswered.recv().await {
                let acknowledged_at = match delivery {
                    Ok(delivery) => delivery.await.ok(),
                    Err(_) => None,
                };
                match acknowledged_at {
                    Some(offset) => {
                        self.acknowledged.push((offset, ReadRecord::new(offset, record).digest()));
                    }
                    None => self.failed += 1,
                }
                self.longest_wait = self.longest_wait.max(environment.clock.monotonic().saturating_sub(began));
            }
        };
        tokio::join!(sending, recording_outcomes);
        std::future::pending().await
    }

    /// Compares the log with the acknowledged records, and returns the summary.
    pub(super) async fn check(&mut self) -> Result<String, Failure> {
        let mut reader = self.client.reader(&self.log, ReaderConfig::default().from(ReadFrom::Start))?;
        self.acknowledged.sort_unstable();
        let acknowledged_count = self.acknowledged.len() as u64;
        let mut intact = 0;
        while let Some(record) = reader.next().await? {
            if self.acknowledged.binary_search(&(record.offset, record.digest())).is_ok() {
                intact += 1;
            }
        }
        if intact < acknowledged_count {
            return Err(Failure::Refused(format!(
                "{} of {} acknowledged records of {} are missing or changed",
                grouped(acknowledged_count - intact),
                grouped(acknowledged_count),
                self.log
            )));
        }
        let failed = counted(self.failed, "append", "appends");
        let wait = TimeSpan(self.longest_wait);
        Ok(format!(
            "The application: {failed} failed, and the slowest took {wait}.\nAll {} acknowledged records are intact.",
            grouped(acknowledged_count)
        ))
    }
}

/// Returns the next record of the load: from `playback` while that lasts, and then a generated order. Generated orders
/// come at about 100 per second.
async fn next(playback: &mut Option<Playback>, number: u64, Environment { clock, random, .. }: &Environment) -> Record {
    if let Some(source) = playback {
        match source.next().await {
            Ok(Some((_, record))) => return Record { timestamp: clock.wall(), ..record },
            Ok(None) => report("the replay is over: generated records follow"),
            Err(failure) => report(&format!("{}: generated records follow", failure.message().unwrap_or_default())),
        }
        *playback = None;
    }
    if number.is_multiple_of(10) {
        clock.sleep(Duration::from_millis(100)).await;
    }
    let customer = random.below(1_000);
    let value = json!({ "order": number, "customer": { "id": customer }, "cents": random.below(20_000) });
    Record { key: Some(format!("customer-{customer}").into()), ..Record::new(clock.wall(), value.to_string().into()) }
}
