//! Storage of a node: the journal, the metadata and the chunks beside it, and the two interfaces
//! through which they use the machine.
//!
//! ```text
//!   chunks ─────┐
//!               ▼
//!   journal ──► Disk  (submit and complete)   SystemDisk │ MemoryDisk
//!      │
//!      └──────► Kv    (a cache of the journal) LsmKv │ MemoryKv │ the crate quipu-rocksdb
//! ```
//!
//! Synchronous throughout, without an async runtime. Independent of Raft: groups,
//! replicas, terms and indexes are plain numbers here, and the layer above gives them
//! their meaning.
#![forbid(unsafe_code)]

pub mod chunks;
pub mod disk;
pub mod identity;
pub mod journal;
pub mod kv;

pub use disk::{Access, AlignedBuffer, Completion, Disk, FileId, Lane, MemoryDisk, Operation, Outcome, SystemDisk};
pub use kv::{Batch, Kv, KvError, KvOperation, LsmKv, MemoryKv, OpenKv, Space};
