//! `quipu replay`: the records of a log or a topic, at the pace of their timestamps.

use std::collections::{BTreeSet, VecDeque};
use std::io::Write as _;
use std::time::Duration;

use clap::Args;
use quipu_admin::Since;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, counted};
use quipu_sdk::{
    Client, Consistency, Environment, LogId, LogName, LogRef, Offset, ProducerConfig, ReadFrom, ReadRecord,
    ReaderConfig, Record, TimeSpan, Timestamp,
};

use crate::connection::{ConnectionArguments, connect_failure};
use crate::{partitions, transfer_bar};

/// Maximum number of bytes that are read ahead, in all partitions together. A partition may exceed its share by one
/// record.
const MAX_TOTAL_BUFFER_BYTES: usize = 64 << 20;
/// Maximum number of bytes that are read ahead in one partition.
const MAX_PARTITION_BUFFER_BYTES: usize = 4 << 20;
/// Number of records that may be unacknowledged.
const MAX_UNACKNOWLEDGED_RECORDS: usize = 8_192;

/// Play a log or a topic into another cluster, at its original pace.
///
/// Ends at the source's present end. Keys, values and headers stay, and so does the order in each
/// partition. The target must exist, with the same number of partitions. To create it, use quipu
/// export and quipu apply.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quipu replay orders --since -1d --to 127.0.0.1:7001\n  quipu replay orders --to staging --speed 10"
)]
pub(crate) struct ReplayArguments {
    /// Name of a log or a topic.
    name: LogName,
    /// The other cluster: a profile, or addresses without TLS.
    #[arg(long, value_name = "PROFILE|ADDRESS,…")]
    to: String,
    /// Name of the target. Default: the same.
    #[arg(long, value_name = "NAME")]
    into: Option<LogName>,
    /// Keep the timestamps. Default: each record gets the present time.
    #[arg(long)]
    keep_timestamps: bool,
    #[command(flatten)]
    pace: Pace,
}

#[expect(missing_docs, reason = "clap would use a doc comment as the command's help text")]
#[derive(Clone, Copy, Debug, Args)]
pub struct Pace {
    /// Multiple of the original pace, from 0.001 to 1000000.
    #[arg(long, value_name = "FACTOR", default_value = "1", value_parser = speed)]
    speed: f64,
    /// Begin at this time, as for quipu read. Default: at the start.
    #[arg(long, value_name = "TIME|-DURATION", allow_hyphen_values = true)]
    since: Option<Since>,
    /// Shorten longer pauses to this, such as those that a wrong timestamp causes.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = quipu_sdk::units::parse_duration)]
    max_pause: Duration,
}

fn speed(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|speed| (0.001..=1e6).contains(speed)).ok_or("expected a number from 0.001 to 1000000")
}

impl ReplayArguments {
    pub(crate) async fn run(self, connection: &ConnectionArguments, environment: &Environment) -> Result<(), Failure> {
        let source = connection.client(environment)?;
        let target = connection.other_client(&self.to, environment).map_err(connect_failure)?;
        let target_name = self.into.as_ref().unwrap_or(&self.name);
        let target_logs = logs_of(target_name, &target).await.map_err(|failure| failure.context("the target"))?;
        let is_one_cluster = source.cluster_id().await? == target.cluster_id().await?;
        let mut playback = Playback::open(&self.name, self.pace, source, environment).await?;
        let target_partitions = target_logs.len();
        let source_partitions = playback.partitions.len();
        if target_partitions != source_partitions {
            return Err(Failure::Refused(format!(
                "the target has {target_partitions} partitions: expected {source_partitions}, as in the source"
            )));
        }
        if is_one_cluster && target_logs[0] == playback.partitions[0].log {
            return Err(Failure::Refused(
                "the target is the source: check --to, or name another log with --into".to_owned(),
            ));
        }

        // After a failed record, a gapless producer appends no later one. So the target has no holes.
        let config = || ProducerConfig::default().gapless(true);
        let producers: Vec<_> = target_logs
            .iter()
            .map(|(name, id)| target.producer(LogRef::new(name, *id), config()))
            .collect::<Result<_, _>>()?;
        let bar =
            transfer_bar::styled(playback.offset_count, "{bar:24.cyan} {human_pos} of {human_len} records, {eta} left");
        let clock = &environment.clock;
        let mut deliveries = VecDeque::new();
        let mut sent_count: u64 = 0;
        let began = clock.monotonic();
        while let Some((partition, record)) = playback.next().await? {
            let timestamp = if self.keep_timestamps { record.timestamp } else { clock.wall() };
            let delivery = producers[partition].send(Record { timestamp, ..record }).await?;
            deliveries.push_back(delivery);
            sent_count += 1;
            bar.inc(1);
            if deliveries.len() > MAX_UNACKNOWLEDGED_RECORDS
                && let Some(oldest) = deliveries.pop_front()
            {
                oldest.await?;
            }
        }
        for delivery in deliveries {
            delivery.await?;
        }

        let records = counted(sent_count, "record", "records");
        bar.finish_and_clear();
        let took = TimeSpan(clock.monotonic().saturating_sub(began));
        let behind = TimeSpan(clock.monotonic().saturating_sub(playback.due_monotonic));
        writeln!(output::for_people(), "replayed {records} in {took}, and ended {behind} behind the pace")?;
        Ok(())
    }
}

