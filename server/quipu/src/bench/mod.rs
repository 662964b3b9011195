//! `quipu bench`: benchmarks of clusters and disks.

mod disk;

use clap::Subcommand;
use quipu::this_build;
use quipu_admin::failure::Failure;
use quipu_cli::bench::{self, AppendArguments, ReadArguments};
use quipu_cli::connection::ConnectionArguments;
use quipu_sdk::{Client, Environment};

/// Measure appends, reads and disks.
///
/// The speed of the disks limits that of the cluster: compare with `quipu bench disk` on each node.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    Append(AppendArguments),
    Read(ReadArguments),
    Disk(disk::DiskArguments),
}

impl BenchCommand {
    pub(crate) async fn run(self, connection: &ConnectionArguments, environment: &Environment) -> Result<(), Failure> {
        if let Some(warning) = this_build::speed_warning() {
            quipu_cli::report(warning);
        }
        // One client for the benchmark and the status: a secret in a pipe can be read only once.
        let client;
        match self {
            Self::Append(arguments) => {
                client = connection.client(environment)?;
                bench::append(arguments, connection.timeout(), &client, environment).await?;
            }
            Self::Read(arguments) => {
                client = connection.client(environment)?;
                bench::read(arguments, &client, environment).await?;
            }
            Self::Disk(arguments) => return disk::run(&arguments, environment),
        }
        name_unoptimized_nodes(&client).await;
        Ok(())
    }
}

/// Warns if any node runs a build without optimization. The nodes may run another build than this program.
async fn name_unoptimized_nodes(client: &Client) {
    // The benchmark has succeeded, so a failure of this request is ignored.
    let Ok(status) = client.status().await else { return };
    let unoptimized = status.nodes.iter().filter(|node| node.version.ends_with(this_build::QUICK_SUFFIX));
    let ids: Vec<String> = unoptimized.map(|node| node.id.to_string()).collect();
    if !ids.is_empty() {
        quipu_cli::report(&format!("the build of these nodes is not optimized: {}", ids.join(", ")));
    }
}
