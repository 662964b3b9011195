//! The way in which an operator runs the nodes.

use std::path::Path;

use clap::Args;
use quipu_sdk::NodeStatus;

use crate::escape::quoted;

const HEADING: &str = "Advice of the doctor ({node} and {host} are replaced)";

#[expect(missing_docs, reason = "it would replace the help text of a command")]
#[derive(Clone, Debug, Args)]
pub struct Site {
    /// Command to suggest for the restart of a node. It is printed, never run.
    #[arg(long, value_name = "COMMAND", env = "QUIPU_RESTART_COMMAND", hide_env_values = true, help_heading = HEADING)]
    #[arg(default_value = "ssh {host} sudo systemctl restart quipu")]
    pub restart_command: String,
    /// Command to suggest for the renewal of a node's certificate.
    #[arg(long, value_name = "COMMAND", env = "QUIPU_RENEW_COMMAND", hide_env_values = true, help_heading = HEADING)]
    #[arg(default_value = "quipu certs node {node} --host {host} --ca CA_DIR --out CERTS_DIR")]
    pub renew_command: String,
    /// Data directory of each node, if this machine sees them. Default: none is checked.
    #[arg(long, value_name = "DIRECTORY", env = "QUIPU_NODE_DIR", hide_env_values = true, help_heading = HEADING)]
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
