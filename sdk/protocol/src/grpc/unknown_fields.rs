//! Refuses the requests of clients that have a field which this build does not know.
//!
//! Protobuf would skip such a field. It may be a condition of an append or a setting of a log, and the node would carry
//! out the request without it.
//!
//! ```text
//!   decode ─▶ as long as the received bytes ───────────────────────────────────────────▶ accepted
//!         └─▶ of another length ─▶ walk the bytes by the descriptors ─▶ all are known ─▶ accepted
//!                                                                   └─▶ one is not ────▶ refused
//! ```
//!
//! The length alone proves nothing here, unlike in [`lossless`](crate::lossless): the encoders of other languages may
//! write a default value, a field twice, or a list that is not packed.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};

use crate::{DESCRIPTORS, v1};

/// Beginning of the path of each call that clients make.
const OF_CLIENTS: &str = "/quipu.v1.";

/// Depth of messages within messages at which a walk ends. prost decodes nothing that lies deeper.
const MAX_DEPTH: usize = 100;

static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::of_api);

/// Checks that `decoded` has all fields of the `encoded` bytes, from which it was decoded. `name` is the full name of
/// its type, such as `quipu.v1.AppendRequest`.
///
/// # Errors
/// `InvalidArgument`, which names the first unknown field.
pub fn check_fields(name: &str, decoded: &impl Message, encoded: &[u8]) -> Result<(), v1::Error> {
    if decoded.encoded_len() == encoded.len() {
        return Ok(());
    }
    SCHEMA.walk(name, encoded, 0)
}

/// Like [`check_fields`], for the request of the call with this `path`. Accepts every request of a call between nodes.
pub(super) fn check_request(path: &str, decoded: &impl Message, encoded: &[u8]) -> Result<(), v1::Error> {
    if !path.starts_with(OF_CLIENTS) || decoded.encoded_len() == encoded.len() {
        return Ok(());
    }
    let Some(name) = SCHEMA.requests.get(path) else { return Ok(()) };
    SCHEMA.walk(name, encoded, 0)
}

/// The numbers of a message's fields. A field that holds a message has the full name of its type.
type Fields = BTreeMap<u32, Option<String>>;

/// The part of the API's descriptors that a walk needs.
#[derive(Default)]
struct Schema {
    /// The fields of each message, by its full name.
    messages: BTreeMap<String, Fields>,
    /// Full name of the request of each call, by the call's path.
    requests: BTreeMap<String, String>,
}

impl Schema {
    fn of_api() -> Self {
        let files = FileDescriptorSet::decode(DESCRIPTORS).expect("the generated descriptors are valid");
        let mut schema = Self::default();
        for file in &files.file {
            for message in &file.message_type {
                schema.add_message(file.package(), message);
            }
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    schema.requests.insert(path, full_name(method.input_type()));
                }
            }
        }
        schema
    }

    /// Adds `message` and those that are declared inside it. `scope` is the package or the message around it.
    fn add_message(&mut self, scope: &str, message: &DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        for nested in &message.nested_type {
            self.add_message(&name, nested);
        }
        let mut fields = Fields::new();
        for field in &message.field {
            let inner = (field.r#type() == Type::Message).then(|| full_name(field.type_name()));
            fields.insert(field.number().cast_unsigned(), inner);
        }
        self.messages.insert(name, fields);
    }

    /// Fails at the first unknown field in `encoded`, a message of the type `name` that lies inside `depth` others.
    fn walk(&self, name: &str, mut encoded: &[u8], depth: usize) -> Result<(), v1::Error> {
        let malformed = || v1::Error::invalid_argument(name, "the message is malformed");
        if depth > MAX_DEPTH {
            return Err(malformed());
        }
        let Some(fields) = self.messages.get(name) else { return Ok(()) };
        while !encoded.is_empty() {
            let (number, wire_type) = decode_key(&mut encoded).map_err(|_| malformed())?;
            match fields.get(&number) {
                None => return Err(unknown_field(name, number)),
                Some(Some(inner)) if wire_type == WireType::LengthDelimited => {
                    let content = take_delimited(&mut encoded).ok_or_else(malformed)?;
                    self.walk(inner, content, depth + 1)?;
                }
                Some(_) => {
                    skip_field(wire_type, number, &mut encoded, DecodeContext::default()).map_err(|_| malformed())?;
                }
            }
        }
        Ok(())
    }
}

/// Converts a descriptor's reference to a type, which begins with a dot.
fn full_name(reference: &str) -> String {
    reference.trim_start_matches('.').to_owned()
}

/// Removes a length from the front of `encoded`, and then as many bytes, which it returns.
fn take_delimited<'a>(encoded: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(decode_varint(encoded).ok()?).ok()?;
    encoded.split_off(..length)
}

fn unknown_field(message: &str, number: u32) -> v1::Error {
    let version = env!("CARGO_PKG_VERSION");
    let reason = format!(
        "this node runs Quipu {version}, which does not know the field {number} of this message: upgrade the cluster, \
         or do not set that field"
    );
    v1::Error::invalid_argument(message, reason)
}

#[cfg(test)]
mod tests {
    use prost::encoding::{bytes, string, uint64};

    use super::*;
    use crate::LogConfig;

    const CREATE_LOG: &str = "/quipu.v1.Cluster/CreateLog";
    const UNKNOWN_NUMBER: u32 = 999;

    /// Encodes a request to create a log with the bytes `config`.
    fn create_log(config: &[u8]) -> Vec<u8> {
        let mut request = v1::CreateLogRequest { name: "orders".to_owned(), config: None }.encode_to_vec();
        bytes::encode(2, &config.to_vec(), &mut request);
        request
    }

    fn check(path: &str, encoded: &[u8]) -> Result<(), v1::Error> {
        check_request(path, &v1::CreateLogRequest::decode(encoded).expect("is well-formed"), encoded)
    }

    #[test]
    fn refusal_names_the_inner_message_and_the_number_of_its_unknown_field() {
        let mut config = LogConfig { replicas: Some(3), ..LogConfig::default() }.encode_to_vec();
        uint64::encode(UNKNOWN_NUMBER, &1, &mut config);

        let refusal = check(CREATE_LOG, &create_log(&config)).unwrap_err();

        assert_eq!(refusal, unknown_field("quipu.v1.LogConfig", UNKNOWN_NUMBER));
    }

    #[test]
    fn known_fields_are_accepted_in_an_encoding_that_prost_would_not_write() {
        let mut request = create_log(&LogConfig { replicas: Some(3), ..LogConfig::default() }.encode_to_vec());
        string::encode(1, &"payments".to_owned(), &mut request);
        assert_ne!(v1::CreateLogRequest::decode(&request[..]).unwrap().encoded_len(), request.len());

        assert_eq!(check(CREATE_LOG, &request), Ok(()));
    }

    #[test]
    fn request_of_a_peer_may_have_unknown_fields() {
        let mut request = create_log(&[]);
        uint64::encode(UNKNOWN_NUMBER, &1, &mut request);

        assert!(check(CREATE_LOG, &request).is_err());
        assert_eq!(check("/quipu.peer.v1.Peer/CreateLog", &request), Ok(()));
    }

    #[test]
    fn schema_has_every_message_that_a_call_or_a_field_names() {
        let inner = SCHEMA.messages.values().flat_map(Fields::values).flatten();
        for name in SCHEMA.requests.values().chain(inner) {
            assert!(SCHEMA.messages.contains_key(name), "the fields of {name} would not be checked");
        }
    }
}
