//! The way in which an operator runs the nodes.

use std::path::Path;

use quipu_sdk::NodeStatus;

use crate::escape::quoted;

/// The commands that findings suggest, and the place of the data. In each, `{node}` and `{host}` are replaced.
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
    pub(super) fn lacks_data_of(&self, node: &NodeStatus) -> bool {
        let has_data = |template: &String| Path::new(&filled(template, node)).join("IDENTITY").try_exists();
        matches!(self.node_dir.as_ref().map(has_data), Some(Ok(false)))
    }
}

pub(super) fn filled(template: &str, node: &NodeStatus) -> String {
    let host = node.address.rsplit_once(':').map_or("HOST", |(host, _)| host.trim_matches(['[', ']']));
    template.replace("{node}", &node.id.to_string()).replace("{host}", &quoted(host))
}
