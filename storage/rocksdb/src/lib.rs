//! RocksDB as the engine of a node's metadata. A program plugs it in by passing [`OPEN`] to its node.
//!
//! This is the only crate that names RocksDB. It is empty without the cargo feature `native`, and a node then
//! uses the engine in Rust. The tests of `quipu-storage` run with each engine that was built.
#![forbid(unsafe_code)]

#[cfg(feature = "native")]
mod engine;

pub use quipu_storage::kv;

/// Opens a store with RocksDB; `None` if it was not compiled.
#[cfg(feature = "native")]
pub const OPEN: Option<kv::OpenKv> = Some(kv::FileKv::<engine::Rocks>::open_shared);

/// Opens a store with RocksDB; `None` if it was not compiled.
#[cfg(not(feature = "native"))]
pub const OPEN: Option<kv::OpenKv> = None;
