//! Highly available SQLite in your process, replicated through a log of Quipu.
//!
//! Each process opens a [`Database`], which is a full copy. One copy is elected as the primary, and
//! runs [transactions](Database::transaction). All copies answer [reads](Database::read).
//!
//! ```no_run
#![doc = include_str!("../examples/visits.rs")]
//! ```
//!
//! # Design
//! ```text
//!   transactions ─▶ SQLite ─▶ changed pages, in memory ═▶ the log
//!                     ▲                                      ║ acknowledged
//!                     └── checked pages ── database file ◀───╝ (on every copy)
//!                            ├─▶ reads
//!                            └─▶ checkpoints, exports
//! ```
//!
//! **Invariant: the database file contains only acknowledged transactions.** SQLite never writes it. The primary's SQLite
//! commits to memory, which reads do not see. Dropping its connection undoes everything that the log has not acknowledged.
//!
//! **Invariant: no page of the file is used unless its hash matches the hash computed from the log's records.** The
//! file is a cache, and is never synced. A damaged file is rebuilt from the log.
#![deny(unsafe_code)]

mod blocking;
mod call;
mod config;
mod database;
mod directory;
mod error;
mod file;
mod group;
mod health;
mod import;
mod label;
mod limits;
mod machine;
mod overlay;
mod pages;
mod primary;
mod reads;
mod record;
mod refusals;
mod sandbox;
mod snapshot;
mod start;
mod vfs;

pub use config::{Config, ConnectionHook};
pub use database::Database;
pub use directory::LocalCopy;
pub use error::Error;
pub use rusqlite;
