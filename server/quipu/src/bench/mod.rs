//! `quipu bench`: benchmarks of clusters and disks.

mod disk;

use clap::Subcommand;
use quipu::this_build;
use quipu_cli::bench::{self, AppendArguments, ReadArguments};
use quipu_cli::connection::ConnectionArguments;
use quipu_cli::failure::Failure;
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
        match self {
            Self::Append(arguments) => bench::append(arguments, connection, environment).await?,
            Self::Read(arguments) => bench::read(arguments, connection, environment).await?,
            Self::Disk(arguments) => return disk::run(&arguments, environment),
        }
        name_unoptimized_nodes(&connection.client(environment)?).await;
        Ok(())
    }
}

/// Warns if the measured nodes run the quick build, which this program need not do.
async fn name_unoptimized_nodes(client: &Client) {
    // A user who may read a log need not be allowed to see the nodes.
    let Ok(status) = client.status().await else { return };
    let unoptimized = status.nodes.iter().filter(|node| node.version.ends_with(this_build::QUICK_SUFFIX));
    let ids: Vec<String> = unoptimized.map(|node| node.id.to_string()).collect();
    if !ids.is_empty() {
        quipu_cli::report(&format!("the build of these nodes is not optimized: {}", ids.join(", ")));
    }
}
