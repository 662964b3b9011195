//! The flags that name the store of backups.

use std::path::PathBuf;

use clap::Args;
use indicatif::ProgressBar;
use quipu_admin::failure::Failure;
use quipu_backup::{Backups, Progress};
use quipu_objects::{Cloud, Location};
use quipu_sdk::Environment;

use crate::transfer_bar;

#[derive(Debug, Args)]
pub(crate) struct StoreArguments {
    /// A directory, or s3://, gs:// or az:// with a bucket and a prefix.
    #[arg(long, env = "QUIPU_BACKUP_STORE", hide_env_values = true, default_value = "quipu-backups", global = true)]
    pub(super) store: String,
    /// File with keys, one a line, from `openssl rand -base64 32`. The first one encrypts, and each decrypts.
    #[arg(long, env = "QUIPU_BACKUP_KEY_FILE", value_name = "FILE", global = true)]
    pub(super) key_file: Option<PathBuf>,
}

impl StoreArguments {
    /// Opens an existing store. Returns its backups, and the bar that shows their progress.
    pub(crate) fn open(&self, cloud: Cloud, environment: &Environment) -> Result<(Backups, ProgressBar), Failure> {
        let location = self.location();
        if let Some(directory) = location.directory()
            && !directory.exists()
        {
            return Err(Failure::Refused(format!("there is no store {}: check --store", directory.display())));
        }
        let store = location.open(cloud, environment).map_err(|error| Failure::Usage(error.to_string()))?;
        Ok(with_bar(Backups::new(store, environment.clone())))
    }

    /// Opens the store like [`open`](Self::open), but creates a missing directory.
    pub(super) fn create(&self, cloud: Cloud, environment: &Environment) -> Result<(Backups, ProgressBar), Failure> {
        let store = self.location().create(cloud, environment).map_err(|error| Failure::Usage(error.to_string()))?;
        Ok(with_bar(Backups::new(store, environment.clone())))
    }

    fn location(&self) -> Location {
        Location { address: self.store.clone(), key_file: self.key_file.clone() }
    }
}

/// Connects `backups` to a new progress bar, which restarts with each phase.
fn with_bar(backups: Backups) -> (Backups, ProgressBar) {
    let bar = transfer_bar::measuring("listing", Some(1));
    let shown = bar.clone();
    let report = move |step| match step {
        Progress::Phase(name, bytes) => {
            shown.reset();
            shown.set_length(bytes);
            shown.set_prefix(name);
        }
        Progress::Bytes(bytes) => shown.inc(bytes),
    };
    (backups.with_progress(report), bar)
}
