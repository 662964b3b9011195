//! One connection to Kafka's port, and the requests that most tests need.

use bytes::Bytes;
use quipu_kafka::*;
use quipu_protocol::batch::{BatchBuilder, Compression, Header, Producer, Record, in_transaction};
use quipu_protocol::environment::Connection;
use quipu_protocol::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::node::within;

pub(crate) const TOPIC: &str = "events";
pub(crate) const GROUP: &str = "a group";

pub(crate) struct Kafka(pub(crate) Box<dyn Connection>);

/// The newest version that names topics, and not their ids.
fn version<R: Request>() -> i16 {
    if matches!(R::KEY, ApiKey::Produce | ApiKey::Fetch) { 12 } else { *R::KEY.versions().end() }
}

impl Kafka {
    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.expect("is written");
        self.0.flush().await.expect("is sent");
    }

    pub(crate) async fn send<R: Request>(&mut self, request: &R) {
        self.write(&encode_request(version::<R>(), 7, "test", request).concat()).await;
    }

    /// `None` if the node has closed the connection.
    pub(crate) async fn frame(&mut self) -> Option<Bytes> {
        let mut frame = vec![0; within(self.0.read_u32()).await.ok()? as usize];
        within(self.0.read_exact(&mut frame)).await.expect("a whole frame");
        Some(frame.into())
    }

    pub(crate) async fn receive<R: Request>(&mut self) -> R::Response {
        decode_response::<R>(version::<R>(), self.frame().await.expect("a response")).expect("a valid response").1
    }

    pub(crate) async fn call<R: Request>(&mut self, request: R) -> R::Response {
        self.send(&request).await;
        self.receive::<R>().await
    }

    pub(crate) async fn create(&mut self, num_partitions: i32, configs: &[(&str, &str)]) -> ErrorCode {
        let configs = configs
            .iter()
            .map(|(name, value)| create_topics::RequestConfig { name: (*name).into(), value: Some((*value).into()) })
            .collect();
        let topic = create_topics::RequestTopic {
            name: TOPIC.into(),
            num_partitions,
            replication_factor: -1,
            configs,
            ..Default::default()
        };
        self.call(create_topics::Request { topics: vec![topic], ..Default::default() }).await.topics[0].error_code
    }

    /// Replaces the settings of all brokers.
    pub(crate) async fn set_on_brokers(&mut self, settings: &[(&str, &str)], validate_only: bool) -> ErrorCode {
        let config = |&(name, value): &(&str, &str)| alter_configs::RequestConfig {
            name: name.into(),
            value: Some(value.into()),
        };
        let resource = alter_configs::RequestResource {
            resource_type: 4,
            resource_name: String::new(),
            configs: settings.iter().map(config).collect(),
        };
        self.call(alter_configs::Request { resources: vec![resource], validate_only }).await.responses[0].error_code
    }

    pub(crate) async fn delete(&mut self) -> ErrorCode {
        let topics = vec![delete_topics::RequestTopic { name: Some(TOPIC.into()), ..Default::default() }];
        self.call(delete_topics::Request { topics, ..Default::default() }).await.responses[0].error_code
    }

    /// Returns the first offset.
    pub(crate) async fn produce(&mut self, partition: i32, batch: Bytes) -> Result<i64, ErrorCode> {
        let answer = self.call(producing(partition, batch)).await.responses.remove(0).partition_responses.remove(0);
        checked(answer.error_code, answer.base_offset)
    }

    pub(crate) async fn fetch(&mut self, offset: i64) -> fetch::ResponsePartition {
        self.call(fetching(&[(0, offset)])).await.responses.remove(0).partitions.remove(0)
    }

    pub(crate) async fn offset_at(&mut self, timestamp: i64) -> Result<i64, ErrorCode> {
        let partitions = vec![list_offsets::RequestPartition { timestamp, ..Default::default() }];
        let topics = vec![list_offsets::RequestTopic { name: TOPIC.into(), partitions }];
        let answer = self
            .call(list_offsets::Request { topics, ..Default::default() })
            .await
            .topics
            .remove(0)
            .partitions
            .remove(0);
        checked(answer.error_code, answer.offset)
    }

    /// Commits an offset without being a member, once the coordinator has a leader.
    pub(crate) async fn commit(&mut self, committed_offset: i64) -> ErrorCode {
        let partitions = vec![offset_commit::RequestPartition { committed_offset, ..Default::default() }];
        let topics = vec![offset_commit::RequestTopic { name: TOPIC.into(), partitions }];
        let request = offset_commit::Request { group_id: GROUP.into(), topics, ..Default::default() };
        within(async {
            loop {
                self.call(find_coordinator::Request { coordinator_keys: vec![GROUP.into()], ..Default::default() })
                    .await;
                match self.call(request.clone()).await.topics[0].partitions[0].error_code {
                    ErrorCode::NOT_COORDINATOR => {}
                    code => return code,
                }
            }
        })
        .await
    }

    pub(crate) async fn committed(&mut self) -> Result<i64, ErrorCode> {
        let topics = Some(vec![offset_fetch::RequestTopic { name: TOPIC.into(), partition_indexes: vec![0] }]);
        let groups = vec![offset_fetch::RequestGroup { group_id: GROUP.into(), topics, ..Default::default() }];
        let group = self.call(offset_fetch::Request { groups, ..Default::default() }).await.groups.remove(0);
        checked(group.error_code, group.topics[0].partitions[0].committed_offset)
    }

    /// Appends `batch` to partition 0 in a transaction, which stays open.
    pub(crate) async fn produce_in_a_transaction(&mut self, batch: Bytes) {
        let transactional_id = Some("transfers".to_owned());
        let init = init_producer_id::Request {
            transactional_id: transactional_id.clone(),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let initialized = self.call(init).await;
        assert_eq!(initialized.error_code, ErrorCode::NONE);
        let producer = Producer {
            id: ProducerId::new(initialized.producer_id),
            epoch: ProducerEpoch::new(initialized.producer_epoch),
            sequence: Sequence::new(0),
        };
        let request = produce::Request { transactional_id, ..producing(0, in_transaction(batch, producer)) };
        let produced = self.call(request).await;
        assert_eq!(produced.responses[0].partition_responses[0].error_code, ErrorCode::NONE);
    }

    pub(crate) async fn new_producer(&mut self) -> impl Fn(i32) -> Option<Producer> + use<> {
        let id = ProducerId::new(self.call(init_producer_id::Request::default()).await.producer_id);
        move |sequence| Some(Producer { id, epoch: ProducerEpoch::new(0), sequence: Sequence::new(sequence) })
    }
}

