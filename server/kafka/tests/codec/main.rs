//! Tests of the codec through its public API.

mod frames;
mod hostile;
mod samples;

use bytes::{Buf, Bytes};
use quipu_kafka::{DecodeError, Request, RequestHeader, decode_request};

fn hex(text: &str) -> Bytes {
    let digits = text.replace(' ', "");
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

/// Joins the buffers of a frame, then checks and removes its length prefix.
fn unframe(buffers: &[Bytes]) -> Bytes {
    let mut frame = Bytes::from(buffers.concat());
    assert_eq!(frame.get_u32() as usize, frame.len());
    frame
}

/// Decodes a request with a budget of 100 elements.
fn decode<R: Request>(mut frame: Bytes) -> Result<R, DecodeError> {
    let header = RequestHeader::decode(&mut frame)?;
    decode_request(&header, frame, 100)
}

/// Returns the header that all samples use.
fn header<R: Request>(version: i16) -> RequestHeader {
    RequestHeader { key: R::KEY.code(), version, correlation_id: 7, client_id: "c".into() }
}
