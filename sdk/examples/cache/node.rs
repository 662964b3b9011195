//! One node of the cache. It loads what it has, resyncs, and then follows the log.

use std::io::{ErrorKind, Write as _};
use std::path::Path;

use indicatif::{ProgressBar, ProgressStyle};
use quipu_sdk::{
    ByteCount, Bytes, CheckpointDownload, CheckpointError, Client, Digest, LogName, ResyncConfig, ResyncEvent,
    ResyncPosition, ResyncSession,
};

use super::Result;
use super::index::Index;

/// A record with this key makes a live node save its state, and store it as a checkpoint.
pub(crate) const SAVE: &str = "save";

/// Runs until the process is killed.
pub(crate) async fn run(client: &Client, log: &LogName, directory: &Path) -> Result<()> {
    let file = directory.join("state");
    let (position, saved) = load(&file)?.unzip();
    let mut index = saved.clone().map(Index::decode).transpose()?.unwrap_or_default();
    let mut session = client.resync(log, position, ResyncConfig::new("cache".parse()?)).await?;
    let style = ProgressStyle::with_template("   {bar:32.cyan} {percent:>3} %  {msg}")?;
    let bar = ProgressBar::no_length().with_style(style.progress_chars("━╸─"));
    loop {
        match session.next().await {
            Ok(Some(ResyncEvent::Checkpoint(mut download))) => {
                match restore(&mut download, saved.clone(), &mut session, &bar).await {
                    Ok(state) => index = Index::decode(state)?,
                    // The session goes on with the newest checkpoint that is not damaged.
                    Err(CheckpointError::Gone { .. } | CheckpointError::ChunkMissing { .. }) => {}
                    Err(error) if error.is_retryable() => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(Some(ResyncEvent::Record(record))) => {
                index.apply(&record);
                if !bar.is_finished() && record.offset.get().is_multiple_of(1_000) {
                    show(&bar, &mut session);
                } else if bar.is_finished() && record.key.as_deref() == Some(SAVE.as_bytes()) {
                    let position = ResyncPosition::after(session.plan().cluster, session.plan().log, &record);
                    save(client, log, &file, &index, position).await?;
                }
            }
            Ok(Some(ResyncEvent::CaughtUp)) => {
                bar.finish_and_clear();
                let received = ByteCount(session.progress().done_bytes);
                let plan = session.plan();
                let checkpoint = if plan.checkpoint.is_some() { "a checkpoint and " } else { "" };
                println!("live after {checkpoint}{} records: received {received}", plan.records.count());
            }
            Ok(None) => return Ok(()),
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Reads a checkpoint. Only the parts that the `older` state lacks come from the cluster.
async fn restore(
    download: &mut CheckpointDownload,
    older: Option<Bytes>,
    session: &mut ResyncSession,
    bar: &ProgressBar,
) -> std::result::Result<Bytes, CheckpointError> {
    download.reuse(std::io::Cursor::new(older.unwrap_or_default())).await?;
    let mut state = Vec::new();
    while let Some(chunk) = download.next().await? {
        state.extend_from_slice(&chunk);
        show(bar, session);
    }
    Ok(state.into())
}

fn show(bar: &ProgressBar, session: &mut ResyncSession) {
    let progress = session.progress();
    let speed = progress.bytes_per_second.map(|speed| format!("{}/s, ", ByteCount(speed))).unwrap_or_default();
    bar.set_length(progress.total_bytes);
    bar.set_position(progress.done_bytes);
    bar.set_message(format!("{speed}{:.1} s left", progress.remaining_time.as_secs_f64()));
}

/// Reads the file of a node: its position as one line of JSON, and then its index.
fn load(file: &Path) -> Result<Option<(ResyncPosition, Bytes)>> {
    let content = match std::fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        content => Bytes::from(content?),
    };
    let line = content.iter().position(|byte| *byte == b'\n').ok_or("the state has no position")?;
    Ok(Some((serde_json::from_slice(&content[..line])?, content.slice(line + 1..))))
}

/// Saves the state together with its position, for this node. Then stores it for nodes that have nothing.
async fn save(client: &Client, log: &LogName, file: &Path, index: &Index, position: ResyncPosition) -> Result<()> {
    let state = index.encode();
    let new = file.with_extension("new");
    let mut output = std::fs::File::create(&new)?;
    writeln!(output, "{}", serde_json::to_string(&position)?)?;
    output.write_all(&state)?;
    output.sync_all()?;
    std::fs::rename(new, file)?;
    let sent = ByteCount(client.checkpoints(log).put(position.next, &state).await?.sent_bytes);
    let size = ByteCount(state.len() as u64);
    println!("saved {size} at offset {} with the hash {:.16}: sent {sent}", position.next, Digest::of(&state));
    Ok(())
}
