//! Appends lines to the partitions of a topic, with a gapless producer for each.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quipu_output::counted;
use quipu_sdk::{Client, Delivery, Producer, ProducerConfig, Record, TopicDescription, partition_for_key};
use tokio::io::AsyncBufRead;

use super::{Input, MAX_WAITING};
use crate::failure::Failure;
use crate::signals::Signals;

/// Size of the lines without a key that go to one partition in a row: Kafka's default `batch.size`.
const STICKY_BYTES: u64 = 16 << 10;
/// Maximum number of open producers. Each uses one of a connection's 1,024 streams.
const MAX_PRODUCERS: usize = 512;

pub(super) struct TopicAppender<'a> {
    client: &'a Client,
    topic: &'a TopicDescription,
    config: ProducerConfig,
    producers: BTreeMap<usize, Producer>,
    /// Size of all lines without a key, counted from a random multiple of [`STICKY_BYTES`].
    keyless_bytes: u64,
    /// Unanswered lines with their sizes, oldest first.
    waiting: VecDeque<(Delivery, usize)>,
    waiting_bytes: usize,
    appended: u64,
    /// Number of lines with an unknown outcome.
    unknown: u64,
    /// The first line that was not acknowledged, and the reason.
    failed: Option<(u64, Failure)>,
}

impl<'a> TopicAppender<'a> {
    pub(super) fn new(client: &'a Client, topic: &'a TopicDescription, config: ProducerConfig, random: u64) -> Self {
        Self {
            client,
            topic,
            config,
            producers: BTreeMap::new(),
            keyless_bytes: random % u64::from(topic.topic.partitions) * STICKY_BYTES,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            appended: 0,
            unknown: 0,
            failed: None,
        }
    }

    /// Appends the input up to its end, the first failure or a signal. Returns the number of records.
    pub(super) async fn append(
        mut self,
        input: &mut Input<'_, impl AsyncBufRead + Unpin>,
        signals: &mut Signals,
    ) -> Result<u64, Failure> {
        let sent = tokio::select! {
            biased;
            _ = signals.next() => Ok(()),
            sent = self.send_lines(input) => sent,
        };
        // A second signal ends the command at once.
        let outcome = tokio::select! {
            biased;
            _ = signals.next() => Err(Failure::OutcomeUnknown("ended before every record was acknowledged".to_owned())),
            () = self.receive_all() => sent,
        };
        let failed = self.failed.or(outcome.err().map(|failure| (self.appended + 1, failure)));
        let Some((line, failure)) = failed else { return Ok(self.appended) };
        let later = counted(self.appended + 1 - line, "later one", "later ones");
        let stored = format!("all lines before line {line} were appended, and {later}");
        Err(match self.unknown + self.waiting.len() as u64 {
            0 if self.appended == 0 => failure,
            0 => failure.context(stored),
            unknown => {
                let (lines, why) = (counted(unknown, "line", "lines"), failure.message().unwrap_or_default());
                Failure::OutcomeUnknown(format!("{stored}; the outcome of {lines} is unknown: {why}"))
            }
        })
    }

    async fn send_lines(&mut self, input: &mut Input<'_, impl AsyncBufRead + Unpin>) -> Result<(), Failure> {
        while self.failed.is_none() {
            if self.producers.len() > MAX_PRODUCERS {
                self.receive_all().await;
                self.producers.clear();
                continue;
            }
            let is_full = self.waiting.len() >= MAX_WAITING || self.waiting_bytes >= self.config.buffer_bytes;
            let next = async {
                match input.unconfirmed.pop_front() {
                    Some(record) => Ok(Some(record)),
                    None => input.next().await,
                }
            };
            let record = tokio::select! {
                biased;
                () = self.receive(), if !self.waiting.is_empty() => continue,
                record = next, if !is_full => record?,
            };
            let Some(record) = record else { break };
            self.send(record).await?;
        }
        Ok(())
    }

    async fn send(&mut self, record: Record) -> Result<(), Failure> {
        let number = self.partition_of(&record);
        let producer = match self.producers.entry(number) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => {
                new.insert(self.client.producer(self.topic.partitions[number].log_ref(), self.config.clone())?)
            }
        };
        let bytes = producer.buffer_bytes_with(0, &record)?;
        self.waiting.push_back((producer.send(record).await?, bytes));
        self.waiting_bytes += bytes;
        Ok(())
    }

    fn partition_of(&mut self, record: &Record) -> usize {
        if let Some(key) = &record.key {
            return partition_for_key(key, self.topic.topic.partitions) as usize;
        }
        let turn = self.keyless_bytes / STICKY_BYTES;
        let line_bytes = record.value.as_ref().map_or(0, Bytes::len) as u64 + 1;
        // A long line skips no partition.
        self.keyless_bytes += line_bytes.min(STICKY_BYTES);
        usize::try_from(turn).unwrap_or_default() % self.topic.partitions.len()
    }

    /// Receives the outcome of the oldest unanswered line. Cancel safe.
    async fn receive(&mut self) {
        let Some((delivery, bytes)) = self.waiting.front_mut() else { return };
        let delivered = delivery.await;
        self.waiting_bytes -= *bytes;
        self.waiting.pop_front();
        match delivered {
            Ok(_) => self.appended += 1,
            Err(error) => {
                self.unknown += u64::from(!error.has_no_side_effects());
                self.failed.get_or_insert_with(|| (self.appended + 1, error.into()));
            }
        }
    }

    async fn receive_all(&mut self) {
        while !self.waiting.is_empty() {
            self.receive().await;
        }
    }
}
