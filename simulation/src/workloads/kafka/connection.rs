//! A connection to a node's port for Kafka, and the search for leaders and coordinators.

use std::time::Duration;

use quipu_kafka::{Request, decode_response, encode_request, find_coordinator, metadata};
use quipu_protocol::{environment, transport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Client;
use crate::hosts::kafka_address;
use crate::scenario::names::PARTITIONS;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
/// Longer than a rebalance, and than the timeout in a Produce request.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_500);

/// An open connection. Unusable after any call has returned `None`.
pub(super) struct Connection<'a> {
    pub(super) client: &'a Client<'a>,
    pub(super) address: String,
    /// Unique in the run.
    pub(super) number: u64,
    /// Longest wait for a response.
    pub(super) timeout: Duration,
    stream: Box<dyn environment::Connection>,
    /// Position of its versions, from 0 for the newest to 99 for the oldest.
    age: usize,
    sent: i32,
    received: i32,
}

impl<'a> Connection<'a> {
    pub(super) async fn open(client: &'a Client<'a>, address: String) -> Option<Self> {
        let environment = &client.context.environment;
        let connecting = transport::connect(environment, &address, None);
        let stream = environment.clock.timeout(CONNECT_TIMEOUT, connecting).await.ok()?.ok()?;
        let age = if client.once_in(2) { 0 } else { client.position(100) };
        Some(Self {
            client,
            address,
            number: client.unique(),
            timeout: RESPONSE_TIMEOUT,
            stream,
            age,
            sent: 0,
            received: 0,
        })
    }

    pub(super) async fn to_any_node(client: &'a Client<'a>) -> Option<Self> {
        Self::open(client, kafka_address(1 + client.context.below(client.context.addresses.len() as u64))).await
    }

    pub(super) async fn to_leader(client: &'a Client<'a>, partition: usize) -> Option<Self> {
        Self::to_leader_of(client, PARTITIONS[partition]).await
    }

    pub(super) async fn to_leader_of(client: &'a Client<'a>, (name, number): (&str, i32)) -> Option<Self> {
        let response = Self::to_any_node(client).await?.describe(name).await?;
        let found = response.topics[0]
            .partitions
            .iter()
            .find(|partition| partition.partition_index == number)
            .expect("the partition");
        client.succeeded("Metadata", found.error_code)?;
        let broker =
            response.brokers.iter().find(|broker| broker.node_id == found.leader_id).expect("a leader is a broker");
        Self::open(client, format!("{}:{}", broker.host, broker.port)).await
    }

    pub(super) async fn to_coordinator(client: &'a Client<'a>, group: &str) -> Option<Self> {
        Self::to_any_node(client).await?.into_coordinator(0, group).await
    }

    /// Asks this node for the coordinator of a group (type 0) or of a transactional id (type 1).
    pub(super) async fn into_coordinator(mut self, key_type: i8, key: &str) -> Option<Self> {
        let client = self.client;
        let request =
            find_coordinator::Request { key: key.to_owned(), key_type, coordinator_keys: vec![key.to_owned()] };
        let mut response = self.call(&request).await?;
        let (code, host, port) = match response.coordinators.pop() {
            Some(found) => (found.error_code, found.host, found.port),
            None => (response.error_code, response.host, response.port),
        };
        client.succeeded("FindCoordinator", code)?;
        Self::open(client, format!("{host}:{port}")).await
    }

    /// Requests the metadata of an existing topic.
    pub(super) async fn describe(&mut self, topic: &str) -> Option<metadata::Response> {
        let topics = Some(vec![metadata::RequestTopic { name: Some(topic.to_owned()), ..Default::default() }]);
        let response = self.call(&metadata::Request { topics, ..Default::default() }).await?;
        self.client.succeeded("Metadata", response.topics[0].error_code).map(|()| response)
    }

    pub(super) fn with_newest_versions(self) -> Self {
        Self { age: 0, ..self }
    }

    /// Sends a request in the given version.
    pub(super) async fn call_as<R: Request>(&mut self, version: i16, request: &R) -> Option<R::Response> {
        let newer = R::KEY.versions().filter(|other| *other > version).count();
        self.age = (100 * newer).div_ceil(R::KEY.versions().len());
        self.call(request).await
    }

    pub(super) async fn call<R: Request>(&mut self, request: &R) -> Option<R::Response> {
        self.send(request).await?;
        self.receive::<R>().await
    }

    pub(super) async fn send<R: Request>(&mut self, request: &R) -> Option<()> {
        self.sent += 1;
        tracing::debug!(self.number, self.address, key = ?R::KEY, version = self.version::<R>(), ?request);
        let frame = encode_request(self.version::<R>(), self.sent, "simulated", request).concat();
        self.stream.write_all(&frame).await.ok()
    }

    /// Reads the response to the oldest unanswered request.
    pub(super) async fn receive<R: Request>(&mut self) -> Option<R::Response> {
        let reading = async {
            let mut frame = vec![0; self.stream.read_u32().await? as usize];
            self.stream.read_exact(&mut frame).await.map(|_| frame)
        };
        let frame = self.client.context.environment.clock.timeout(self.timeout, reading).await.ok()?.ok()?;
        let (id, response) = decode_response::<R>(self.version::<R>(), frame.into()).expect("a valid response");
        tracing::debug!(self.number, self.address, key = ?R::KEY, ?response);
        self.received += 1;
        assert_eq!(id, self.received, "responses have the order of their requests");
        Some(response)
    }

    fn version<R: Request>(&self) -> i16 {
        R::KEY.versions().nth_back(R::KEY.versions().len() * self.age / 100).expect("an age below 100")
    }
}
