//! A member of a share group on its own connection, and the requests of tools about that group.

use std::ops::RangeInclusive;

use quipu_kafka::*;
use quipu_protocol::batch;

use super::client::{GROUP, Kafka, TOPIC};
use crate::node::within;

pub(crate) const ACCEPT: i8 = 1;
pub(crate) const RELEASE: i8 = 2;
pub(crate) const REJECT: i8 = 3;
pub(crate) const RENEW: i8 = 4;

/// Kafka's number for a resource that is a group.
pub(crate) const GROUP_RESOURCE: i8 = 32;

/// A share consumer of partition 0 of [`TOPIC`].
pub(crate) struct ShareConsumer {
    pub(crate) kafka: Kafka,
    pub(crate) topic_id: Uuid,
    /// Epoch of the next request in its session.
    pub(crate) epoch: i32,
}

/// Offsets with the type of their acknowledgement.
pub(crate) type Answers<'a> = &'a [(RangeInclusive<i64>, i8)];

impl ShareConsumer {
    pub(crate) async fn on(mut kafka: Kafka) -> Self {
        let topics = kafka.call(metadata::Request::default()).await.topics;
        let topic = topics.iter().find(|topic| topic.name.as_deref() == Some(TOPIC)).expect("the topic exists");
        Self { kafka, topic_id: topic.topic_id, epoch: 0 }
    }

    /// Returns the session's next request, which acknowledges `answers` and does not wait.
    pub(crate) fn fetching(&mut self, max_records: i32, answers: Answers<'_>) -> share_fetch::Request {
        share_fetch::Request {
            group_id: Some(GROUP.into()),
            member_id: Some("member".into()),
            share_session_epoch: self.next_epoch(),
            max_records,
            topics: self.topics(answers),
            ..Default::default()
        }
    }

    /// Returns the offsets of the acquired records, each with its number of deliveries.
    pub(crate) async fn fetch(&mut self, max_records: i32) -> Vec<(i64, i16)> {
        let request = self.fetching(max_records, &[]);
        acquired(&self.kafka.call(request).await)
    }

    /// Like [`Self::fetch`], but waits for the first record.
    pub(crate) async fn wait(&mut self, max_records: i32) -> Vec<(i64, i16)> {
        let request = share_fetch::Request { max_wait_ms: 100_000, ..self.fetching(max_records, &[]) };
        acquired(&self.kafka.call(request).await)
    }

    pub(crate) async fn acknowledge(&mut self, answers: Answers<'_>) -> ErrorCode {
        let request = share_acknowledge::Request {
            group_id: Some(GROUP.into()),
            member_id: Some("member".into()),
            share_session_epoch: self.next_epoch(),
            is_renew_ack: answers.iter().any(|(_, kind)| *kind == RENEW),
            topics: self.topics(answers),
        };
        let response = self.kafka.call(request).await;
        response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
    }

    fn next_epoch(&mut self) -> i32 {
        self.epoch += 1;
        self.epoch - 1
    }

    fn topics(&self, answers: Answers<'_>) -> Vec<share_fetch::RequestTopic> {
        let batch = |(offsets, kind): &(RangeInclusive<i64>, i8)| share_fetch::AcknowledgementBatch {
            first_offset: *offsets.start(),
            last_offset: *offsets.end(),
            acknowledge_types: vec![*kind],
        };
        let acknowledgement_batches = answers.iter().map(batch).collect();
        let partitions = vec![share_fetch::RequestPartition { partition_index: 0, acknowledgement_batches }];
        vec![share_fetch::RequestTopic { topic_id: self.topic_id, partitions }]
    }
}

