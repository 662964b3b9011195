//! Real processes, real disks, `kill -9`.
//!
//! A harness that starts `quipu serve` processes. Tests read like stories:
//!
//! ```text
//! let cluster = Cluster::start(3).await;
//! let appender = cluster.keeps_appending_to("orders").await;
//! cluster.leader_of("orders").await.kill();
//! let ledger = appender.stop().await;
//! cluster.each_replica_reads("orders").await.holds(&ledger);
//! ```
//!
//! Tests use only public interfaces: the command line, the network protocol, and the files of a
//! stopped node. They wait for a state of the cluster, which they poll for up to [`TIMEOUT`]. Only
//! tests that something does *not* happen wait for time to pass.
#![forbid(unsafe_code)]

mod appender;
mod auditor;
mod binary;
mod browser;
mod builds;
mod client_runtime;
mod cluster;
mod command;
mod copies;
mod gate;
mod history;
mod hosts;
mod http;
mod identity;
mod load;
mod lossy_disk;
mod minio;
mod node;
mod pace;
mod ports;
pub mod postgres;
mod program;
mod releases;
mod secrets;
mod secured;
mod segments;
mod shim;
mod waiting;

pub use appender::{Appender, Ledger};
pub use auditor::{Auditor, reads_own_copy};
pub use binary::{has_rocksdb, quipu};
pub use browser::Browser;
pub use builds::Build;
pub use client_runtime::ClientRuntime;
pub use cluster::{Cluster, ClusterShape};
pub use command::{Command, Finished};
pub use copies::Copies;
pub use gate::Gate;
pub use history::{History, Step};
pub use hosts::{Cut, Hosts, Slow};
pub use http::{HttpAnswer, http_get, http_request, metric};
pub use identity::{Identity, certificate_in};
pub use load::Load;
pub use lossy_disk::LossyDisk;
pub use minio::Minio;
pub use node::Node;
pub use ports::Ports;
pub use program::Program;
pub use secrets::Secrets;
pub use secured::Secured;
pub use segments::Segments;
pub use shim::Stall;
pub use waiting::{TIMEOUT, eventually, not_tested, within};
