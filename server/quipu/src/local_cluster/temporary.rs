//! Directory and ports of a cluster that lives as long as one command.

use std::path::PathBuf;

use quipu_admin::failure::Failure;
use quipu_sdk::Environment;

/// Directory of the nodes' data. A temporary one is removed at the end.
pub struct Directory {
    /// Contains one directory for each node.
    pub path: PathBuf,
    /// True if the directory is removed at the end.
    pub temporary: bool,
}

impl Directory {
    /// Uses the `given` directory, which must be empty or missing, or a temporary one for `command`.
    pub fn new(given: Option<PathBuf>, command: &str) -> Result<Self, Failure> {
        let temporary = given.is_none();
        let path =
            given.unwrap_or_else(|| std::env::temp_dir().join(format!("quipu-{command}-{}", std::process::id())));
        let failed = |error: std::io::Error| Failure::system(format_args!("use {}", path.display()), &error);
        std::fs::create_dir_all(&path).map_err(failed)?;
        if std::fs::read_dir(&path).map_err(failed)?.next().is_some() {
            let message = format!("{} is not empty: choose an empty or a new directory", path.display());
            return Err(Failure::Refused(message));
        }
        Ok(Self { path, temporary })
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if self.temporary {
            // Files that cannot be removed stay in the temporary directory.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// Returns the first of `count` consecutive free ports.
pub async fn free_ports(count: u16, environment: &Environment) -> Result<u16, Failure> {
    for first in (7101..8000).step_by(10) {
        let mut listeners = Vec::new();
        for port in first..first + count {
            if let Ok(listener) = environment.network.listen(&format!("127.0.0.1:{port}")).await {
                listeners.push(listener);
            }
        }
        if listeners.len() == usize::from(count) {
            return Ok(first);
        }
    }
    Err(Failure::Refused(format!(
        "no {count} consecutive ports are free from 7101 to 8000: choose some with --base-port"
    )))
}
