//! Producers, with and without idempotence.

use std::collections::VecDeque;

use bytes::Bytes;
use quipu_kafka::{ErrorCode, Records, init_producer_id, produce};
use quipu_protocol::batch::{BatchBuilder, Compression, EXPECTED_OFFSET_HEADER, Header, Producer};
use quipu_protocol::{ProducerEpoch, ProducerId, Sequence};

use super::connection::Connection;
use super::{Client, RETRY_MS};
use crate::checkers::kafka::Batch;
use crate::scenario::names::PARTITIONS;
use crate::violation::Violation;
use crate::workloads::record;

/// Most requests in flight, as in Kafka's clients.
const IN_FLIGHT: usize = 5;
/// Longest pause between two requests in flight, in milliseconds: about the time of a wake-up.
const GAP_MS: u64 = 40;
/// The shortest timeout that a node accepts.
const TIMEOUT_MS: i32 = 1_000;

/// Values of a request's field `acks`.
#[derive(Clone, Copy)]
pub(super) enum Acks {
    None = 0,
    All = -1,
}

/// An idempotent producer of one partition.
pub(super) struct Idempotent {
    partition: usize,
    stream: u64,
    next: Producer,
    unacknowledged: VecDeque<(Batch, Producer)>,
}

/// Runs one idempotent producer after the other. Each ends only when all its batches are acknowledged.
pub(super) async fn run_idempotent(client: &Client<'_>) {
    while client.context.is_working() {
        let mut producer = client.retry(|| Idempotent::start(client)).await;
        let mut connection = None;
        while client.context.is_working() && !client.once_in(20) {
            producer.deliver(client, &mut connection).await;
            client.context.pause(client.pause_ms).await;
        }
    }
}

/// Sends batches on one connection, and repeats none of them.
pub(super) async fn send_once(client: &Client<'_>) -> Option<()> {
    let partition = client.position(PARTITIONS.len());
    let mut connection = if client.once_in(5) {
        Connection::to_any_node(client).await?
    } else {
        Connection::to_leader(client, partition).await?
    };
    loop {
        client.context.pause(client.pause_ms).await;
        let acks = if client.once_in(10) { Acks::None } else { Acks::All };
        let mut expected_offset = client.once_in(4).then(|| client.partition(partition, |history| history.end()));
        let mut batches = Vec::new();
        for _ in 0..=client.position(IN_FLIGHT) {
            let batch = Batch { expected_offset, ..new_batch(client, connection.number) };
            expected_offset = expected_offset.map(|offset| offset + batch.values.len() as u64);
            connection.send_batch(partition, &batch, None, acks).await?;
            batches.push(batch);
            if client.once_in(2) {
                client.sleep_up_to(GAP_MS).await;
            }
        }
        if let Acks::None = acks {
            return Some(());
        }
        let mut outcome = Some(());
        for batch in batches {
            match (connection.receive_outcome(partition, &batch).await?, expected_offset) {
                (ErrorCode::NONE, Some(_)) => client.mark("kafka-expected-offset-met"),
                (ErrorCode::INVALID_RECORD, Some(_)) => client.mark("kafka-expected-offset-missed"),
                (code, _) => outcome = client.succeeded("Produce", code),
            }
        }
        outcome?;
    }
}

pub(super) fn new_batch(client: &Client<'_>, stream: u64) -> Batch {
    Batch { stream, values: client.context.shared.counters.values(1 + client.context.below(3)), expected_offset: None }
}

impl Idempotent {
    pub(super) async fn start(client: &Client<'_>) -> Option<Self> {
        let response = Connection::to_any_node(client).await?.call(&init_producer_id::Request::default()).await?;
        client.succeeded("InitProducerId", response.error_code)?;
        let id = ProducerId::new(response.producer_id);
        let epoch = ProducerEpoch::new(response.producer_epoch);
        Some(Self {
            partition: client.position(PARTITIONS.len()),
            stream: client.unique(),
            next: Producer { id, epoch, sequence: Sequence::new(0) },
            unacknowledged: VecDeque::new(),
        })
    }

    /// Sends two new batches, of which the first is damaged on its way. [`deliver`](Self::deliver) repeats both.
    pub(super) async fn send_damaged(&mut self, client: &Client<'_>) -> Option<()> {
        let mut connection = Connection::to_leader(client, self.partition).await?;
        for damage in [1, 0] {
            self.add_batch(client);
            let (batch, producer) = self.unacknowledged.back()?;
            let mut encoded = connection.encode(batch, Some(*producer)).to_vec();
            *encoded.last_mut()? ^= damage;
            connection.send_encoded(self.partition, batch, encoded.into(), Acks::All).await?;
        }
        for (batch, producer) in &self.unacknowledged {
            if connection.receive_outcome(self.partition, batch).await? == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER {
                let details = format!("{producer:?} is out of order behind a batch that its client repeats");
                client.check(&connection.address, Err(Violation::new("kafka-producers-can-go-on", details)));
            }
        }
        Some(())
    }

