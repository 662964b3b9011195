//! The PostgreSQL of this machine, and the user who runs it.

use std::ffi::OsStr;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::{env, fs};

use tempfile::TempDir;

use crate::binary::quipu_postgres;
use crate::not_tested;

/// An installed PostgreSQL.
pub struct Installation {
    programs: PathBuf,
    /// User and group of all processes. `None` unless the tests run as root, which PostgreSQL refuses.
    owner: Option<(u32, u32)>,
    /// True if `setpriv` can end a process together with the test.
    has_setpriv: bool,
}

impl Installation {
    /// Looks in `QUIPU_POSTGRES_BIN`, then asks `pg_config`, then takes the newest in `/usr/lib/postgresql`.
    /// Reports a skipped test if there is none.
    ///
    /// # Panics
    /// If there is none and `QUIPU_REQUIRE_POSTGRES` is set.
    pub fn find() -> Option<&'static Self> {
        static FOUND: OnceLock<Option<Installation>> = OnceLock::new();
        let found = FOUND.get_or_init(|| {
            let owner = rustix::process::geteuid().is_root().then(unprivileged_user);
            let has_setpriv = output_of("setpriv", &["--pdeathsig", "INT", "true"]).is_some();
            Some(Self { programs: programs()?, owner, has_setpriv })
        });
        if found.is_none() {
            let missing = "PostgreSQL is missing: run `scripts/set-up postgresql`, or set QUIPU_POSTGRES_BIN";
            assert!(env::var_os("QUIPU_REQUIRE_POSTGRES").is_none_or(|value| value.is_empty()), "{missing}");
            not_tested(missing);
        }
        found.as_ref()
    }

    /// Path of one of its programs.
    pub(super) fn program(&self, name: &str) -> PathBuf {
        self.programs.join(name)
    }

    /// Creates a directory of the user. It is not below the build's, which that user may be unable to enter.
    pub(super) fn directory(&self) -> TempDir {
        let directory = tempfile::Builder::new().prefix("quipu-postgres-").tempdir().expect("a temporary directory");
        self.give(directory.path());
        directory
    }

    /// Makes a file or directory private to the user.
    pub(super) fn give(&self, path: &Path) {
        let mode = if path.is_dir() { 0o700 } else { 0o600 };
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the file is the test's own");
        if let Some((user, group)) = self.owner {
            chown(path, Some(user), Some(group)).expect("root can change an owner");
        }
    }

    /// Returns a path at which the user can run `quipu-postgres`, if necessary that of a copy in `directory`.
    pub(super) fn reachable_binary(&self, directory: &Path) -> PathBuf {
        let binary = fs::canonicalize(quipu_postgres()).expect("quipu-postgres exists");
        if self.owner.is_none() {
            return binary;
        }
        // Another process copies it. A file that this one has open for writing is inherited by the children
        // of other tests for a moment, and cannot be executed meanwhile.
        let copy = directory.join("quipu-postgres");
        let status = Command::new("install").args(["-m", "755"]).arg(&binary).arg(&copy).status();
        assert!(status.expect("`install` can be started").success(), "cannot copy {}", binary.display());
        copy
    }

    /// Prepares a process of the user in `home`, without the developer's variables. It ends with the
    /// calling thread, even if the test is killed.
    pub(super) fn command(&self, program: impl AsRef<OsStr>, home: &Path) -> Command {
        let mut command = Command::new(if self.has_setpriv { "setpriv".as_ref() } else { program.as_ref() });
        if self.has_setpriv {
            command.args(["--pdeathsig", "INT"]).arg(program);
        }
        command.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path))).env("HOME", home).current_dir(home);
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }
}

fn programs() -> Option<PathBuf> {
    if let Some(named) = env::var_os("QUIPU_POSTGRES_BIN").filter(|named| !named.is_empty()) {
        return Some(named.into());
    }
    // Packages of the client library have a `pg_config` too.
    let has_server = |directory: &PathBuf| directory.join("initdb").exists();
    output_of("pg_config", &["--bindir"]).map(PathBuf::from).filter(has_server).or_else(|| {
        let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
        let versions =
            versions.filter_map(|entry| Some((entry.file_name().to_str()?.parse::<u32>().ok()?, entry.path())));
        versions
            .map(|(version, path)| (version, path.join("bin")))
            .filter(|installed| has_server(&installed.1))
            .max()
            .map(|installed| installed.1)
    })
}

fn unprivileged_user() -> (u32, u32) {
    let id = |flag, name| output_of("id", &[flag, name])?.parse().ok();
    let mut users = ["postgres", "nobody"].into_iter();
    users.find_map(|name| id("-u", name).zip(id("-g", name))).expect("a user postgres or nobody")
}

/// Returns `None` if the program is missing or fails.
fn output_of(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
