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
//! serve the command line. They are hidden from the documentation, because they may change in any release.
#![deny(unsafe_code)]

#[doc(hidden)]
pub mod bundle;
#[doc(hidden)]
pub mod checkers;
mod chunk_files;
mod cluster;
mod commits;
mod components;
mod environment;
#[doc(hidden)]
pub mod event;
#[doc(hidden)]
pub mod fault_kind;
#[doc(hidden)]
pub mod history;
mod hosts;
mod links;
#[doc(hidden)]
pub mod marks;
#[doc(hidden)]
pub mod outside;
#[doc(hidden)]
pub mod panics;
#[doc(hidden)]
pub mod points;
mod program;
#[doc(hidden)]
pub mod promises;
#[doc(hidden)]
pub mod recorder;
#[doc(hidden)]
pub mod run;
#[doc(hidden)]
pub mod scenario;
mod segments;
#[doc(hidden)]
pub mod shrink;
#[cfg(test)]
mod sources;
#[doc(hidden)]
pub mod timeline;
#[doc(hidden)]
pub mod violation;
mod workloads;

pub use program::{Failure, Simulation};
pub use quipu_sdk as sdk;
pub use workloads::program::{Model, Process};