    fn add_batch(&mut self, client: &Client<'_>) {
        let batch = new_batch(client, self.stream);
        let count = batch.values.len().try_into().expect("a small batch");
        self.unacknowledged.push_back((batch, self.next));
        self.next.sequence = self.next.sequence.advance(count);
    }

    /// Sends some new batches until they are acknowledged, or a promise is broken.
    pub(super) async fn deliver<'a>(&mut self, client: &'a Client<'a>, connection: &mut Option<Connection<'a>>) {
        if client.once_in(10) && self.unacknowledged.is_empty() {
            // A client raises its own epoch (KIP-360).
            self.next.epoch = ProducerEpoch::new(self.next.epoch.get() + 1);
            self.next.sequence = Sequence::new(0);
        }
        for _ in 0..=client.position(IN_FLIGHT) {
            self.add_batch(client);
        }
        loop {
            *connection = self.attempt(client, connection.take()).await;
            if connection.is_some() || client.context.shared.recorder.has_violations() {
                return;
            }
            client.sleep_up_to(RETRY_MS).await;
        }
    }

    /// Returns the connection if all batches are acknowledged.
    async fn attempt<'a>(&mut self, client: &'a Client<'a>, open: Option<Connection<'a>>) -> Option<Connection<'a>> {
        let mut connection = match open {
            Some(connection) => connection,
            None => Connection::to_leader(client, self.partition).await?,
        };
        for (batch, producer) in &self.unacknowledged {
            connection.send_batch(self.partition, batch, Some(*producer), Acks::All).await?;
        }
        while let Some((batch, producer)) = self.unacknowledged.front() {
            let code = connection.receive_outcome(self.partition, batch).await?;
            if matches!(code, ErrorCode::UNKNOWN_PRODUCER_ID | ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER) {
                let details = format!("{producer:?} got {code:?}, although all its earlier batches are acknowledged");
                client.check(&connection.address, Err(Violation::new("kafka-producers-can-go-on", details)));
                return None;
            }
            client.succeeded("Produce", code)?;
            self.unacknowledged.pop_front();
        }
        Some(connection)
    }
}

impl Connection<'_> {
    /// Appends a new batch, and waits for its acknowledgement.
    pub(super) async fn append(&mut self, partition: usize) -> Option<()> {
        let batch = new_batch(self.client, self.number);
        self.send_batch(partition, &batch, None, Acks::All).await?;
        self.client.succeeded("Produce", self.receive_outcome(partition, &batch).await?)
    }

    pub(super) async fn send_batch(
        &mut self,
        partition: usize,
        batch: &Batch,
        producer: Option<Producer>,
        acks: Acks,
    ) -> Option<()> {
        self.send_encoded(partition, batch, self.encode(batch, producer), acks).await
    }

    fn encode(&self, batch: &Batch, producer: Option<Producer>) -> Bytes {
        let mut builder = BatchBuilder::new(if self.client.once_in(8) { Compression::Lz4 } else { Compression::None });
        for (position, value) in (0..).zip(&batch.values) {
            // A response shares large batches, and copies small ones.
            let mut record = record(*value, if value % 16 == 0 { 2_500 } else { 16 });
            // One topic is compacted.
            record.key = Some(value.to_string().into());
            record.key = Some(value.to_string().into());
            if let Some(offset) = batch.expected_offset {
                record.headers.push(Header {
                    key: EXPECTED_OFFSET_HEADER.to_owned(),
                    value: Some((offset + position).to_string().into()),
                });
            }
            builder.push(&record).expect("a small batch");
        }
        builder.finish(producer).expect("it has records")
    }

    async fn send_encoded(&mut self, partition: usize, batch: &Batch, encoded: Bytes, acks: Acks) -> Option<()> {
        let records = Records(vec![encoded]);
        let (name, topic_id, index) = self.client.address_of(partition);
        let partition_data = vec![produce::RequestPartition { index, records }];
        let topic_data = vec![produce::RequestTopic { name, topic_id, partition_data }];
        self.client.partition(partition, |history| history.on_sent(batch));
        self.send(&produce::Request { transactional_id: None, acks: acks as i16, timeout_ms: TIMEOUT_MS, topic_data })
            .await
    }

    async fn receive_outcome(&mut self, partition: usize, batch: &Batch) -> Option<ErrorCode> {
        let response = self.receive::<produce::Request>().await?;
        let outcome = &response.responses[0].partition_responses[0];
        self.client.partition(partition, |history| match outcome.error_code {
            ErrorCode::NONE => history.on_acknowledged(batch, outcome.base_offset.try_into().expect("an offset")),
            ErrorCode::REQUEST_TIMED_OUT => self.client.mark("kafka-outcome-unknown"),
            _ => history.on_refused(batch),
        });
        Some(outcome.error_code)
    }
}
