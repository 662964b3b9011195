//! The calls in the compiled descriptors, and requests that are derived from their fields.
//!
//! No list of calls is written by hand, so that a new call is tested as soon as it exists.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::sync::LazyLock;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::{Message as _, encoding};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorProto, FileDescriptorSet};
use quipu_formats::PEER_DESCRIPTORS;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{DESCRIPTORS, v1};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status};
use tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET as REFLECTION_DESCRIPTORS;

use super::identity::Link;
use crate::node::within;

/// Reader group in all requests.
pub(super) const GROUP: &str = "billing";
/// The only call of Quipu that needs no login. It is refused without a valid token.
pub(super) const REDEEM: &str = "quipu.v1.Access/RedeemJoinToken";
/// User in all requests. It is never the caller.
const BYSTANDER: &str = "bystander";
/// The call whose refusals are messages of its stream.
const APPEND: &str = "quipu.v1.Records/Append";

static FILES: LazyLock<Vec<FileDescriptorProto>> = LazyLock::new(|| {
    let sets = [DESCRIPTORS, PEER_DESCRIPTORS, REFLECTION_DESCRIPTORS].into_iter();
    sets.flat_map(|set| FileDescriptorSet::decode(set).expect("descriptors").file).collect()
});

/// All messages by their full names, such as `.quipu.v1.ReadRequest`.
static MESSAGES: LazyLock<BTreeMap<String, &'static DescriptorProto>> = LazyLock::new(|| {
    let mut scopes: Vec<_> = FILES.iter().map(|file| (format!(".{}", file.package()), &file.message_type)).collect();
    let mut messages = BTreeMap::new();
    while let Some((scope, declared)) = scopes.pop() {
        for message in declared {
            let name = format!("{scope}.{}", message.name());
            scopes.push((name.clone(), &message.nested_type));
            messages.insert(name, message);
        }
    }
    messages
});

/// One RPC.
pub(super) struct Call {
    /// Service and method, such as `quipu.v1.Records/Read`.
    pub(super) name: String,
    input: &'static str,
}

/// The first message of an answer, which is empty if there is none, or its refusal.
pub(super) struct Answer(pub(super) Result<Bytes, Status>);

/// Result of the checks of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It has reached its service, which may have refused its arguments.
    Admitted,
    Unauthenticated,
    Denied,
    /// The connection has failed.
    Disconnected,
    /// A status without a typed error.
    Untyped,
}

/// Returns the calls whose names begin with `prefix`.
pub(super) fn calls(prefix: &str) -> Vec<Call> {
    let mut calls = Vec::new();
    for file in FILES.iter() {
        for service in &file.service {
            calls.extend(service.method.iter().map(|method| Call {
                name: format!("{}.{}/{}", file.package(), service.name(), method.name()),
                input: method.input_type(),
            }));
        }
    }
    calls.retain(|call| call.name.starts_with(prefix));
    assert!(!calls.is_empty(), "no call begins with {prefix:?}");
    calls
}

impl Call {
    /// Returns true if its request has the name of a log, or a pattern.
    pub(super) fn names_a_log(&self) -> bool {
        encode(self.input, "a", 0) != encode(self.input, "b", 0)
    }

    /// Sends one request that names `log`. A peer's request claims to come from node 2.
    pub(super) async fn send(&self, link: Link, log: &str) -> Answer {
        self.send_as(link, log, 2).await
    }

    /// Sends one request that names `log` and `node`. Unary calls and streams are alike on the wire.
    pub(super) async fn send_as(&self, link: Link, log: &str, node: u64) -> Answer {
        let request = Request::new(tokio_stream::iter([Bytes::from(encode(self.input, log, node))]));
        let path: PathAndQuery = format!("/{}", self.name).parse().expect("a path");
        let first = within(first_message(link, path, request)).await;
        Answer(match first {
            Ok(message) if self.name == APPEND => {
                match v1::AppendResponse::decode(message.clone()).expect("an answer").outcome {
                    Some(v1::append_response::Outcome::Error(error)) => Err(error.into()),
                    _ => Ok(message),
                }
            }
            first => first,
        })
    }
}

type Requests = Request<tokio_stream::Iter<std::array::IntoIter<Bytes, 1>>>;

async fn first_message(link: Link, path: PathAndQuery, request: Requests) -> Result<Bytes, Status> {
    let mut client = Grpc::new(link);
    client.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    let mut messages = client.streaming(request, path, RawCodec).await?.into_inner();
    Ok(messages.message().await?.unwrap_or_default())
}

/// Encodes a message in which the fields that permissions depend on are valid. Others are missing, so
/// that most services refuse the request and change nothing.
fn encode(message: &str, log: &str, node: u64) -> Vec<u8> {
    let (mut encoded, mut oneofs) = (Vec::new(), BTreeSet::new());
    for field in &MESSAGES[message].field {
        // Only the first member of a oneof is set.
        if field.oneof_index.is_some_and(|oneof| !oneofs.insert(oneof)) {
            continue;
        }
        let tag = field.number().unsigned_abs();
        let value: Vec<u8> = match (field.r#type(), field.name()) {
            (Type::String, "log" | "name" | "pattern" | "transactional_id") => log.into(),
            (Type::String, "group") => GROUP.into(),
            (Type::String, "user") => BYSTANDER.into(),
            (Type::String, "action") => "read".into(),
            (Type::Message, _) => encode(field.type_name(), log, node),
            (Type::Uint64, "node") => {
                encoding::uint64::encode(tag, &node, &mut encoded);
                continue;
            }
            _ => continue,
        };
        encoding::bytes::encode(tag, &value, &mut encoded);
    }
    encoded
}

impl Answer {
    pub(super) fn outcome(&self) -> Outcome {
        let Err(status) = &self.0 else { return Outcome::Admitted };
        match v1::Error::from_status(status).and_then(|error| error.kind) {
            Some(Kind::Unauthenticated(_)) => Outcome::Unauthenticated,
            Some(Kind::PermissionDenied(_)) => Outcome::Denied,
            Some(_) => Outcome::Admitted,
            None if status.source().is_some() => Outcome::Disconnected,
            None => Outcome::Untyped,
        }
    }

    /// Returns its message, or the code, the message and the details of its status.
    pub(super) fn text(&self) -> String {
        match &self.0 {
            Ok(message) => String::from_utf8_lossy(message).into_owned(),
            Err(status) => {
                format!("{:?} {} {}", status.code(), status.message(), String::from_utf8_lossy(status.details()))
            }
        }
    }

    /// Returns true if its text or its metadata contains `name`.
    pub(super) fn reveals(&self, name: &str) -> bool {
        let metadata = self.0.as_ref().err().map(Status::metadata);
        format!("{} {metadata:?}", self.text()).contains(name)
    }
}

/// Leaves messages as bytes.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, target: &mut EncodeBuf<'_>) -> Result<(), Status> {
        target.put_slice(&item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }
}
