//! One codec for the messages of all unary calls.

use bytes::{Buf as _, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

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