/// Returns the partitions of the topic `name`, or the log `name` if there is no such topic. The result is never empty,
/// because a topic has at least one partition.
async fn logs_of(name: &LogName, client: &Client) -> Result<Vec<(LogName, LogId)>, Failure> {
    Ok(match partitions::find(name.as_str(), client).await? {
        Some(topic) => topic.partitions.into_iter().map(|partition| (partition.log, partition.log_id)).collect(),
        None => vec![(name.clone(), client.describe_log(name).await?.log.id)],
    })
}

/// Yields the records of a log or a topic at the pace of their timestamps, and merges partitions by time.
///
/// Records are read ahead into buffers, and no stream stays open between two reads. A slow pace therefore holds no
/// resources on the source's nodes.
pub struct Playback {
    client: Client,
    environment: Environment,
    pace: Pace,
    partitions: Vec<Partition>,
    /// Number of the offsets to play, in all partitions. There are fewer records if some offsets have none.
    offset_count: u64,
    /// One entry for each partition that has not ended: the timestamp of its next record, and its number. The first
    /// entry is played next.
    heads: BTreeSet<(Timestamp, usize)>,
    /// The timestamp from which the next pause is measured. It is the highest one played so far, unless that has turned
    /// out to be an outlier. `None` before the first record.
    reference_timestamp: Option<Timestamp>,
    /// Monotonic time at which the last record was due.
    due_monotonic: Duration,
}

/// A log of the source, and its buffer.
struct Partition {
    log: (LogName, LogId),
    /// Offset of the next record to read into `records`.
    next: Offset,
    /// End of the log when the playback was opened. Later records are not played.
    end: Offset,
    records: VecDeque<ReadRecord>,
}

impl Playback {
    /// Opens the log or topic `name`, up to its present end.
    ///
    /// # Errors
    /// If it cannot be read.
    pub async fn open(name: &LogName, pace: Pace, client: Client, environment: &Environment) -> Result<Self, Failure> {
        let since = pace.since.map(|since| since.timestamp(environment.clock.wall()));
        let mut partitions = Vec::new();
        for log in logs_of(name, &client).await? {
            let (log_name, log_id) = &log;
            let log_ref = LogRef::new(log_name, *log_id);
            let range = client.offsets(log_ref, Consistency::Linearizable).await?;
            let next = match since {
                Some(time) => {
                    let found = client.offset_at(log_ref, time, Consistency::Linearizable).await?;
                    // The log may have grown since `range` was read.
                    found.offset.min(range.end())
                }
                None => range.start(),
            };
            partitions.push(Partition { log, next, end: range.end(), records: VecDeque::new() });
        }
        let offset_count = partitions.iter().map(|partition| partition.end.since(partition.next)).sum();
        let due_monotonic = environment.clock.monotonic();
        let mut playback = Self {
            client,
            environment: environment.clone(),
            pace,
            partitions,
            offset_count,
            heads: BTreeSet::new(),
            reference_timestamp: None,
            due_monotonic,
        };
        for number in 0..playback.partitions.len() {
            playback.refill_and_push_head(number).await?;
        }
        Ok(playback)
    }

