//! One codec for the messages of all unary calls, and one for the calls that answer a request with a stream.

use std::marker::PhantomData;

use bytes::{Buf as _, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::ProstEncoder;

use super::unknown_fields::check_request;

/// A message of any type, to be sent.
pub(super) type Outgoing = Box<dyn Encode>;

/// The part of [`Message`] that works behind a pointer.
pub(super) trait Encode: Send + Sync {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode_raw(buffer);
    }
}

/// Hides the type of a message.
pub(super) fn outgoing(message: impl Message + 'static) -> Outgoing {
    Box::new(message)
}

/// Decodes a received message. Its fields of bytes share the memory of `bytes`.
pub(super) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(undecodable)
}

/// Decodes the request of the call with this `path`. A client's request must have no unknown field.
pub(super) fn decode_request<M: Message + Default>(path: &str, bytes: &Bytes) -> Result<M, Status> {
    let request = decode(bytes.clone())?;
    check_request(path, &request, bytes)?;
    Ok(request)
}

/// gRPC prescribes this code for a message that cannot be parsed.
fn undecodable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Sends [`Outgoing`] messages, and receives the bytes of messages.
pub(super) struct AnyMessage;

impl Codec for AnyMessage {
    type Encode = Outgoing;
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

impl Encoder for AnyMessage {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_into(buffer);
        Ok(())
    }
}

impl Decoder for AnyMessage {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Sends messages of the type `R`, and receives the bytes of a request.
pub(super) struct StreamOf<R>(pub(super) PhantomData<R>);

impl<R: Message + 'static> Codec for StreamOf<R> {
    type Encode = R;
    type Decode = Bytes;
    type Encoder = ProstEncoder<R>;
    type Decoder = AnyMessage;

    fn encoder(&mut self) -> ProstEncoder<R> {
        ProstEncoder::new(BufferSettings::default())
    }

    fn decoder(&mut self) -> AnyMessage {
        AnyMessage
    }
}
