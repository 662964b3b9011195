//! A MinIO server with one bucket.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use tempfile::TempDir;

use crate::{Command, Ports, binary, eventually, not_tested};

const LOGIN: &str = "testtest";

/// An S3 store on this machine. Ends when it is dropped.
pub struct Minio {
    program: PathBuf,
    directory: TempDir,
    ports: Ports,
    process: Option<Child>,
}

impl Minio {
    /// Address of its bucket, with a prefix.
    pub const STORE: &str = "s3://bucket/quipu";

    /// Starts one; `None` if MinIO is not installed, or `quipu` has no client for it.
    pub async fn find() -> Option<Self> {
        if !binary::has("cloud stores") {
            return None;
        }
        let variable = |name| std::env::var_os(name).unwrap_or_default();
        let cache =
            std::env::var_os("QUIPU_CACHE").map_or(Path::new(&variable("HOME")).join(".cache/quipu"), PathBuf::from);
        let places: Vec<PathBuf> = std::env::split_paths(&variable("PATH")).chain([cache.join("minio/bin")]).collect();
        let Some(program) = places.iter().map(|place| place.join("minio")).find(|path| path.exists()) else {
            not_tested("MinIO is missing (scripts/set-up minio)");
            return None;
        };
        let mut minio =
            Self { program, directory: tempfile::tempdir().expect("a directory"), ports: Ports::take(), process: None };
        std::fs::create_dir_all(minio.directory.path().join("data/bucket")).expect("a bucket");
        minio.start().await;
        Some(minio)
    }

    /// Starts it again.
    pub async fn start(&mut self) {
        let address = format!("127.0.0.1:{}", self.ports.first());
        let process = std::process::Command::new(&self.program)
            .args(["server", "--quiet", "--certs-dir", "certs", "--address", &address, "data"])
            .envs([
                ("MINIO_ROOT_USER", LOGIN),
                ("MINIO_ROOT_PASSWORD", LOGIN),
                ("MINIO_BROWSER", "off"),
                ("MINIO_UPDATE", "off"),
            ])
            .current_dir(&self.directory)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        self.process = Some(process.expect("MinIO starts"));
        eventually("MinIO answers", async || {
            let listed = self.lets_in(Command::new(["backup", "list"])).run().await;
            (listed.code() == Some(0)).then_some(()).ok_or_else(|| listed.to_string())
        })
        .await;
    }

    /// Kills it.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill().and_then(|()| process.wait());
        }
    }

    /// Variables with its endpoint and its login.
    pub fn variables(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://127.0.0.1:{}", self.ports.first());
        let variables = [
            ("AWS_ENDPOINT", &*endpoint),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", LOGIN),
            ("AWS_SECRET_ACCESS_KEY", LOGIN),
            ("NO_PROXY", "127.0.0.1"),
            ("QUIPU_BACKUP_STORE", Self::STORE),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    /// Makes it the store of the backups of `command`.
    pub fn lets_in(&self, command: Command) -> Command {
        self.variables().iter().fold(command, |command, (name, value)| command.variable(name, value))
    }

    /// Directory with a subdirectory for each object.
    pub fn objects(&self) -> PathBuf {
        self.directory.path().join("data/bucket/quipu")
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        self.kill();
    }
}
