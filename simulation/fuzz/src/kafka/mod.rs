//! Requests of Kafka's clients: any bytes as the frames of a connection, for the codec and for a running node.
//!
//! Input: a byte (bit 7: batches are sealed), then frames, each with its length in two bytes. A decoded request
//! can be written and read again. The node has to answer it, in a form that can be decoded.
//!
//! No input can guess random ids. Placeholders stand for them, and for a group that no earlier input has used.

mod seeds;
mod tool_seeds;

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use quipu_kafka::{
    ApiKey, Request, RequestHeader, consumer, create_partitions, create_topics, decode_request, decode_response,
    encode_request, for_each_api, init_producer_id, join_group, produce,
};
use quipu_protocol::environment::Connection;
use quipu_protocol::transport;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::image::Input;
use crate::node::{KAFKA_ADDRESS, Node, REQUEST_TIMEOUT, is_slow_to_create};
use crate::{batch, choice, replace};

const SEALED: u8 = 0x80;
/// The attributes of a batch that sealing keeps: its codec, and whether it belongs to a transaction.
const KEPT_ATTRIBUTES: u8 = 0b1_0111;
/// The placeholders. Each has the length of its value.
const CLUSTER: [u8; 8] = *b"$cluster";
const GROUP: &str = "$group";
const MEMBER: &str = "$member-of-the-last-join-response-";
const PRODUCER: i64 = i64::from_be_bytes(*b"producer");
/// Number of inputs after which the node is replaced by a new one: topics may be deleted.
const INPUTS: u32 = 1_000;
const MAX_FRAMES: usize = 8;
const MAX_ELEMENTS: usize = 10_000;
/// Longest wait for a response that the request may postpone.
const PATIENCE: Duration = Duration::from_millis(20);

thread_local! {
    static NODE: RefCell<Option<(Node, u32)>> = const { RefCell::new(None) };
}

/// A valid request of every kind and version.
pub fn seeds() -> Vec<Vec<u8>> {
    [seeds::seeds(), tool_seeds::seeds()].concat()
}

/// Sends the frames on a new connection.
pub fn run(input: &[u8]) {
    converse(input);
}

/// Returns the responses, as text.
fn converse(input: &[u8]) -> Vec<String> {
    NODE.with_borrow_mut(|serving| {
        serving.take_if(|(node, inputs)| *inputs >= INPUTS || node.is_worn());
        let (node, inputs) = serving.get_or_insert_with(|| (Node::start(), 0));
        *inputs += 1;
        let (how, frames) = choice(input);
        let cluster = node.server.node().cluster().expect("the node has a cluster").get().to_be_bytes();
        let frames = replace(&replace(frames, &CLUSTER, &cluster), GROUP.as_bytes(), format!("{inputs:06}").as_bytes());
        node.talk(async |_| {
            let connection =
                transport::connect(&node.environment, KAFKA_ADDRESS, None).await.expect("the node listens");
            let mut client = Client {
                connection,
                member: MEMBER.to_owned(),
                producer: PRODUCER,
                may_be_closed: false,
                responses: Vec::new(),
            };
            let mut rest = Input(&frames);
            for _ in 0..MAX_FRAMES {
                let length = rest.short();
                let frame = Bytes::from(replace(rest.bytes(length), MEMBER.as_bytes(), client.member.as_bytes()));
                let frame = Bytes::from(replace(&frame, &PRODUCER.to_be_bytes(), &client.producer.to_be_bytes()));
                let frame = seal(&frame).filter(|_| how & SEALED != 0).unwrap_or(frame);
                if frame.is_empty() || creates_too_much(&frame) || client.exchange(&frame).await.is_none() {
                    break;
                }
            }
            client.responses
        })
    })
}

struct Client {
    connection: Box<dyn Connection>,
    member: String,
    producer: i64,
    /// True after a request that may end the connection later.
    may_be_closed: bool,
    responses: Vec<String>,
}

