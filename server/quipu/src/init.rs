//! `quipu init`: allows an empty node to create its cluster.

use std::io::{self, Write as _};
use std::path::Path;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_server::config::{ConfigError, Draft};
use quipu_storage::identity;

use super::config::ConfigArguments;

/// Allow this node to create a new cluster, once.
///
/// With the setting raft.explicit_founding, a node with an empty data directory creates no cluster
/// by itself. So one that has lost its disk can never start a second one. Run this once in the life
/// of a cluster, with the `quipu serve` flags of one founder. The node may be running already.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  quipu init --config node-1.toml")]
pub(crate) struct InitArguments {
    #[command(flatten)]
    config: ConfigArguments,
}

pub(crate) fn run(arguments: InitArguments) -> Result<(), Failure> {
    let refused = |error: ConfigError| Failure::Refused(error.to_string());
    let config = arguments.config.draft().and_then(Draft::validate).map_err(refused)?;
    let Some(directory) = config.data_directory() else {
        return Err(refused(ConfigError::Missing { key: "data_dir", flag: "--data-dir" }));
    };
    if config.settings().explicit_founding == 0 {
        let reason = "this node creates a cluster by itself: set raft.explicit_founding = true on all nodes first";
        return Err(Failure::Refused(reason.to_owned()));
    }
    if config.join().is_some() {
        return Err(Failure::Refused("a node with --join creates no cluster: run this for a founder".to_owned()));
    }
    if has_cluster(directory) {
        let reason = "this node has a cluster already, and nothing was changed. Run `quipu init` only once: after the loss \
                      of a disk, it could let the node create a second cluster";
        return Err(Failure::Refused(reason.to_owned()));
    }
    let path = directory.join(identity::FOUNDING_PERMIT_FILE);
    std::fs::create_dir_all(directory)
        .and_then(|()| std::fs::write(&path, ""))
        .map_err(|error| Failure::Refused(format!("cannot write {}: {error}", path.display())))?;
    let node = config.node();
    Ok(writeln!(io::stdout(), "node {node} may create a cluster, unless its peers have one")?)
}

/// Returns true if the identity in `directory` names a cluster. A cluster id of 0 means that the node has none yet. A
/// damaged identity also yields false, which is safe because the node refuses to start with it.
fn has_cluster(directory: &Path) -> bool {
    let Ok(content) = std::fs::read(directory.join(identity::IDENTITY_FILE)) else { return false };
    identity::decode(&content).is_ok_and(|identity| identity.cluster_id != 0)
}
