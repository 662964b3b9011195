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
    #[arg(long, env = "QUIPU_BACKUP_STORE", default_value = "quipu-backups", global = true)]
    pub(super) store: String,
    /// File with keys, one a line, from `openssl rand -base64 32`. The first one encrypts, and each decrypts.
    #[arg(long, env = "QUIPU_BACKUP_KEY_FILE", value_name = "FILE", global = true)]
    pub(super) key_file: Option<PathBuf>,
}

impl StoreArguments {
    /// Returns the backups, and the bar that shows their progress. A missing directory is created if `is_new`.
    pub(crate) fn open(
        &self,
        is_new: bool,
        cloud: Cloud,
        environment: &Environment,
    ) -> Result<(Backups, ProgressBar), Failure> {
        let location = Location { address: self.store.clone(), key_file: self.key_file.clone() };
        if let Some(directory) = location.directory().filter(|directory| !is_new && !directory.exists()) {
            return Err(Failure::Refused(format!("there is no store {}: check --store", directory.display())));
        }
        let store = if is_new { location.create(cloud, environment) } else { location.open(cloud, environment) };
        let store = store.map_err(|error| Failure::Usage(error.to_string()))?;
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
        Ok((Backups::new(store, environment.clone()).with_progress(report), bar))
    }
}
