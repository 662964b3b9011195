//! Delays the disk writes of a node: a preloaded library in which fsync and fdatasync wait while a
//! control file exists.
//!
//! ```text
//!   hold()  ──► control file appears
//!               node calls fdatasync ──► shim appends a line to "FILE.stalled", waits
//!   drop    ──► control file is gone ──► shim calls the real fdatasync, returns
//! ```
//!
//! The test compiles the library with the C compiler that every build needs.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use crate::binary::scratch;
use crate::eventually;

/// Control of a node's fsync calls.
pub struct Stall {
    control: PathBuf,
}

impl Stall {
    /// Uses `control` as the control file.
    pub fn at(control: &Path) -> Self {
        Self { control: control.to_owned() }
    }

    /// Environment variables that a controlled process needs.
    pub fn variables(&self) -> Vec<(OsString, OsString)> {
        vec![
            ("LD_PRELOAD".into(), library().as_os_str().to_owned()),
            ("STALL_FDATASYNC_FILE".into(), self.control.as_os_str().to_owned()),
        ]
    }

    /// Blocks every later call of fsync and fdatasync until the returned value is dropped.
    pub fn hold(&self) -> Held<'_> {
        let _ = fs::remove_file(self.stalled());
        fs::write(&self.control, b"").expect("the control file can be written");
        Held { stall: self }
    }

    fn stalled(&self) -> PathBuf {
        let mut path = self.control.clone().into_os_string();
        path.push(".stalled");
        path.into()
    }
}

/// A disk with blocked fsync calls. Dropping the value unblocks them.
pub struct Held<'a> {
    stall: &'a Stall,
}

impl Held<'_> {
    /// Waits until a call of the process is blocked.
    pub async fn hangs(&self) {
        eventually("a call of fdatasync hangs", async || {
            fs::metadata(self.stall.stalled()).map(|_| ()).map_err(|error| format!("no call yet: {error}"))
        })
        .await;
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.stall.control);
    }
}

/// Returns the variables with which each fsync and fdatasync of a process lasts `delay` longer.
/// `library` is the path of [`library`], or of a copy.
pub(crate) fn slow_fsync_variables(library: &Path, delay: Duration) -> Vec<(String, String)> {
    vec![
        ("LD_PRELOAD".to_owned(), library.to_str().expect("a path in UTF-8").to_owned()),
        ("SLOW_FDATASYNC_MICROSECONDS".to_owned(), delay.as_micros().to_string()),
    ]
}

/// The compiled library.
pub(crate) fn library() -> &'static Path {
    static LIBRARY: OnceLock<PathBuf> = OnceLock::new();
    LIBRARY.get_or_init(|| {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("shim/stall_fdatasync.c");
        // Several processes may compile at the same time: each has its own file.
        let library = scratch().join(format!("stall_fdatasync-{}.so", std::process::id()));
        let compiler = std::env::var_os("CC").unwrap_or_else(|| "cc".into());
        let output = std::process::Command::new(&compiler)
            .args(["-std=gnu23", "-O1", "-Wall", "-Werror", "-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(&source)
            .arg("-ldl")
            .output()
            .unwrap_or_else(|error| panic!("{}: {error}", compiler.display()));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        library
    })
}