impl Client {
    /// Returns `None` if the connection is of no further use.
    async fn exchange(&mut self, frame: &Bytes) -> Option<()> {
        let _ = (consumer::subscribed_topics(frame), consumer::assigned_partitions(frame));
        let _ = (consumer::owned_partitions(frame), consumer::has_user_data(frame));
        self.connection.write_all(&with_length(frame)).await.ok()?;
        let Some((key, header, read_response)) = check_request(frame) else {
            // The node has to end the connection too.
            self.connection.shutdown().await.ok()?;
            return self.connection.read_to_end(&mut Vec::new()).await.ok().and(None);
        };
        if decode::<produce::Request>(frame).is_some_and(|(_, request)| request.acks == 0) {
            self.may_be_closed = true;
            return Some(());
        }
        // In tests, a slow machine must not cut a conversation short.
        let patience = if cfg!(test) { 100 * PATIENCE } else { PATIENCE };
        let may_wait = matches!(key, ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::JoinGroup | ApiKey::SyncGroup);
        let response =
            tokio::time::timeout(if may_wait { patience } else { 2 * REQUEST_TIMEOUT }, self.receive()).await.ok()?;
        assert!(response.is_some() || self.may_be_closed, "no response to {header:?}");
        let response = response?;
        self.responses.push(read_response(&header, response.clone()));
        if key == ApiKey::JoinGroup {
            self.member = decode_response::<join_group::Request>(header.version, response).ok()?.1.member_id;
        } else if key == ApiKey::InitProducerId {
            self.producer = decode_response::<init_producer_id::Request>(header.version, response).ok()?.1.producer_id;
        }
        // Without TLS, every login fails.
        self.may_be_closed |= matches!(key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
        Some(())
    }

    async fn receive(&mut self) -> Option<Bytes> {
        let mut frame = vec![0; self.connection.read_u32().await.ok()? as usize];
        self.connection.read_exact(&mut frame).await.expect("a response is complete");
        Some(frame.into())
    }
}

type ReadResponse = fn(&RequestHeader, Bytes) -> String;

/// Decodes a request of any kind, writes it and reads it again. Returns `None` if it is invalid.
fn check_request(frame: &Bytes) -> Option<(ApiKey, RequestHeader, ReadResponse)> {
    fn check<R: Request>(frame: &Bytes) -> Option<(ApiKey, RequestHeader, ReadResponse)> {
        let (header, request) = decode::<R>(frame)?;
        assert_eq!(decode(&encode(header.version, &request)).map(|(_, again)| again), Some(request));
        Some((R::KEY, header, |header, frame| {
            let (id, response) = decode_response::<R>(header.version, frame).expect("a valid response");
            assert_eq!(id, header.correlation_id);
            format!("{:?} {} {response:?}", R::KEY, header.version)
        }))
    }
    macro_rules! dispatch {
        ($(($key:ident, $module:ident))*) => {
            match ApiKey::from_code(RequestHeader::decode(&mut frame.clone()).ok()?.key)? {
                $(ApiKey::$key => check::<quipu_kafka::$module::Request>(frame),)*
            }
        };
    }
    for_each_api!(dispatch)
}

/// Corrects the batches of a frame, if it is a Produce request.
fn seal(frame: &Bytes) -> Option<Bytes> {
    let (header, mut request) = decode::<produce::Request>(frame)?;
    for records in request
        .topic_data
        .iter_mut()
        .flat_map(|topic| &mut topic.partition_data)
        .flat_map(|partition| &mut partition.records.0)
    {
        let mut sealed = records.to_vec();
        batch::seal(&mut sealed, records.get(22).map_or(0, |attributes| attributes & KEPT_ATTRIBUTES));
        *records = sealed.into();
    }
    Some(encode(header.version, &request))
}

fn creates_too_much(frame: &Bytes) -> bool {
    let created = decode::<create_topics::Request>(frame).into_iter().flat_map(|(_, request)| request.topics);
    let grown = decode::<create_partitions::Request>(frame).into_iter().flat_map(|(_, request)| request.topics);
    created
        .map(|topic| topic.num_partitions)
        .chain(grown.map(|topic| topic.count))
        .map(i32::cast_unsigned)
        .any(is_slow_to_create)
}

fn decode<R: Request>(frame: &Bytes) -> Option<(RequestHeader, R)> {
    let mut body = frame.clone();
    let header = RequestHeader::decode(&mut body).ok().filter(|header| header.key == R::KEY.code())?;
    decode_request(&header, body, MAX_ELEMENTS).ok().map(|request| (header, request))
}

/// Encodes a frame without its length.
pub(crate) fn encode<R: Request>(version: i16, request: &R) -> Bytes {
    Bytes::from(encode_request(version, 7, "c", request).concat()).slice(4..)
}

pub(crate) fn with_length(frame: &[u8]) -> Vec<u8> {
    [&u32::try_from(frame.len()).expect("inputs are small").to_be_bytes()[..], frame].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the code with which the node has to answer a valid request.
    ///
    /// The node has no TLS, so it knows no caller. It refuses to change ACLs and quotas, which it could not enforce.
    const fn expected_code(key: ApiKey) -> &'static str {
        match key {
            ApiKey::CreateAcls | ApiKey::DeleteAcls | ApiKey::AlterClientQuotas => "SECURITY_DISABLED",
            _ => "NONE",
        }
    }

    /// Returns true if `response` has only the code that is expected for `key`. A success may have no code at all.
    fn is_expected(key: ApiKey, response: &str) -> bool {
        let expected = expected_code(key);
        let codes: Vec<&str> = response.split("error_code: ").skip(1).collect();
        codes.iter().all(|code| code.starts_with(expected)) && (expected == "NONE" || !codes.is_empty())
    }

    #[test]
    fn every_version_of_every_request_has_a_seed_that_succeeds() {
        let responses: Vec<String> = seeds().iter().flat_map(|seed| converse(seed)).collect();
        let mut failed = Vec::new();
        for (key, version) in ApiKey::ALL.into_iter().flat_map(|key| key.versions().map(move |version| (key, version)))
        {
            let own: Vec<&String> =
                responses.iter().filter(|response| response.starts_with(&format!("{key:?} {version} "))).collect();
            if !own.iter().any(|text| is_expected(key, text) || key.name().starts_with("Sasl")) {
                failed.push((key, version, own));
            }
        }
        assert!(failed.is_empty(), "{failed:?}");
    }
}
