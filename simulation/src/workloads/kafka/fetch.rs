//! Fetch and ListOffsets, at leaders and at any other node, with and without a rack. Every requested offset is
//! known to exist.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use quipu_kafka::{ErrorCode, Records, Uuid, fetch, list_offsets};
use quipu_protocol::batch;

use super::Client;
use super::connection::Connection;
use crate::history::UNSEEN;
use crate::hosts::{kafka_address, zone_name};
use crate::scenario::names::PARTITIONS;
use crate::violation::Violation;
use crate::workloads::value_of;

/// The timestamp that requests the end.
const LATEST: i64 = -1;
/// The session epoch of a request without a session.
const NO_SESSION: i32 = -1;
const MAX_BYTES: usize = 1 << 20;

/// The fetches of one connection.
pub(super) struct Fetcher<'a> {
    connection: Connection<'a>,
    /// Next offset of each partition that has had no error.
    pub(super) positions: BTreeMap<usize, u64>,
    /// The positions that the node's session has.
    in_session: BTreeMap<usize, u64>,
    session_id: i32,
    session_epoch: i32,
    /// Empty for none.
    rack: String,
    /// True if another node has referred the consumer to this one, as the replica in its rack.
    is_referred: bool,
    /// True once the node has refused a partition. It may then refer the consumer back to the leader.
    was_refused: bool,
    /// The last referral that was not followed yet.
    referral: Option<Referral>,
}

/// The answer that a partition is to be read at another node.
struct Referral {
    node: u64,
    partition: usize,
    offset: u64,
}

/// Fetches the partitions that a random node serves, and seeks now and then. Follows some of the referrals.
pub(super) async fn follow(client: &Client<'_>) -> Option<()> {
    let nodes = client.context.addresses.len() as u64;
    let node = 1 + client.context.below(nodes);
    let mut fetcher = Fetcher::new(Connection::open(client, kafka_address(node)).await?);
    fetcher.rack = match client.position(3) {
        0 => String::new(),
        // In most scenarios, this is the node's own zone.
        1 => zone_name(node % nodes),
        _ => any_rack(client),
    };
    for round in 0..=client.context.below(20) {
        for partition in (0..PARTITIONS.len()).filter(|_| round == 0 || client.once_in(6)) {
            let end = client.partition(partition, |history| history.end());
            fetcher.positions.insert(partition, if client.once_in(4) { client.context.below(end) } else { end });
        }
        fetcher.request([0, 100, 500][client.position(3)], if client.once_in(8) { 300 } else { 1 }).await?;
        fetcher.receive().await?;
        if fetcher.referral.is_some() && client.once_in(2) {
            fetcher = fetcher.follow_referral().await?;
        }
        client.sleep_up_to(client.pause_ms).await;
    }
    Some(())
}

/// Returns a random rack. It may have no node.
pub(super) fn any_rack(client: &Client<'_>) -> String {
    zone_name(client.context.below(client.context.addresses.len() as u64))
}

/// Reads the last record of a partition like a consumer in `rack`: it asks the leader, and follows a referral.
pub(super) async fn read_in_rack(client: &Client<'_>, partition: usize, rack: &str) -> Option<()> {
    let mut fetcher = Fetcher::new(Connection::to_leader(client, partition).await?.with_newest_versions());
    rack.clone_into(&mut fetcher.rack);
    let last = client.partition(partition, |history| history.end()).saturating_sub(1);
    fetcher.positions.insert(partition, last);
    loop {
        fetcher.request(500, 1).await?;
        fetcher.receive().await?;
        if fetcher.referral.is_some() {
            fetcher = fetcher.follow_referral().await?;
        } else if *fetcher.positions.get(&partition)? > last {
            return Some(());
        }
    }
}

/// Asks a random node for the ends of all partitions.
pub(super) async fn poll_ends(client: &Client<'_>) -> Option<()> {
    let mut connection = Connection::to_any_node(client).await?;
    for partition in 0..PARTITIONS.len() {
        connection.list_end(partition).await?;
    }
    client.sleep_up_to(client.pause_ms / 2).await;
    Some(())
}

impl Connection<'_> {
    /// Requests the end of a partition, and records it in the history unless the node refuses.
    pub(super) async fn list_end(&mut self, partition: usize) -> Option<()> {
        let client = self.client;
        let (name, partition_index) = PARTITIONS[partition];
        let partitions =
            vec![list_offsets::RequestPartition { partition_index, timestamp: LATEST, ..Default::default() }];
        let topics = vec![list_offsets::RequestTopic { name: name.to_owned(), partitions }];
        let known = client.partition(partition, |history| history.end());
        let response = self.call(&list_offsets::Request { replica_id: -1, topics, ..Default::default() }).await?;
        let answer = &response.topics[0].partitions[0];
        if client.succeeded("ListOffsets", answer.error_code).is_some() {
            let end = answer.offset.try_into().expect("an offset");
            self.check(partition, client.partition(partition, |history| history.on_listed(known, end)));
        }
        Some(())
    }

    fn check(&self, partition: usize, outcome: Result<(), Violation>) {
        let (topic, number) = PARTITIONS[partition];
        self.client.check(&format!("{topic}/{number} at {}", self.address), outcome);
    }
}

