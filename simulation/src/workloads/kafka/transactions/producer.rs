//! One of Kafka's producers, in either version of the protocol. It takes a new epoch after any failure.

use futures_util::future::{join, join4};
use quipu_kafka::{
    ErrorCode, Records, add_offsets_to_txn, add_partitions_to_txn as add, consumer_group_heartbeat as heartbeat,
    end_txn, init_producer_id, produce, txn_offset_commit as commit,
};
use quipu_protocol::batch::{self, BatchBuilder, Compression, Producer};
use quipu_protocol::{ProducerEpoch, ProducerId, Sequence};

use super::{GROUP, PARTITIONS, TOPIC, Workload, number_of};
use crate::checkers::transactions::Known;
use crate::workloads::kafka::connection::Connection;

/// The transactional ids of the producers.
pub(super) const POOL: [&str; 2] = ["kafka-1", "kafka-2"];

/// One transaction.
#[derive(Clone, Copy)]
struct Transaction<'a> {
    workload: &'a Workload<'a>,
    id: &'a str,
    number: usize,
    is_version_2: bool,
    /// True if it has the sequences of the aborted transaction before it, as with librdkafka after lost answers.
    reuses_sequences: bool,
    producer_id: i64,
    producer_epoch: i16,
}

/// The connection to a partition's leader, and the next sequence there.
type Stream<'a> = (Connection<'a>, Sequence);

pub(super) async fn transact(workload: &Workload<'_>, id: &str) -> Option<()> {
    let client = &workload.client;
    let is_version_2 = workload.client.once_in(2);
    let coordinator =
        async { Connection::to_any_node(client).await?.with_newest_versions().into_coordinator(1, id).await };
    let leader = |number| Connection::to_leader_of(client, (TOPIC, number));
    let (coordinator, group, first, second) =
        join4(coordinator, Connection::to_coordinator(client, GROUP), leader(0), leader(1)).await;
    let mut coordinator = coordinator?;
    let mut group = group?;
    let mut streams = [first?, second?].map(|connection| (connection, Sequence::new(0)));
    let request = init_producer_id::Request {
        transactional_id: Some(id.into()),
        transaction_timeout_ms: workload.timeout_ms().into(),
        ..Default::default()
    };
    let init_producer_id::Response { error_code, mut producer_id, mut producer_epoch, .. } =
        coordinator.call(&request).await?;
    client.succeeded("InitProducerId", error_code)?;
    let mut reuses_sequences = false;
    loop {
        let has_offset = client.once_in(2);
        let turn = if has_offset { Some(workload.offset_turn.lock().await) } else { None };
        let number = workload.ledger.lock().begin();
        let transaction =
            Transaction { workload, id, number, is_version_2, reuses_sequences, producer_id, producer_epoch };
        transaction.add(&mut coordinator, has_offset).await?;
        let [first, second] = &mut streams;
        let first_sequences = (first.1, second.1);
        let (one, other) = join(transaction.produce(0, first), transaction.produce(1, second)).await;
        one.and(other)?;
        if has_offset {
            transaction.commit_offset(&mut group).await?;
            workload.ledger.lock().add_offset(transaction.number);
        }
        drop(turn);
        if has_offset && client.once_in(2) {
            // The other producer may overtake it.
            client.sleep_up_to(300).await;
        }
        if client.once_in(6) {
            let late = async {
                client.sleep_up_to(30).await;
                transaction.produce(0, first).await
            };
            return join(transaction.end(&mut coordinator, false), late).await.1;
        }
        let commits = !client.once_in(3);
        let next = transaction.end(&mut coordinator, commits).await?;
        if commits && has_offset {
            let mut highest = workload.committed_offset.lock();
            *highest = Some(number).max(*highest);
        }
        if is_version_2 {
            producer_id = next.producer_id;
            producer_epoch = next.producer_epoch;
            first.1 = Sequence::new(0);
            second.1 = Sequence::new(0);
        }
        reuses_sequences = !is_version_2 && !commits && client.once_in(2);
        if reuses_sequences {
            first.1 = first_sequences.0;
            second.1 = first_sequences.1;
        }
        client.context.pause(client.pause_ms / 4).await;
    }
}

