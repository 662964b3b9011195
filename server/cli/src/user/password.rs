//! A password that somebody has chosen. It is never an argument, which other processes and the shell's history can see.

use std::path::Path;

use quipu_admin::failure::Failure;
use quipu_sdk::Secret;
use tokio::io::AsyncReadExt as _;

use crate::input::Input;
use crate::report;

/// Maximum number of bytes that are read from the file.
const MAX_FILE_BYTES: u64 = 4_096;
/// A password with fewer characters causes a warning. It is accepted, since the clients may have it already.
const MIN_ADVISED_CHARACTERS: usize = 15;

/// Reads the password in `file`; `-` is standard input.
pub(super) async fn read(file: &Path) -> Result<Secret, Failure> {
    let input = Input::open(Some(file), &[]).await?;
    let name = input.name.clone();
    let mut line = String::new();
    let read = input.take(MAX_FILE_BYTES).read_to_string(&mut line).await;
    read.map_err(|error| Failure::system(format_args!("read {name}"), &error))?;
    let password = Secret::from_line(&line).map_err(|error| Failure::Refused(format!("{name}: {error}")))?;
    if password.expose().chars().count() < MIN_ADVISED_CHARACTERS {
        report(&format!("warning: a password of fewer than {MIN_ADVISED_CHARACTERS} characters is easy to guess"));
    }
    Ok(password)
}
