//! Kafka's wire format: requests and responses to and from bytes, in at least the versions of Kafka 4.1.
//!
//! Each API has a module with a `Request` and a `Response`, such as [`produce`]. One struct serves all versions.
//! A field that a version lacks is omitted by the encoder, and gets its default from the decoder.
//! Defaults are Kafka's, except that every `Option` defaults to `None`. Tagged fields are skipped.
//! Only [`encode_api_versions`] writes some.
//!
//! Input is untrusted. No claimed length sizes an allocation, and each request has a budget of array elements.
//! Encoding cannot fail. The crate does no I/O and does not parse record batches.

#![forbid(unsafe_code)]

#[macro_use]
mod api;
pub mod consumer;
mod error_code;
mod frame;
mod messages;
mod reader;
mod request;
mod wire;
mod writer;

pub use api::ApiKey;
pub use error_code::ErrorCode;
pub use frame::{RequestHeader, decode_request, decode_response, encode_api_versions, encode_request, encode_response};
pub use messages::acls::*;
pub use messages::credentials::*;
pub use messages::{cluster::*, groups::*, members::*, offsets::*, records::*, topics::*, transactions::*};
pub use messages::{placement::*, quorum::*, quotas::*, shares::*};
pub use reader::DecodeError;
pub use request::Request;
pub use wire::{Records, Uuid};

/// Longest string in any version. The encoder cuts a longer one, and the decoder rejects it.
const MAX_STRING_BYTES: usize = 32_767;
/// Smallest piece of [`Records`] that the encoder shares instead of copying it.
const MIN_SHARED_BYTES: usize = 2048;
/// Budget of array elements in one subscription or assignment.
const MAX_CONSUMER_ELEMENTS: usize = 100_000;
