//! `quipu export`: prints the definitions of a cluster.

use std::io::Write as _;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_sdk::{Client, LogSummary};

use super::cluster::{Cluster, View, partitions_text};

/// Print the logs, topics, users and settings of the cluster as a file for quipu apply.
///
/// The file has the node policy, the retention of the audit log, the defaults of topics and of quotas,
/// and all permissions. It has no secrets, records, positions of readers or revoked keys. With TLS,
/// a complete export needs the permission administer on *.
#[derive(Debug, Args)]
pub(crate) struct ExportArguments {
    /// Without that permission, print the part that the user may see. The file then has the line
    /// partial = true, and quipu apply --delete refuses it.
    #[arg(long)]
    partial: bool,
}

impl ExportArguments {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        let cluster = Cluster::read(client, LogSummary::definition).await?;
        if cluster.view == View::Limited && !self.partial {
            return Err(Failure::Refused(
                "a complete export needs the permission administer on *: log in with it, or pass --partial for the \
                 logs and topics that this user may see"
                    .to_owned(),
            ));
        }
        for (topic, numbers) in &cluster.partitions_with_fewer_replicas {
            crate::report(&format!(
                "topic {topic} has fewer replicas in {}. The file has the highest number, which quipu apply gives to \
                 all partitions",
                partitions_text(numbers)
            ));
        }
        Ok(write!(std::io::stdout(), "{}", cluster.definitions.to_toml())?)
    }
}
