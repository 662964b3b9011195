//! PostgreSQL on Quipu: a synchronous standby, a WAL archive and a fence for an unmodified server.
//!
//! ```text
//!   PostgreSQL ══ WAL ══► receive ══ appends ══► log ──► fetch (restore_command)
//!        ▲                   │                    ▲
//!        └── flushed LSN ────┘                  fence
//! ```
//!
//! The modules, from the bottom up:
//!
//! - [`wal`]: positions, file names and timelines. No I/O.
//! - [`wire`]: PostgreSQL's messages, for clients and servers.
//! - [`client`]: a connection to a server.
//! - [`log`]: the WAL of one database cluster in one Quipu log. A *fence* is a record that closes a timeline, so that
//!   its primary can have no more commits acknowledged.
//! - [`receive`], [`fetch`], [`backup`], [`restore`], [`serve`]: the operations.
//! - [`takeover`], [`status`], [`init`]: fail-over, monitoring and set-up.
//! - [`commands`]: their command line.
//!
//! Invariants:
//! - Only WAL that the log has acknowledged without a gap is reported to the server.
//! - A fenced timeline is never continued. A takeover keeps no state, and never fences its server's own timeline.
//! - `serve` only reads the log, and sends only whole WAL records.
//! - A listed backup has all its WAL in the log. A restored directory gets its control file last.
//! - `fetch` exits with 1 only if the log certainly has nothing to add. Any other failure aborts the recovery.
#![forbid(unsafe_code)]

pub mod backup;
pub mod client;
pub mod commands;
pub mod fetch;
pub mod init;
pub mod log;
pub mod receive;
pub mod report;
pub mod restore;
pub mod serve;
pub mod standby_names;
pub mod status;
pub mod takeover;
pub mod wal;
pub mod wire;
