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
//! This is the only crate that names turmoil, and nothing imports it.
#![forbid(unsafe_code)]

#[cfg(not(tokio_unstable))]
compile_error!(
    "simulated runs repeat only with `--cfg tokio_unstable`; RUSTFLAGS in the environment replace those of .cargo/config.toml"
);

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
pub mod points;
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
