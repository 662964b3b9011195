//! Tests of the API `quipu.v1`: a real server over a disk, a key-value store and a network in
//! memory.

mod appends;
mod batches;
mod checkpoints;
mod cursors;
mod holds;
mod http;
mod identity;
mod joining;
mod kafka;
mod later_clients;
mod lifecycle;
mod log_ids;
mod memory;
mod node;
mod operator;
mod other_builds;
mod reader_groups;
mod reads;
mod refusals;
mod security;
mod staleness;
mod traces;
mod writer_sessions;
mod writers;
