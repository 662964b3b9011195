//! The steps of a cluster between the builds of two releases.

use quipu_sdk::NodeState;

use crate::{Build, Cluster, Command, Node, eventually};

impl Cluster {
    /// A command of `build` for this cluster.
    pub fn quipu_of<const N: usize>(&self, build: &Build, arguments: [&str; N]) -> Command {
        let command = Command::program(&build.program, arguments).variable("QUIPU_BOOTSTRAP", &self.bootstrap());
        match build.variable() {
            Some((name, value)) => command.variable(name, value),
            None => command,
        }
    }

    /// Shuts `node` down, starts it with `build`, and waits until the next node may be stopped.
    pub async fn restarts_with(&self, node: &Node, build: &Build) {
        let status = node.terminates().await;
        assert!(status.success(), "node {} ended with {status}", node.id());
        node.install(build).start().serves().await;
        eventually("all nodes are up", async || {
            let status = self.client().status().await.map_err(|error| error.to_string())?;
            let are_up = status.nodes.iter().all(|node| node.state == NodeState::Up);
            if are_up { Ok(()) } else { Err(format!("{status:?}")) }
        })
        .await;
    }
}
