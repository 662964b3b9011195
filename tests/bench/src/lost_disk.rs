//! `quipu-bench lost-disk`: the time until a node with a new disk has many logs again.

use clap::Args;

use crate::figures::Figures;
use crate::harness::{CommonArguments, create_logs, replace_disk, wait_until_asleep};

/// Measure how fast a node without its disk gets many logs back.
///
/// Creates logs with one record each on three nodes, and waits until they sleep. Kills a node, deletes
/// its data, and starts it again. Prints the time until quipu status --check succeeds.
#[derive(Debug, Args)]
pub(crate) struct LostDiskArguments {
    /// Number of logs, from 1 to 100000.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    logs: u32,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

pub(crate) async fn measure(arguments: &LostDiskArguments) -> Figures {
    let cluster = arguments.common.cluster_of(3).with_http().start().await;
    create_logs(&cluster, arguments.logs).await;
    wait_until_asleep(&cluster, arguments.logs).await;

    let mut figures = Figures::default();
    figures.add_time("until all logs are back", replace_disk(&cluster, cluster.node(3)).await);
    figures
}
