//! Bytes of a client without credentials, sent to a running node with TLS.
//!
//! Input: a byte that selects the use of the rest:
//!
//! | byte | the rest |
//! |---|---|
//! | 0, 1 | is sent to the port for gRPC, or for HTTP: a handshake, or plaintext |
//! | 2, 3 | likewise, after a handshake without a certificate |
//! | 4 | is the `authorization` header of a call |
//! | 5 | is the message of `RedeemJoinToken` |
//! | 6, 7 | is sent to the port for Kafka, like 0 and 2 |
//! | 8 | is a byte that selects a SASL mechanism and a version, and a token on each line |
//!
//! The node has a user with all permissions, and a join token. Both secrets are random, so that no input
//! may get any message but the node's health, read the metrics, or change the access rules.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quipu_kafka::{metadata, sasl_authenticate, sasl_handshake};
use quipu_protocol::access::{Permission, Secret, Subject, basic_header};
use quipu_protocol::environment::{Connection, Environment};
use quipu_protocol::transport::{self, ChannelOptions};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{NodeId, UserName, v1};
use quipu_sdk::{Client, ClientConfig, Quotas};
use quipu_state::catalog::AccessRules;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status};

use crate::image::Input;
use crate::kafka::{encode, with_length};
use crate::node::{ADDRESS, HTTP_ADDRESS, KAFKA_ADDRESS, LOG, Node, RawCodec};
use crate::{authority, choice, replace};

const USER: &str = "ann";
const STATUS: &str = "/quipu.v1.Cluster/Status";
const REDEEM: &str = "/quipu.v1.Access/RedeemJoinToken";

/// Types of HTTP/2 frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
/// The health SERVING, with the prefix of a gRPC message.
const SERVING: [u8; 7] = [0, 0, 0, 0, 2, 8, 1];

/// Number of times that other tasks run before the client stops waiting for more bytes.
const MAX_POLLS: usize = 100;
const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
/// Stands for the node's nonce in a token.
const NONCE: &str = "$nonce";

thread_local! {
    static SECURED: RefCell<Option<Secured>> = const { RefCell::new(None) };
}

/// A node with TLS.
struct Secured {
    node: Node,
    /// Environments of clients without TLS, and without a certificate.
    plaintext: Environment,
    anonymous: Environment,
    /// The rules before the first input.
    rules: Arc<AccessRules>,
}

/// Sends the input on a new connection.
pub fn run(input: &[u8]) {
    SECURED.with_borrow_mut(|secured| {
        secured.take_if(|secured| secured.node.is_worn());
        let Secured { node, plaintext, anonymous, rules } = &*secured.get_or_insert_with(Secured::start);
        let (how, bytes) = choice(input);
        node.talk(async |_| match how % 9 {
            0 => assert!(!has_messages(&exchange(plaintext, ADDRESS, bytes).await), "a call is answered"),
            1 => assert!(!has_metrics(&exchange(plaintext, HTTP_ADDRESS, bytes).await), "the metrics are sent"),
            2 => assert!(!has_messages(&exchange(anonymous, ADDRESS, bytes).await), "a call is answered"),
            3 => assert!(!has_metrics(&exchange(anonymous, HTTP_ADDRESS, bytes).await), "the metrics are sent"),
            4 => log_in(anonymous, bytes).await,
            6 => assert!(!has_metadata(node, &exchange(plaintext, KAFKA_ADDRESS, bytes).await), "the topics are sent"),
            7 => assert!(!has_metadata(node, &exchange(anonymous, KAFKA_ADDRESS, bytes).await), "the topics are sent"),
            8 => assert!(!has_metadata(node, &log_in_by_sasl(anonymous, bytes).await), "the topics are sent"),
            _ => redeem(anonymous, bytes).await,
        });
        assert!(access_rules(node) == *rules, "the access rules have changed");
    });
}

impl Secured {
    fn start() -> Self {
        let authority = authority::generate();
        let tls = |subject: Option<Subject>| Some(authority::tls(&authority, subject.as_ref()));
        let node =
            Node::start_with(tls(Some(Subject::Node(NodeId::new(1)))), tls(Some(Subject::User(UserName::admin()))));
        node.talk(async |_| {
            let admin = Client::new(ClientConfig::new([ADDRESS]), node.environment.clone()).expect("a configuration");
            let (access, user): (_, UserName) = (admin.access(), USER.parse().expect("a name"));
            access.create_user(&user, Some(&access.generate_secret()), Quotas::default()).await.expect("a user");
            access.grant(&user, &[Permission::everything()]).await.expect("is granted");
            access.create_join_token(NodeId::new(2), &[], Duration::from_secs(86_400)).await.expect("a token");
        });
        let [plaintext, anonymous] = [None, tls(None)].map(|tls| Environment { tls, ..node.environment.clone() });
        Self { rules: access_rules(&node), node, plaintext, anonymous }
    }
}

fn access_rules(node: &Node) -> Arc<AccessRules> {
    node.talk(async |_| node.server.node().access_rules().expect("the node has a catalog").rules)
}

