//! `quipu init`: lets nodes that wait for a cluster create one.

use std::io::{self, Write as _};

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_sdk::{Client, Environment, Founding};

use crate::moves::POLL_INTERVAL;
use crate::report;

/// Create a new cluster from running nodes, once.
///
/// A node with --join or with raft.explicit_founding never creates a cluster by itself, so that
/// the loss of a disk cannot lead to a second one. Run this command once in the life of such a
/// cluster, with the address of one founder as --bootstrap. It waits until all founders and
/// all addresses of --join answer, without a time limit. With TLS, it needs the certificate of admin.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  quipu init --nodes 3 --bootstrap quipu-1.example.com:7001")]
pub(crate) struct InitArguments {
    /// Number of founders, from 1 to 128: they are the nodes 1 to N. Needed for nodes with --join.
    /// Default: the nodes that --peers lists.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=128))]
    nodes: Option<u32>,
    /// Succeed if the node has a cluster already, as after a second installation on the same volumes.
    #[arg(long)]
    allow_existing: bool,
}

pub(crate) async fn run(arguments: &InitArguments, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let mut reported: Option<String> = None;
    // The permit of an earlier request may take effect between two requests.
    let mut has_permitted = false;
    loop {
        let obstacle = match client.create_cluster(arguments.nodes).await {
            Ok(Founding::Existed(cluster)) if !has_permitted && !arguments.allow_existing => {
                return Err(Failure::Refused(format!(
                    "the node has a cluster already ({cluster}), and nothing was changed. Run `quipu init` only once: \
                     after the loss of disks, it could create a second cluster"
                )));
            }
            Ok(Founding::Existed(cluster) | Founding::Created(cluster)) => {
                return Ok(writeln!(io::stdout(), "the node belongs to cluster {cluster}")?);
            }
            Ok(Founding::Waiting(reason)) => {
                has_permitted = true;
                reason
            }
            Ok(other) => format!("{other:?}"),
            Err(error) if error.is_retryable() => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if reported.as_ref() != Some(&obstacle) {
            report(&format!("still waiting: {obstacle}"));
            reported = Some(obstacle);
        }
        environment.clock.sleep(POLL_INTERVAL).await;
    }
}
