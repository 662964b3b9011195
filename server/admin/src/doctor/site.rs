//! Facts about a deployment that the cluster cannot report, such as the command that restarts a node.

use std::path::Path;

use quipu_sdk::NodeStatus;

use crate::escape::quoted;

/// Templates for the commands that findings suggest, and for the nodes' data directories. In each template, `{node}`
/// stands for a node's id and `{host}` for its host.
#[derive(Clone, Debug)]
pub struct Site {
    /// Command to suggest for the restart of a node. It is printed, never run.
    pub restart_command: String,
    /// Command to suggest for the renewal of a node's certificate.
    pub renew_command: String,
    /// Data directory of each node, if this machine sees them.
    pub node_dir: Option<String>,
}

impl Site {
    /// Returns true if the data directory of `node` certainly has no IDENTITY file, which means that its data is lost.
    /// Returns false if no directory is configured, or if it cannot be examined.
    pub(super) fn lacks_data_of(&self, node: &NodeStatus) -> bool {
        let Some(template) = &self.node_dir else { return false };
        let identity = Path::new(&filled(template, node)).join("IDENTITY");
        identity.try_exists().is_ok_and(|exists| !exists)
    }
}

/// Replaces `{node}` and `{host}` in `template`.
pub(super) fn filled(template: &str, node: &NodeStatus) -> String {
    let host = node.address.rsplit_once(':').map_or("HOST", |(host, _)| host.trim_matches(['[', ']']));
    template.replace("{node}", &node.id.to_string()).replace("{host}", &quoted(host))
}
