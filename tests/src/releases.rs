//! The builds of two releases, and the steps between them.

use std::env;
use std::path::PathBuf;

use quipu_protocol::{ClusterLevel, TEST_LEVEL_VARIABLE};
use quipu_sdk::NodeState;

use crate::{Cluster, Command, Node, eventually, quipu};

/// A program `quipu`, as one release has it.
#[derive(Clone, Debug)]
pub struct Build {
    pub(crate) program: PathBuf,
    /// True if it plays a later release, by the level that exists only in tests.
    pub(crate) has_test_level: bool,
}

impl Build {
    /// The binary under test.
    pub(crate) fn under_test() -> Self {
        Self { program: quipu().to_owned(), has_test_level: false }
    }

    /// The build before an upgrade: the program in `QUIPU_FORMER_BINARY`, or else the binary under test.
    pub fn former() -> Self {
        let program = env::var_os("QUIPU_FORMER_BINARY").map_or_else(|| quipu().to_owned(), PathBuf::from);
        Self { program, has_test_level: false }
    }

    /// The build after an upgrade: the binary under test, with a level more if it has no other one than the former.
    pub fn next() -> Self {
        Self { has_test_level: Self::former().highest_level() == ClusterLevel::LATEST, ..Self::under_test() }
    }

    /// Highest level that the build supports, according to `quipu --version`.
    pub fn highest_level(&self) -> ClusterLevel {
        let output = std::process::Command::new(&self.program)
            .arg("--version")
            .envs(self.variable())
            .output()
            .expect("it starts");
        let version = String::from_utf8_lossy(&output.stdout);
        let levels = version.split([',', ')']).find(|fact| fact.trim().starts_with("level"));
        let highest = levels.and_then(|levels| levels.rsplit(' ').next()?.parse().ok());
        ClusterLevel::new(highest.unwrap_or_else(|| panic!("no level in {version:?}")))
    }

    /// The variable with which its processes are started, if any.
    pub(crate) fn variable(&self) -> Option<(&'static str, &'static str)> {
        self.has_test_level.then_some((TEST_LEVEL_VARIABLE, "1"))
    }
}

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
