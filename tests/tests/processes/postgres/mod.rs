//! Unmodified PostgreSQL servers with Quipu as their synchronous standby. No acknowledged commit is lost.

mod backups;
mod copies;
mod cuts;
mod operation;
mod recovery;
mod security;
mod takeover;
mod wal_files;
