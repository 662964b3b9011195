//! A file with a token of an OpenID provider, which another program renews, as Kubernetes does.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_sdk::{Environment, Login, Token};

use crate::error::ConnectError;

/// Time after which the file is read again.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of bytes that are read from the file.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// The last valid content of the file.
struct Cached {
    token: Token,
    /// Monotonic time of the last attempt to read the file.
    read_at: Duration,
}

/// Returns a login with the newest token in the file at `path`. Fails if it has none now.
pub(super) fn login(path: PathBuf, environment: &Environment) -> Result<Login, ConnectError> {
    let clock = Arc::clone(&environment.clock);
    let cached = Mutex::new(Cached { token: read(&path)?, read_at: clock.monotonic() });
    Ok(Login::with_tokens(move || {
        let mut cached = cached.lock();
        let now = clock.monotonic();
        if now >= cached.read_at + READ_INTERVAL {
            cached.read_at = now;
            // The file may be missing or empty while it is replaced. The former token then stays in use.
            if let Ok(token) = read(&path) {
                cached.token = token;
            }
        }
        cached.token.clone()
    }))
}

fn read(path: &Path) -> Result<Token, ConnectError> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_string(&mut text));
    read.map_err(|source| ConnectError::Unreadable { what: format!("the token in {}", path.display()), source })?;
    text.trim().parse().map_err(|error| ConnectError::Invalid(format!("{}: {error}", path.display())))
}