impl Transaction<'_> {
    async fn add(&self, coordinator: &mut Connection<'_>, has_offset: bool) -> Option<()> {
        let Self { is_version_2: false, producer_id, producer_epoch, .. } = *self else { return Some(()) };
        let request = add::Request {
            v3_and_below_transactional_id: self.id.into(),
            v3_and_below_producer_id: producer_id,
            v3_and_below_producer_epoch: producer_epoch,
            v3_and_below_topics: vec![add::RequestTopic {
                name: TOPIC.into(),
                partitions: (0..PARTITIONS).map(number_of).collect(),
            }],
        };
        self.succeeded(
            "AddPartitionsToTxn",
            coordinator.call(&request).await?.results_by_topic_v3_and_below[0].results_by_partition[0]
                .partition_error_code,
        )?;
        if has_offset {
            let request = add_offsets_to_txn::Request {
                transactional_id: self.id.into(),
                producer_id,
                producer_epoch,
                group_id: GROUP.into(),
            };
            self.succeeded("AddOffsetsToTxn", coordinator.call(&request).await?.error_code)?;
        }
        Some(())
    }

    /// Sends some batches twice, as after a lost response.
    async fn produce(&self, partition: usize, (connection, sequence): &mut Stream<'_>) -> Option<()> {
        let (first, records) = self.workload.records(self.number);
        let mut builder = BatchBuilder::new(Compression::None);
        for record in &records {
            builder.push(record).expect("a small record");
        }
        let producer = Producer {
            id: ProducerId::new(self.producer_id),
            epoch: ProducerEpoch::new(self.producer_epoch),
            sequence: *sequence,
        };
        *sequence = sequence.advance(builder.count());
        let records = Records(vec![batch::in_transaction(builder.finish(None).expect("records"), producer)]);
        let partition_data = vec![produce::RequestPartition { index: number_of(partition), records }];
        let topic_data = vec![produce::RequestTopic { name: TOPIC.into(), partition_data, ..Default::default() }];
        let request =
            produce::Request { transactional_id: Some(self.id.into()), acks: -1, timeout_ms: 1_000, topic_data };
        for _ in 0..=u8::from(self.workload.client.once_in(5)) {
            let response = connection.call_as(11 + i16::from(self.is_version_2), &request).await?;
            let answer = &response.responses[0].partition_responses[0];
            // A late batch finds its transaction ended.
            if answer.error_code == ErrorCode::TRANSACTION_ABORTABLE {
                return None;
            }
            if self.reuses_sequences && answer.error_code == ErrorCode::UNKNOWN_PRODUCER_ID {
                return None;
            }
            self.succeeded("Produce", answer.error_code)?;
            self.workload.check(|ledger| ledger.on_stored(first, (partition, answer.base_offset.cast_unsigned())));
        }
        Some(())
    }

    /// Commits without a member, as a new member, or as one that has left.
    async fn commit_offset(&self, group: &mut Connection<'_>) -> Option<()> {
        let Self { producer_id, producer_epoch, .. } = *self;
        let client = &self.workload.client;
        let partitions = vec![commit::RequestPartition { committed_offset: self.number as i64, ..Default::default() }];
        let topics = vec![commit::RequestTopic { name: TOPIC.into(), partitions }];
        let mut request = commit::Request {
            transactional_id: self.id.into(),
            group_id: GROUP.into(),
            producer_id,
            producer_epoch,
            topics,
            ..Default::default()
        };
        let epochs = &[0, -1][..client.position(8).saturating_sub(5)];
        for member_epoch in epochs.iter().copied() {
            request.member_id = self.number.to_string();
            let heartbeat = heartbeat::Request {
                group_id: GROUP.into(),
                member_id: request.member_id.clone(),
                member_epoch,
                rebalance_timeout_ms: 1_000,
                subscribed_topic_names: Some(vec![TOPIC.into()]),
                ..Default::default()
            };
            let response = group.call(&heartbeat).await?;
            client.succeeded("ConsumerGroupHeartbeat", response.error_code)?;
            request.generation_id = request.generation_id.max(response.member_epoch);
        }
        match (
            group.call_as(4 + i16::from(self.is_version_2), &request).await?.topics[0].partitions[0].error_code,
            epochs,
        ) {
            (ErrorCode::NONE, [_, _]) => {
                self.workload.violated("transactions-fence-members", format!("{request:?} is accepted"));
            }
            (ErrorCode::UNKNOWN_MEMBER_ID, [_, _]) => {}
            (code, _) => return self.succeeded("TxnOffsetCommit", code),
        }
        None
    }

    async fn end(&self, coordinator: &mut Connection<'_>, committed: bool) -> Option<end_txn::Response> {
        let Self { workload, number, producer_id, producer_epoch, .. } = *self;
        workload.set(number, if committed { Known::CommitSent } else { Known::Aborted });
        let request = end_txn::Request { transactional_id: self.id.into(), producer_id, producer_epoch, committed };
        let response = coordinator.call_as(4 + i16::from(self.is_version_2), &request).await?;
        match response.error_code {
            ErrorCode::NONE if committed => workload.set(number, Known::Committed),
            ErrorCode::PRODUCER_FENCED => workload.set(number, Known::Aborted),
            _ => {}
        }
        self.succeeded("EndTxn", response.error_code).map(|()| response)
    }

    /// A timeout may fence the producer at any time.
    fn succeeded(&self, request: &str, code: ErrorCode) -> Option<()> {
        if let ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH = code {
            None
        } else {
            self.workload.client.succeeded(request, code)
        }
    }
}