/// Returns the acquired offsets with their numbers of deliveries. Checks that the batches have exactly these offsets.
pub(crate) fn acquired(response: &share_fetch::Response) -> Vec<(i64, i16)> {
    assert_eq!(response.error_code, ErrorCode::NONE, "{:?}", response.error_message);
    let mut acquired = Vec::new();
    let mut sent = Vec::new();
    for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
        assert_eq!(partition.error_code, ErrorCode::NONE, "{:?}", partition.error_message);
        assert_eq!(partition.acknowledge_error_code, ErrorCode::NONE);
        for range in &partition.acquired_records {
            acquired.extend((range.first_offset..=range.last_offset).map(|offset| (offset, range.delivery_count)));
        }
        sent.extend(records_in(&partition.records).into_iter().map(|(offset, _)| offset));
    }
    assert_eq!(sent, Vec::from_iter(acquired.iter().map(|(offset, _)| *offset)));
    acquired
}

pub(crate) fn records_in(records: &Records) -> Vec<(i64, batch::Record)> {
    let mut decoded = Vec::new();
    for split in records.0.iter().flat_map(|piece| batch::split(piece.clone())) {
        let (_, encoded) = split.expect("a batch");
        for record in batch::records(&encoded, 1 << 20).expect("a batch") {
            let (offset, record) = record.expect("a record");
            decoded.push((offset.get().cast_signed(), record));
        }
    }
    decoded
}

impl Kafka {
    /// Sets settings of [`GROUP`]. An empty value resets one.
    pub(crate) async fn set_on_group(&mut self, settings: &[(&str, &str)]) -> ErrorCode {
        let config = |&(name, value): &(&str, &str)| incremental_alter_configs::RequestConfig {
            name: name.into(),
            config_operation: value.is_empty().into(),
            value: Some(value.into()),
        };
        let resource = incremental_alter_configs::RequestResource {
            resource_type: GROUP_RESOURCE,
            resource_name: GROUP.into(),
            configs: settings.iter().map(config).collect(),
        };
        let request = incremental_alter_configs::Request { resources: vec![resource], validate_only: false };
        self.call(request).await.responses[0].error_code
    }

    /// Sends a heartbeat, once the coordinator has a leader. One with the epoch 0 subscribes to [`TOPIC`].
    pub(crate) async fn share_heartbeat(&mut self, member: &str, member_epoch: i32) -> share_group_heartbeat::Response {
        let request = share_group_heartbeat::Request {
            group_id: GROUP.into(),
            member_id: member.into(),
            member_epoch,
            rack_id: None,
            subscribed_topic_names: (member_epoch == 0).then(|| vec![TOPIC.into()]),
        };
        within(async {
            loop {
                self.call(find_coordinator::Request { coordinator_keys: vec![GROUP.into()], ..Default::default() })
                    .await;
                let response = self.call(request.clone()).await;
                if response.error_code != ErrorCode::NOT_COORDINATOR {
                    return response;
                }
            }
        })
        .await
    }

    /// Returns the first unfinished offset and the lag of [`GROUP`] in each partition of its topics.
    pub(crate) async fn share_offsets(&mut self) -> Result<Vec<(i64, i64)>, ErrorCode> {
        let groups = vec![describe_share_group_offsets::RequestGroup { group_id: GROUP.into(), topics: None }];
        let group = self.call(describe_share_group_offsets::Request { groups }).await.groups.remove(0);
        if group.error_code != ErrorCode::NONE {
            return Err(group.error_code);
        }
        let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
        Ok(partitions.map(|partition| (partition.start_offset, partition.lag)).collect())
    }

    pub(crate) async fn reset_share_offset(&mut self, start_offset: i64) -> ErrorCode {
        let partitions = vec![alter_share_group_offsets::RequestPartition { partition_index: 0, start_offset }];
        let topics = vec![alter_share_group_offsets::RequestTopic { topic_name: TOPIC.into(), partitions }];
        let response = self.call(alter_share_group_offsets::Request { group_id: GROUP.into(), topics }).await;
        response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
    }

    pub(crate) async fn delete_share_offsets(&mut self) -> ErrorCode {
        let topics = vec![delete_share_group_offsets::RequestTopic { topic_name: TOPIC.into() }];
        let response = self.call(delete_share_group_offsets::Request { group_id: GROUP.into(), topics }).await;
        response.responses.first().map_or(response.error_code, |topic| topic.error_code)
    }
}
