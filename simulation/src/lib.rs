//! Simulates whole clusters in one thread, from a seed, with many kinds of faults, and checks
//! everything that is promised to clients.
//!
//! ```text
//!   seed ─▶ Scenario ─▶ run ─▶ Record ─▶ kept? ─▶ yes: the next seed
//!                        │                    └─▶ no: a bundle with a timeline,
//!      Server::start ────┤                            shrunk to what it takes
//!      quipu_sdk::Client ┤
//!      storage, unchanged┘
//! ```
//!
//! Nodes start as in a process, through the same `Server::start`. Only their environment (time,
//! random numbers, tasks, network, disk) is the simulator's. The same scenario gives the same run,
//! byte for byte.
//!
//! This is the only crate that names turmoil. [`Simulation`] runs **your** program under its faults. The modules
//! serve the command line.
#![deny(unsafe_code)]

pub mod bundle;
pub mod checkers;
mod chunk_files;
mod cluster;
mod commits;
mod components;
mod environment;
pub mod event;
pub mod fault_kind;
pub mod history;
mod hosts;
mod links;
pub mod marks;
pub mod outside;
pub mod panics;
pub mod points;
mod program;
pub mod promises;
pub mod recorder;
pub mod run;
pub mod scenario;
mod segments;
pub mod shrink;
#[cfg(test)]
mod sources;
pub mod timeline;
pub mod violation;
mod workloads;

pub use program::{Failure, Simulation};
pub use quipu_sdk as sdk;
pub use workloads::program::{Model, Process};