impl<'a> Fetcher<'a> {
    pub(super) fn new(connection: Connection<'a>) -> Self {
        let session_epoch = if connection.client.once_in(2) { NO_SESSION } else { 0 };
        Self {
            connection,
            positions: BTreeMap::new(),
            in_session: BTreeMap::new(),
            session_id: 0,
            session_epoch,
            rack: String::new(),
            is_referred: false,
            was_refused: false,
            referral: None,
        }
    }

    /// Continues with the partition of the last referral, at the node that this names.
    async fn follow_referral(self) -> Option<Self> {
        let Referral { node, partition, offset } = self.referral?;
        let connection = Connection::open(self.connection.client, kafka_address(node)).await?;
        let is_referred = !self.was_refused;
        let mut fetcher = Self { rack: self.rack, is_referred, ..Self::new(connection.with_newest_versions()) };
        fetcher.positions.insert(partition, offset);
        Some(fetcher)
    }

    /// Sends the positions that the session lacks. Returns `None` if no partition is left.
    pub(super) async fn request(&mut self, max_wait_ms: i32, min_bytes: i32) -> Option<()> {
        self.positions.first_key_value()?;
        let client = self.connection.client;
        let session_id = self.session_id;
        let session_epoch = self.session_epoch;
        let mut request = fetch::Request { max_wait_ms, min_bytes, session_id, session_epoch, ..Default::default() };
        request.rack_id.clone_from(&self.rack);
        for at in (0..PARTITIONS.len()).filter(|at| self.positions.get(at) != self.in_session.get(at)) {
            let (topic, topic_id, partition) = client.address_of(at);
            let Some(offset) = self.positions.get(&at) else {
                request.forgotten_topics_data.push(fetch::ForgottenTopic {
                    topic,
                    topic_id,
                    partitions: vec![partition],
                });
                continue;
            };
            let fetch_offset = offset.cast_signed();
            let partition_max_bytes = [1, 500, 8_000][client.position(3)];
            let wanted = fetch::RequestPartition { partition, fetch_offset, partition_max_bytes, ..Default::default() };
            request.topics.push(fetch::RequestTopic { topic, topic_id, partitions: vec![wanted] });
        }
        self.connection.send(&request).await
    }

    /// Checks a response, and advances the positions.
    pub(super) async fn receive(&mut self) -> Option<()> {
        let client = self.connection.client;
        let response = self.connection.receive::<fetch::Request>().await?;
        client.succeeded("Fetch", response.error_code)?;
        if response.session_id != 0 {
            self.session_id = response.session_id;
            self.session_epoch += 1;
            self.in_session.clone_from(&self.positions);
        }
        for topic in &response.responses {
            for answer in &topic.partitions {
                let is_meant = |(name, id, number): (String, Uuid, i32)| {
                    (name == topic.topic || id == topic.topic_id) && number == answer.partition_index
                };
                let partition = (0..PARTITIONS.len()).find(|at| is_meant(client.address_of(*at))).expect("a partition");
                let outcome = self.on_answer(partition, answer);
                self.connection.check(partition, outcome);
            }
        }
        Some(())
    }

    fn on_answer(&mut self, partition: usize, answer: &fetch::ResponsePartition) -> Result<(), Violation> {
        let client = self.connection.client;
        let from = self.positions.remove(&partition).expect("only requested partitions are answered");
        if answer.log_start_offset > 0 {
            return Err(Violation::new(
                "kafka-topics-keep-their-records",
                format!("it starts at {}", answer.log_start_offset),
            ));
        }
        if answer.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            return Err(Violation::new("kafka-no-false-out-of-range", format!("a fetch at {from} is refused")));
        }
        if client.succeeded("Fetch", answer.error_code).is_none() {
            self.was_refused = true;
            return Ok(());
        }
        let records = decode(&answer.records);
        if let Ok(node) = u64::try_from(answer.preferred_read_replica) {
            let is_passed_on = self.is_referred && !self.was_refused;
            if is_passed_on || self.rack.is_empty() || !records.is_empty() {
                let details =
                    format!("a consumer in the rack {:?} is sent to node {node}, with {records:?}", self.rack);
                return Err(Violation::new("kafka-referrals-end-in-the-rack", details));
            }
            self.referral = Some(Referral { node, partition, offset: from });
            return Ok(());
        }
        if self.is_referred && !records.is_empty() {
            client.mark("kafka-fetched-after-a-referral");
        }
        let end = answer.high_watermark.try_into().unwrap_or(0);
        if self.session_epoch > 1 && !records.is_empty() {
            client.mark("kafka-fetched-in-a-session");
        }
        self.positions.insert(partition, records.last().map_or(from, |(offset, _)| offset + 1));
        client.partition(partition, |history| history.on_fetched(from, &records, end))
    }
}

/// Returns offsets and values.
fn decode(records: &Records) -> Vec<(u64, u64)> {
    let mut rest = Bytes::from(records.0.concat());
    let mut decoded = Vec::new();
    while !rest.is_empty() {
        // A batch begins with its offset in 8 bytes, and the length of the rest in 4.
        let next = rest.split_to(12 + (&rest[8..]).get_u32() as usize);
        for record in batch::records(&next, MAX_BYTES).expect("a valid batch") {
            let (offset, record) = record.expect("a valid record");
            decoded.push((offset.get(), value_of(record.value.as_ref()).unwrap_or(UNSEEN)));
        }
    }
    decoded
}
