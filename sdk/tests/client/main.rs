//! Guarantees of the client, tested over the wire against real nodes in memory, with scripted faults.
//!
//! One program for all of them: each further one would link the same code again.

mod deleted_logs;
mod examples;
mod holds;
mod interface;
mod later_nodes;
mod producing;
mod reading;
mod requests;
mod scripted;
mod writers;