/// Sends `bytes`, and returns all that the node answers without waiting for a timer. Only a refusal
/// waits for one.
async fn exchange(client: &Environment, address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut connection = transport::connect(client, address, None).await.expect("the node accepts connections");
    exchange_on(&mut connection, bytes).await
}

async fn exchange_on(connection: &mut Box<dyn Connection>, bytes: &[u8]) -> Vec<u8> {
    // The node may close the connection at any byte.
    let _ = connection.write_all(bytes).await;
    let _ = connection.flush().await;
    let mut received = Vec::new();
    let mut polls = 0;
    while polls < MAX_POLLS {
        tokio::select! {
            biased;
            read = connection.read_buf(&mut received) => match read {
                Ok(1..) => polls = 0,
                Ok(0) | Err(_) => break,
            },
            () = tokio::task::yield_now() => polls += 1,
        }
    }
    received
}

/// Returns true if a node's side of an HTTP/2 connection has any other message than its health.
fn has_messages(received: &[u8]) -> bool {
    // HTTP/2 begins with settings of a few bytes. Anything else is a record of TLS.
    if !matches!(received, [0, 0, _, SETTINGS, ..]) {
        return false;
    }
    let mut rest = Input(received);
    let mut streams = BTreeMap::<&[u8], Vec<u8>>::new();
    while let [high, middle, low, kind, _flags, stream @ ..] = rest.bytes(9) {
        let payload = rest.bytes((usize::from(*high) << 16) | (usize::from(*middle) << 8) | usize::from(*low));
        if *kind == DATA {
            streams.entry(stream).or_default().extend_from_slice(payload);
        }
    }
    // A small window may hold the end of a message back.
    streams.values().any(|data| !SERVING.starts_with(data))
}

/// Returns true if an answer has the content type of the metrics, as that to `HEAD` has too.
fn has_metrics(received: &[u8]) -> bool {
    String::from_utf8_lossy(received).contains("openmetrics")
}

/// Returns true if a node's side of a connection has the id of its cluster, like the answer to [`list_topics`].
fn has_metadata(node: &Node, received: &[u8]) -> bool {
    String::from_utf8_lossy(received).contains(&node.server.node().cluster().expect("a cluster").to_string())
}

fn list_topics() -> Vec<u8> {
    with_length(&encode(2, &metadata::Request::default()))
}

/// Sends the tokens, and returns the answer to [`list_topics`].
async fn log_in_by_sasl(client: &Environment, input: &[u8]) -> Vec<u8> {
    let (how, tokens) = choice(input);
    let mut connection = transport::connect(client, KAFKA_ADDRESS, None).await.expect("the node accepts connections");
    let mechanism = MECHANISMS[usize::from(how % 3)].to_owned();
    let version = i16::from(how / 3 % 4);
    let handshake = encode(version.min(1), &sasl_handshake::Request { mechanism });
    let mut answer = exchange_on(&mut connection, &with_length(&handshake)).await;
    for token in tokens.split(|byte| *byte == b'\n').take(3) {
        let text = String::from_utf8_lossy(&answer);
        let nonce = text.split_once("r=").and_then(|(_, rest)| rest.split(',').next()).unwrap_or_default();
        let auth_bytes = Bytes::from(replace(token, NONCE.as_bytes(), nonce.as_bytes()));
        let frame =
            if version == 0 { auth_bytes } else { encode(version - 1, &sasl_authenticate::Request { auth_bytes }) };
        answer = exchange_on(&mut connection, &with_length(&frame)).await;
    }
    exchange_on(&mut connection, &list_topics()).await
}

async fn log_in(client: &Environment, header: &[u8]) {
    let Ok(header) = AsciiMetadataValue::try_from(header) else { return };
    let mut request = Request::new(Bytes::from(v1::StatusRequest { addresses_only: true }.encode_to_vec()));
    request.metadata_mut().insert("authorization", header);
    refused(&call(client, STATUS, request).await);
}

/// The token is in the message, so a node may refuse a field that it does not know before it looks at the token.
async fn redeem(client: &Environment, message: &[u8]) {
    let answer = call(client, REDEEM, Request::new(Bytes::copy_from_slice(message))).await;
    let has_unknown_field = answer.as_ref().is_err_and(|status| status.message().contains("does not know the field"));
    if !has_unknown_field {
        refused(&answer);
    }
}

async fn call(client: &Environment, path: &'static str, request: Request<Bytes>) -> Result<Bytes, Status> {
    let mut client = Grpc::new(transport::channel(client, ADDRESS, ChannelOptions::default()).expect("an address"));
    client.ready().await.expect("the node takes calls");
    Ok(client.unary(request, PathAndQuery::from_static(path), RawCodec).await?.into_inner())
}

/// Checks that a call has failed at its login. HTTP/2 and tonic refuse malformed ones without a type.
fn refused(answer: &Result<Bytes, Status>) {
    let Err(status) = answer else { panic!("a call is answered") };
    let kind = v1::Error::from_status(status).and_then(|error| error.kind);
    assert!(matches!(kind, None | Some(Kind::Unauthenticated(_) | Kind::Unavailable(_))), "{status:?}");
}