fn checked<T>(code: ErrorCode, value: T) -> Result<T, ErrorCode> {
    if code == ErrorCode::NONE { Ok(value) } else { Err(code) }
}

pub(crate) fn producing(index: i32, batch: Bytes) -> produce::Request {
    let partition_data = vec![produce::RequestPartition { index, records: Records(vec![batch]) }];
    let topic_data = vec![produce::RequestTopic { name: TOPIC.into(), partition_data, ..Default::default() }];
    produce::Request { acks: -1, timeout_ms: 30_000, topic_data, ..Default::default() }
}

/// A request that waits for longer than a test does.
pub(crate) fn fetching(offsets: &[(i32, i64)]) -> fetch::Request {
    let partition = |&(partition, fetch_offset)| fetch::RequestPartition {
        partition,
        fetch_offset,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topic = fetch::RequestTopic {
        topic: TOPIC.into(),
        partitions: offsets.iter().map(partition).collect(),
        ..Default::default()
    };
    fetch::Request { topics: vec![topic], min_bytes: 1, max_wait_ms: 100_000, ..Default::default() }
}

/// A compressed batch with a record for each timestamp and header.
pub(crate) fn batch_with(records: &[(i64, Option<(&str, &'static str)>)], producer: Option<Producer>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::Lz4);
    for (at, header) in records {
        let headers =
            header.iter().map(|(key, value)| Header { key: (*key).into(), value: Some((*value).into()) }).collect();
        builder
            .push(&Record { headers, ..Record::new(Timestamp::new(*at), vec![0; 500].into()) })
            .expect("a small record");
    }
    builder.finish(producer).expect("there are records")
}
