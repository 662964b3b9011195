//! Messages that only nodes use: between each other, and on their disks. Clients do not compile them.
//!
//! The crate quipu-codegen generates the code from `proto/quipu`.
#![forbid(unsafe_code)]
#![allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all, clippy::pedantic)]

/// Messages and services between nodes: package `quipu.peer.v1`.
pub mod peer {
    include!("generated/quipu.peer.v1.rs");
}

/// Encoding of entries and metadata on disk: package `quipu.stored.v1`.
pub mod stored {
    include!("generated/quipu.stored.v1.rs");
}

/// Description of [`peer`], an encoded `google.protobuf.FileDescriptorSet`. It imports files of
/// [`quipu_protocol::DESCRIPTORS`].
pub const PEER_DESCRIPTORS: &[u8] = include_bytes!("generated/quipu.peer.v1.descriptors");
