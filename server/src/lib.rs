//! A node: the assembly of journal, Raft groups and gRPC services, with their configuration, logs
//! and metrics.
//!
//! ```text
//!   quipu serve ──┐                       ┌── Records   append, read, offsets
//!   simulator   ──┼─▶ Server::start ──────┼── Cluster   logs, nodes, producers
//!   tests       ──┘    one listener       ├── Peers     between nodes (quipu-raft)
//!                      one RaftNode       ├── Operator  operations on this node only
//!                                         ├── grpc.health.v1, grpc.reflection.v1
//!                                         ├── Kafka's protocol, on a port of its own
//!                                         └── HTTP: /metrics, /healthz, /readyz
//! ```
//!
//! [`Server::start`] is the only assembly of a node. A process, a test and a simulation differ in
//! the [`NodeEnvironment`] that they pass in. This crate contains neither consensus nor storage of
//! its own.
#![forbid(unsafe_code)]
#![cfg_attr(not(feature = "default"), allow(unused, reason = "the services also have calls for the optional parts"))]

pub mod config;
#[cfg(feature = "otlp")]
mod exporter;
mod grpc;
mod health;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "kafka")]
mod kafka;
mod listener;
mod metrics;
mod pages;
mod reflection;
mod security;
mod server;
mod services;
pub mod system;
pub mod telemetry;

pub use metrics::MetricsSnapshot;
pub use pages::{Forward, Pages, Transport};
pub use quipu_node::{Completeness, LogCopy, Recovered, RecoveryError, RecoveryMode};
pub use security::{SecurityError, check_listener_security};
pub use server::{Failure, KvFactory, NodeEnvironment, Server, StartError, recover};
pub use services::{Buffered, Login, Pipeline, Reader, Requests, Sender, Services};
