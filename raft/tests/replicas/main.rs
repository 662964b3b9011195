//! Replicas in one process: tests of the guarantees of a log, and openraft's own suite on our
//! storage.
//!
//! The tests run on tokio's paused clock and a disk in memory. Timeouts pass as soon as all
//! tasks are idle, so no test waits.
#![allow(missing_docs, reason = "tests")]

mod barriers;
mod bootstrap;
mod cluster;
mod conformance;
mod late_majority;
mod metadata;
mod network;
mod sharing;
mod snapshots;
mod stories;
mod times;
mod traces;
mod trimming;