    /// Returns the next record and its partition, once it is due.
    ///
    /// This is not cancel-safe: a cancelled or failed call loses a record. Do not call it again afterwards.
    ///
    /// # Errors
    /// If the source cannot be read, or if its retention has overtaken the playback.
    pub async fn next(&mut self) -> Result<Option<(usize, Record)>, Failure> {
        let Some((timestamp, number)) = self.heads.pop_first() else { return Ok(None) };
        let ReadRecord { key, value, headers, .. } =
            self.partitions[number].records.pop_front().expect("a partition among the heads has a record");
        self.refill_and_push_head(number).await?;
        self.advance_to(timestamp);
        let clock = &self.environment.clock;
        if let Some(pause) = self.due_monotonic.checked_sub(clock.monotonic()) {
            clock.sleep(pause).await;
        }
        Ok(Some((number, Record { timestamp, key, value, headers })))
    }

    /// Moves the time of the playback on to the record with this `timestamp`. An older record is due at once.
    ///
    /// `max_pause` limits the pause after `speed` is applied. It is also the step backwards that reveals an outlier.
    fn advance_to(&mut self, timestamp: Timestamp) {
        let Some(reference_timestamp) = self.reference_timestamp else {
            self.due_monotonic = self.environment.clock.monotonic();
            self.reference_timestamp = Some(timestamp);
            return;
        };
        // Both distances are negative for an older record.
        let source_gap_ms = timestamp.get().saturating_sub(reference_timestamp.get());
        let playback_seconds = source_gap_ms as f64 / 1e3 / self.pace.speed;
        let pause = Duration::from_secs_f64(playback_seconds.max(0.0)).min(self.pace.max_pause);
        self.due_monotonic = self.due_monotonic.saturating_add(pause);

        // If this record is much older, `reference_timestamp` came from a wrong timestamp far in the future. Continue
        // from this record, or else all later records would be due at once.
        let seconds_backwards = -playback_seconds;
        let was_outlier = seconds_backwards > self.pace.max_pause.as_secs_f64();
        self.reference_timestamp = Some(if was_outlier { timestamp } else { reference_timestamp.max(timestamp) });
    }

    /// Adds the next record of the partition `number` to `heads`, unless the partition has ended. Refills its buffer
    /// first if that is empty.
    async fn refill_and_push_head(&mut self, number: usize) -> Result<(), Failure> {
        let mut free_bytes = MAX_PARTITION_BUFFER_BYTES.min(MAX_TOTAL_BUFFER_BYTES / self.partitions.len());
        let Partition { log, next, end, records } = &mut self.partitions[number];
        if records.is_empty() && next < end {
            let (log_name, log_id) = &*log;
            let config = ReaderConfig::default().from(ReadFrom::Offset(*next));
            let mut reader = self.client.reader(LogRef::new(log_name, *log_id), config)?;
            while free_bytes > 0 {
                // The reader does not follow the log, so it ends instead of waiting if no record remains.
                let Some(record) = reader.next().await? else { break };
                if record.offset >= *end {
                    break;
                }
                free_bytes = free_bytes.saturating_sub(memory_of(&record));
                *next = record.offset.next();
                records.push_back(record);
            }
        }
        if let Some(record) = records.front() {
            self.heads.insert((record.timestamp, number));
        }
        Ok(())
    }
}

/// Estimates the bytes that `record` takes in a buffer. The names of its headers are not counted.
fn memory_of(record: &ReadRecord) -> usize {
    let header_values = record.headers.iter().map(|header| &header.value);
    let parts = header_values.chain([&record.key, &record.value]).flatten();
    size_of::<ReadRecord>() + parts.map(bytes::Bytes::len).sum::<usize>()
}
