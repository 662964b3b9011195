//! The command `fetch`, PostgreSQL's `restore_command`.

use std::io;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::FutureExt as _;
use quipu_sdk::Client;
use tokio::fs::{self, File};
use tokio::io::{AsyncReadExt as _, BufWriter};

use super::arguments::LogArgument;
use super::exit::{Exit, Failure};
use crate::fetch::{FetchError, Fetched, FetchedFile, fetch_with_end};
use crate::log::{WalLog, WalLogError};
use crate::report::with_sources;
use crate::wal::{Lsn, TimelineId};

const BUFFER_BYTES: usize = 1 << 20;

/// Arguments of `fetch`.
#[derive(Debug, Args)]
pub struct FetchArguments {
    #[command(flatten)]
    log: LogArgument,
    /// Use the log as it was before the timelines after this one, with the WAL that they have abandoned.
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<TimelineId>,
    /// Name of a WAL segment or a history file: %f.
    #[arg(value_name = "FILE")]
    file_name: String,
    /// Path to write it to: %p.
    #[arg(value_name = "PATH")]
    destination: PathBuf,
}

impl FetchArguments {
    pub(super) async fn run(self, client: &Client) -> Result<Exit, Failure> {
        // The exit code of a panic, 101, would end recovery as if the WAL ended here.
        let reason = match AssertUnwindSafe(self.write(client)).catch_unwind().await {
            Ok(Ok(Fetched::Written)) => return Ok(Exit::Success),
            // Every recovery asks for some files that do not exist. That is no error, so nothing is printed.
            Ok(Ok(Fetched::Absent)) => return Ok(Exit::Failed),
            Ok(Err(FetchError::Log(WalLogError::Missing { wanted, .. }))) if self.is_local(wanted.lsn).await => {
                return Ok(Exit::Failed);
            }
            Ok(Err(error)) => with_sources(&error),
            Err(_) => "internal error".to_owned(),
        };
        let message = format!("cannot fetch {} to {}: {reason}", self.file_name, self.destination.display());
        Err(Failure { exit: Exit::AbortRecovery, message })
    }

    /// Writes to a temporary file, so that the destination is complete or unchanged.
    async fn write(&self, client: &Client) -> Result<Fetched, FetchError> {
        let mut log = WalLog::open(client, &self.log.log_name).await?;
        // `--timeline` hides later timelines, but not their history files. The server must see these, so that its
        // promotion chooses an unused timeline number.
        let file_timeline = TimelineId::of_history_file(&self.file_name);
        if let Some(timeline) = self.timeline
            && file_timeline.is_none_or(|file_timeline| file_timeline <= timeline)
        {
            log = log.until(timeline).await?;
        }
        let mut temporary = self.destination.clone().into_os_string();
        temporary.push(".quipu");
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary).await?;
        let outcome = self.fill(&log, file, temporary.as_ref()).await;
        if matches!(outcome, Ok(Fetched::Written)) {
            fs::rename(&temporary, &self.destination).await?;
        } else {
            fs::remove_file(&temporary).await?;
        }
        outcome
    }

    /// Writes the requested file to `file`, which is the temporary file at `path`.
    ///
    /// PostgreSQL replaces its own copy of a segment by the fetched one. If the log ends within the segment, the
    /// server's copy may have more WAL, which would be lost. So the segment is reported as absent if the server's copy
    /// has all the WAL that the log has of it.
    async fn fill(&self, log: &WalLog, file: File, path: &Path) -> Result<Fetched, FetchError> {
        let mut output = BufWriter::with_capacity(BUFFER_BYTES, file);
        let local = self.destination.with_file_name(&self.file_name);
        let FetchedFile { fetched, bytes_before_log_end } = fetch_with_end(log, &self.file_name, &mut output).await?;
        if let Some(bytes) = bytes_before_log_end
            && local != self.destination
            && begins_alike(&local, path, bytes).await?
        {
            return Ok(Fetched::Absent);
        }
        Ok(fetched)
    }

    /// Returns true if the server has the segment that begins at `start` in its own `pg_wal`. PostgreSQL runs
    /// `restore_command` even for such a segment, and falls back to its own copy if the command finds none.
    async fn is_local(&self, start: Lsn) -> bool {
        let mut header = [0; 16];
        let Ok(mut file) = File::open(self.destination.with_file_name(&self.file_name)).await else { return false };
        // `xlp_pageaddr` distinguishes the segment from a recycled file of that name.
        file.read_exact(&mut header).await.is_ok() && header[8..] == start.get().to_ne_bytes()
    }
}

/// Returns true if `local` exists, has the size of `fetched`, and has the same first `bytes`.
async fn begins_alike(local: &Path, fetched: &Path, bytes: u64) -> io::Result<bool> {
    let mut local = match File::open(local).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        local => local?,
    };
    let fetched = File::open(fetched).await?;
    if local.metadata().await?.len() != fetched.metadata().await?.len() {
        return Ok(false);
    }
    let mut fetched = fetched.take(bytes);
    let mut expected = vec![0; BUFFER_BYTES];
    let mut actual = vec![0; BUFFER_BYTES];
    loop {
        let count = fetched.read(&mut expected).await?;
        if count == 0 {
            return Ok(true);
        }
        local.read_exact(&mut actual[..count]).await?;
        if actual[..count] != expected[..count] {
            return Ok(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn local_segment_is_kept_only_if_it_has_all_wal_of_the_log() {
        let directory = tempfile::tempdir().expect("a directory");
        let (local, fetched) = (directory.path().join("local"), directory.path().join("fetched"));
        fs::write(&fetched, b"abc\0\0").await.expect("written");
        assert!(!begins_alike(&local, &fetched, 3).await.expect("a missing file is no error"));
        for (content, is_kept) in
            [("abcde", true), ("abc\0\0", true), ("abxde", false), ("ab\0\0\0", false), ("abc", false)]
        {
            fs::write(&local, content).await.expect("written");
            assert_eq!(begins_alike(&local, &fetched, 3).await.expect("readable"), is_kept, "{content:?}");
        }
    }
}
