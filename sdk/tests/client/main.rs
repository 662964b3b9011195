//! Guarantees of the client, tested over the wire against a scripted cluster.
//!
//! One program for all of them: each further one would link the same code again.

mod deleted_logs;
mod examples;
mod fake;
mod frozen;
mod holds;
mod interface;
mod producing;
mod reading;
mod requests;
mod writers;
