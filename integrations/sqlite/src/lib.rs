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
//!   transactions ─▶ SQLite ─▶ -wal file ─▶ changed pages ═▶ the log
//!                     ▲                                        ║ acknowledged
//!                     └──────── database file ◀────────────────╝ (on every copy)
//!                                 ├─▶ reads
//!                                 └─▶ checkpoints
//! ```
//!
//! **Invariant: the database file contains only acknowledged transactions.** SQLite never writes it.
//! The primary's SQLite commits to the `-wal` file, which reads ignore. Deleting that file undoes
//! everything that the log has not acknowledged. Both files are a cache, and are never synced.
#![forbid(unsafe_code)]

mod blocking;
mod config;
mod database;
mod error;
mod file;
mod import;
mod limits;
mod machine;
mod primary;
mod reads;
mod record;
mod sandbox;
mod wal;
mod writer;

pub use config::Config;
pub use database::Database;
pub use error::Error;
pub use rusqlite;
