//! `quipu bench`: benchmarks of clusters and disks.

mod disk;

use clap::Subcommand;
use quipu_cli::bench::{self, AppendArguments, ReadArguments};
use quipu_cli::connection::ConnectionArguments;
use quipu_cli::failure::Failure;
use quipu_sdk::Environment;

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
        if let Some(warning) = quipu::this_build::speed_warning() {
            quipu_cli::report(warning);
        }
        match self {
            Self::Append(arguments) => bench::append(arguments, connection, environment).await,
            Self::Read(arguments) => bench::read(arguments, connection, environment).await,
            Self::Disk(arguments) => disk::run(&arguments, environment),
        }
    }
}
