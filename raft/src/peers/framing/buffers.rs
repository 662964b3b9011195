//! An encoded message as a sequence of buffers, so that large payloads are not copied to join them.
//!
//! ```text
//!   sender     [ headers ][ payload of the journal's cache ][ header ][ payload ] ─▶ pieces
//!   receiver   [ piece ][ piece ][ piece ] ─▶ decoded, with one copy of each payload
//! ```

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use quipu_formats::peer::{Append, Entry, Request, request};

/// Size from which a payload gets its own buffer, in bytes. A smaller one is cheaper to copy than
/// to send as a separate piece.
const MIN_SHARED_BYTES: usize = 16 << 10;

/// Numbers of the protobuf fields `Request.append`, `Append.entries` and `Entry.payload`.
const APPEND: u32 = 5;
const ENTRIES: u32 = 4;
const PAYLOAD: u32 = 3;

/// Bytes of a message. Fields that are decoded from it are copies: a slice would keep the buffer of a
/// connection in memory for as long as the journal caches an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Buffers {
    /// The first buffer. It is empty only if there are no bytes at all.
    first: Bytes,
    /// The buffers after the first one. None of them is empty.
    later: VecDeque<Bytes>,
    bytes: usize,
}

impl Buffers {
    /// Encodes `request`. Large payloads of its entries become buffers of their own, and are not copied. For that,
    /// an append with such payloads is encoded field by field here instead of by prost.
    pub(crate) fn encode(mut request: Request) -> Self {
        let has_large = |append: &Append| append.entries.iter().any(|entry| entry.payload.len() >= MIN_SHARED_BYTES);
        let large = request.kind.take_if(|kind| matches!(kind, request::Kind::Append(append) if has_large(append)));
        let mut copied = request.encode_to_vec();
        let Some(request::Kind::Append(mut append)) = large else { return Bytes::from(copied).into() };
        let mut buffers = Self::default();
        begin_field(APPEND, append.encoded_len(), &mut copied);
        let entries = std::mem::take(&mut append.entries);
        append.encode_raw(&mut copied);
        for Entry { term, index, payload } in entries {
            let id = Entry { term, index, payload: Bytes::new() };
            let payload_field = key_len(PAYLOAD) + encoded_len_varint(payload.len() as u64) + payload.len();
            // protobuf omits an empty field.
            begin_field(ENTRIES, id.encoded_len() + if payload.is_empty() { 0 } else { payload_field }, &mut copied);
            id.encode_raw(&mut copied);
            if !payload.is_empty() {
                begin_field(PAYLOAD, payload.len(), &mut copied);
            }
            if payload.len() < MIN_SHARED_BYTES {
                copied.extend_from_slice(&payload);
            } else {
                buffers.push(std::mem::take(&mut copied).into());
                buffers.push(payload);
            }
        }
        buffers.push(copied.into());
        buffers
    }

    /// Adds bytes at the end.
    pub(crate) fn push(&mut self, buffer: Bytes) {
        self.bytes += buffer.len();
        if self.first.is_empty() {
            self.first = buffer;
        } else if !buffer.is_empty() {
            self.later.push_back(buffer);
        }
    }

    /// Removes at most `limit` bytes of the first buffer, without a copy.
    pub(crate) fn split_front(&mut self, limit: usize) -> Bytes {
        let front = self.first.split_to(limit.min(self.first.len()));
        self.bytes -= front.len();
        self.refill();
        front
    }

    fn refill(&mut self) {
        if self.first.is_empty() {
            self.first = self.later.pop_front().unwrap_or_default();
        }
    }
}

impl From<Bytes> for Buffers {
    fn from(first: Bytes) -> Self {
        Self { bytes: first.len(), first, later: VecDeque::new() }
    }
}

impl Buf for Buffers {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        &self.first
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.bytes, "{count} bytes are skipped of {}", self.bytes);
        self.bytes -= count;
        while count > 0 {
            let skipped = count.min(self.first.len());
            self.first.advance(skipped);
            count -= skipped;
            self.refill();
        }
    }
}

fn begin_field(number: u32, length: usize, buffer: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, buffer);
    encode_varint(length as u64, buffer);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(lengths: &[usize]) -> Request {
        let entry = |(index, length): (u64, &usize)| {
            let payload = (index..).take(*length).map(|number| number.to_le_bytes()[0]).collect();
            Entry { term: 3, index, payload }
        };
        let append = Append { entries: (0..).zip(lengths).map(entry).collect(), pipeline: 9, ..Append::default() };
        Request { group: 7, catalog_version: 300, kind: Some(request::Kind::Append(append)), ..Request::default() }
    }

    fn payloads(request: &Request) -> Vec<*const u8> {
        let Some(request::Kind::Append(append)) = &request.kind else { panic!("an append") };
        append.entries.iter().map(|entry| entry.payload.as_ptr()).collect()
    }

    #[test]
    fn buffers_decode_to_the_encoded_request() {
        const LARGE: usize = MIN_SHARED_BYTES;
        for lengths in [&[][..], &[5], &[LARGE], &[0, LARGE, 127, 128, 3 << 20, LARGE, LARGE - 1]] {
            let (request, buffers) = (append(lengths), Buffers::encode(append(lengths)));
            assert_eq!(buffers.remaining(), request.encoded_len(), "{lengths:?}");
            assert!(Request::decode(buffers).unwrap() == request, "{lengths:?}");
        }
    }

    #[test]
    fn large_payload_is_shared_by_its_sender_and_copied_by_its_receiver() {
        let request = append(&[MIN_SHARED_BYTES]);
        let buffers = Buffers::encode(request.clone());
        assert_eq!(payloads(&request), [buffers.later[0].as_ptr()]);
        assert_ne!(payloads(&request), payloads(&Request::decode(buffers).unwrap()));
    }
}