/// Calls and requests with a wrong secret and without one, and the beginning of a handshake.
pub fn seeds() -> Vec<Vec<u8>> {
    let secret: Secret = "quipu_secret_of-nobody".parse().expect("a secret");
    let header = basic_header(&USER.parse().expect("a name"), &secret);
    let redeem = v1::RedeemJoinTokenRequest { secret: secret.expose().to_owned(), public_key: vec![4; 91].into() };
    let offsets = v1::OffsetsRequest { log: LOG.to_owned(), ..v1::OffsetsRequest::default() };
    let grpc = [
        http2("/grpc.health.v1.Health/Check", None, &[]),
        http2("/grpc.health.v1.Health/Watch", None, &[]),
        http2("/quipu.peer.v1.Peers/Hello", None, &[]),
        http2("/quipu.v1.Records/Offsets", Some(&header), &offsets.encode_to_vec()),
        http2(REDEEM, None, &redeem.encode_to_vec()),
    ];
    let http = [
        "GET /readyz HTTP/1.1\r\nhost: node\r\n\r\n".to_owned(),
        "HEAD /metrics HTTP/1.1\r\nhost: node\r\n\r\n".to_owned(),
        format!("GET /metrics HTTP/1.1\r\nhost: node\r\nauthorization: {header}\r\n\r\n"),
    ];
    let hello = client_hello();
    let mut seeds: Vec<(u8, Vec<u8>)> = vec![(0, hello.clone()), (1, hello)];
    for how in [0, 2] {
        seeds.extend(grpc.iter().map(|bytes| (how, bytes.clone())));
        seeds.extend(http.iter().map(|text| (how + 1, text.as_bytes().to_vec())));
    }
    let scram = |proof: String| format!("n,,n={USER},r=abc\nc=biws,r={NONCE},p={proof}");
    let tokens = [format!("\0{USER}\0{}", secret.expose()), scram("A".repeat(43) + "="), scram("A".repeat(86) + "==")];
    seeds.extend((0..12).zip(tokens.iter().cycle()).map(|(how, tokens)| (8, [&[how], tokens.as_bytes()].concat())));
    seeds.extend([(6, list_topics()), (7, list_topics())]);
    seeds.extend([(4, header.into_bytes()), (5, redeem.encode_to_vec())]);
    seeds.into_iter().map(|(how, bytes)| [&[how], &bytes[..]].concat()).collect()
}

/// A client's side of a connection with one call. Headers are not compressed, so that a fuzzer can
/// change their text.
fn http2(path: &str, authorization: Option<&str>, message: &[u8]) -> Vec<u8> {
    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;
    let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("seeds are small").to_be_bytes();
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&length(payload)[1..], &[kind, flags, 0, 0, 0, stream][..], payload].concat()
    };
    let fields = [(":method", "POST"), (":scheme", "http"), (":authority", ADDRESS), (":path", path)];
    let mut block = Vec::new();
    let more = [("content-type", "application/grpc"), ("te", "trailers")];
    for (name, value) in fields.into_iter().chain(more).chain(authorization.map(|value| ("authorization", value))) {
        // A literal field without indexing: RFC 7541, section 6.2.2.
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).ok().filter(|length| *length < 127).expect("a length of one byte"));
            block.extend_from_slice(text.as_bytes());
        }
    }
    [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(HEADERS, END_HEADERS, 1, &block),
        frame(DATA, END_STREAM, 1, &[&[0][..], &length(message)[..], message].concat()),
    ]
    .concat()
}

/// Returns the first bytes that a client with TLS sends.
fn client_hello() -> Vec<u8> {
    let tls = authority::tls(&authority::generate(), None);
    let (near, mut far) = tokio::io::duplex(1 << 16);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut hello = Vec::new();
    runtime.block_on(async {
        tokio::select! {
            biased;
            _ = tls.connect(Box::new(near), ADDRESS) => panic!("a handshake has ended without a server"),
            read = far.read_buf(&mut hello) => read.expect("the client begins"),
        }
    });
    hello
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_notice_the_answers_of_a_node_without_tls() {
        let node = Node::start();
        node.talk(async |_| {
            let answer = async |path: &str| exchange(&node.environment, ADDRESS, &http2(path, None, &[])).await;
            assert!(has_messages(&answer("/quipu.peer.v1.Peers/Hello").await));
            assert!(has_metadata(&node, &exchange(&node.environment, KAFKA_ADDRESS, &list_topics()).await));
            let health = answer("/grpc.health.v1.Health/Check").await;
            assert!(health.windows(SERVING.len()).any(|bytes| bytes == SERVING) && !has_messages(&health));
            assert!(has_metrics(&exchange(&node.environment, HTTP_ADDRESS, b"HEAD /metrics HTTP/1.1\r\n\r\n").await));
        });
    }
}
