//! The code that all generated clients and servers of gRPC share.
//!
//! tonic's own generator instantiates the framing of a call for each pair of messages, and again in each crate that
//! makes the call. For a hundred calls, that is a third of a program's code. Here, tonic sees the same two types
//! in every unary call, so that only the encoding of the messages is compiled for each:
//!
//! ```text
//!   message ─ boxed ─▶ tonic ─▶ network ─▶ tonic ─ bytes ─▶ decode ─▶ message
//! ```
//!
//! No message is copied for this. Streams are few and carry the records, so they keep their types.

mod client;
mod codec;
mod server;
mod unknown_fields;

pub use client::{Answer, Client, Transport};
pub use server::{Exchange, HttpAnswer};
pub use tonic::codegen::tokio_stream::Stream;
pub use tonic::codegen::{Service, http};
pub use unknown_fields::check_fields;
