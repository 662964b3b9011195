//! Whole requests and responses: a header and a body.
//!
//! ```text
//! request    length │ key │ version │ correlation id │ client id │ tagged fields │ body
//! response   length │ correlation id │ tagged fields │ body
//! ```
//!
//! Encoders write the length, and decoders start after it. Only flexible versions have tagged fields.

use bytes::Bytes;

use crate::reader::Reader;
use crate::wire::Wire;
use crate::writer::Writer;
use crate::{ApiKey, DecodeError, Request};

/// The fields that start every request, in any API and version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHeader {
    /// Code of the API; see [`ApiKey::from_code`].
    pub key: i16,
    /// Version of the request and of its response.
    pub version: i16,
    /// Number that the response repeats.
    pub correlation_id: i32,
    /// Name of the client; empty if null.
    pub client_id: String,
}

impl RequestHeader {
    /// Removes the header from `frame`. Its tagged fields remain for [`decode_request`].
    pub fn decode(frame: &mut Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::unversioned(frame.clone(), 0);
        let header = Self {
            key: i16::read(&mut reader)?,
            version: i16::read(&mut reader)?,
            correlation_id: i32::read(&mut reader)?,
            client_id: reader.string()?.unwrap_or_default(),
        };
        *frame = reader.into_rest();
        Ok(header)
    }
}

/// Decodes the rest of a frame after [`RequestHeader::decode`]. All arrays together may have `max_elements` elements.
///
/// Ignores trailing bytes, like Kafka: librdkafka sends some.
pub fn decode_request<R: Request>(header: &RequestHeader, body: Bytes, max_elements: usize) -> Result<R, DecodeError> {
    let mut reader = Reader::new(body, R::KEY, header.version, max_elements)?;
    reader.tagged_fields()?;
    R::read(&mut reader)
}

/// Encodes a response in the version of `header`. The caller keeps it below 2 GiB, the limit of the length prefix.
///
/// An unsupported version of ApiVersions gets a response in version 0, which every client can read.
pub fn encode_response<R: Request>(header: &RequestHeader, response: &R::Response) -> Vec<Bytes> {
    write_response::<R>(header, response).finish()
}

fn write_response<R: Request>(header: &RequestHeader, response: &R::Response) -> Writer {
    let falls_back = R::KEY == ApiKey::ApiVersions && !R::KEY.versions().contains(&header.version);
    let mut writer = Writer::new(R::KEY, if falls_back { 0 } else { header.version });
    header.correlation_id.write(&mut writer);
    if response_header_has_tags(R::KEY) {
        writer.tagged_fields();
    }
    response.write(&mut writer);
    writer
}

/// Encodes a response to ApiVersions. It reports the level of each of the broker's `features` as supported, and as
/// final (KIP-584).
pub fn encode_api_versions(
    header: &RequestHeader,
    response: &crate::api_versions::Response,
    features: &[(&str, i16)],
) -> Vec<Bytes> {
    let write_levels = |writer: &mut Writer| {
        writer.length(Some(features.len()));
        for (name, level) in features {
            writer.string(Some(name));
            // The lowest and the highest level are the same.
            level.write(writer);
            level.write(writer);
            writer.tagged_fields();
        }
    };
    let mut writer = write_response::<crate::api_versions::Request>(header, response);
    // Tag 0 has the supported features, tag 1 the epoch of the finalized features, and tag 2 the finalized
    // features.
    writer.fill_tagged_fields(&[&write_levels, &|epoch| 1_i64.write(epoch), &write_levels]);
    writer.finish()
}

/// Encodes a request. Does not check `version`, so that a test can send an unsupported one.
pub fn encode_request<R: Request>(version: i16, correlation_id: i32, client_id: &str, request: &R) -> Vec<Bytes> {
    let mut writer = Writer::new(R::KEY, version);
    R::KEY.code().write(&mut writer);
    version.write(&mut writer);
    correlation_id.write(&mut writer);
    writer.unversioned_string(Some(client_id));
    writer.tagged_fields();
    request.write(&mut writer);
    writer.finish()
}

/// Decodes the correlation id and the body of a response. Only the size of `frame` limits its array elements.
pub fn decode_response<R: Request>(version: i16, frame: Bytes) -> Result<(i32, R::Response), DecodeError> {
    let mut reader = Reader::new(frame, R::KEY, version, usize::MAX)?;
    let correlation_id = i32::read(&mut reader)?;
    if response_header_has_tags(R::KEY) {
        reader.tagged_fields()?;
    }
    Ok((correlation_id, R::Response::read(&mut reader)?))
}

/// Returns true if the response header of `key` has tagged fields in flexible versions. That is so for all APIs but
/// ApiVersions: a client reads that response before any version is negotiated, so its header never changes.
fn response_header_has_tags(key: ApiKey) -> bool {
    key != ApiKey::ApiVersions
}
