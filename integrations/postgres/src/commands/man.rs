//! The command `man`.

use std::fs;
use std::path::PathBuf;

use clap::Args;

use super::CommandLine;
use super::exit::{Exit, Failure};

/// Arguments of `man`.
#[derive(Debug, Args)]
pub struct ManArguments {
    /// Directory for the pages, such as ~/.local/share/man/man1. It is created if it does not exist.
    #[arg(long, value_name = "DIRECTORY")]
    dir: PathBuf,
}

impl ManArguments {
    pub(super) fn run(&self) -> Result<Exit, Failure> {
        let write_pages = || {
            fs::create_dir_all(&self.dir)?;
            clap_mangen::generate_to(CommandLine::described(), &self.dir)
        };
        write_pages().map(|()| Exit::Success).map_err(|error| Failure {
            exit: Exit::Failed,
            message: format!("cannot write the manual into {}: {error}", self.dir.display()),
        })
    }
}
