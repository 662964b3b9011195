//! `quipu checkpoint`: puts, gets, lists and deletes the checkpoints of a log, and aborts uploads.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_admin::utc;
use quipu_output as output;
use quipu_output::Table;
use quipu_sdk::{
    ByteCount, Checkpoint, CheckpointError, CheckpointId, CheckpointUpload, Checkpoints, Client, Offset, WriterEpoch,
};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use crate::input::Input;
use crate::log_argument::{self, LogArgument};
use crate::state_file::Partial;
use crate::{report, transfer_bar};

/// Put, get, list and delete checkpoints: snapshots of your program's state at an offset.
///
/// The cluster keeps them beside the log. A program that has lost its state loads a checkpoint, and
/// then reads only the records after it.
#[derive(Debug, Subcommand)]
pub(crate) enum CheckpointCommand {
    Put(PutArguments),
    Get(GetArguments),
    List(ListArguments),
    Delete(DeleteArguments),
    Abort(AbortArguments),
}

/// Store a file, or the output of a command, as a checkpoint.
///
/// Sends only the parts that the log's other checkpoints do not have. An interrupted put continues
/// if it is repeated within 10 minutes. The checkpoint exists once a majority of the replicas has
/// fsynced all of it. The log keeps the records from its offset on, and deletes the checkpoints
/// beyond its --keep-checkpoints.
///
/// Nothing is stored if the state is empty, if the file changes while it is read, or if COMMAND
/// fails. The failure of a program that writes into a pipe cannot be detected, so prefer COMMAND.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu checkpoint put orders --offset 1200 state.db
  quipu checkpoint put orders --offset 1200 -- tar -c data")]
pub(crate) struct PutArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// The file. Default: standard input.
    file: Option<PathBuf>,
    /// A program and its arguments. Its standard output is the state, if it exits with 0.
    #[arg(last = true, conflicts_with = "file")]
    command: Vec<OsString>,
    /// Offset of the first record that the state does not include.
    #[arg(long)]
    offset: u64,
    /// Fail unless this is the log's writer epoch, so that a primary that was replaced changes nothing.
    #[arg(long, value_name = "E", value_parser = clap::value_parser!(u64).range(1..))]
    epoch: Option<u64>,
    /// Accept a state of 0 bytes.
    #[arg(long)]
    allow_empty: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Read a checkpoint.
///
/// If the file exists, only the parts that it lacks are received. The file is replaced once it is
/// complete. An interrupted get leaves FILE.partial, and the next one continues there.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu checkpoint get orders state.db
  quipu checkpoint get orders --id 7 | tar -x")]
pub(crate) struct GetArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// The file to write. Default: standard output.
    file: Option<PathBuf>,
    /// Id of the checkpoint. Default: the one with the highest offset.
    #[arg(long)]
    id: Option<u64>,
    /// Describe the checkpoint in one line of JSON.
    #[arg(long, requires = "file")]
    json: bool,
}

/// List the checkpoints of a log, from the lowest offset to the highest.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// Print one line of JSON for each checkpoint.
    #[arg(long)]
    json: bool,
}

/// Delete a checkpoint. Succeeds if it does not exist.
///
/// Fails if the id belongs to a running upload: see quipu checkpoint abort.
#[derive(Debug, Args)]
pub(crate) struct DeleteArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// Id of the checkpoint.
    id: u64,
    /// Fail unless this is the log's writer epoch, so that a primary that was replaced changes nothing.
    #[arg(long, value_name = "E", value_parser = clap::value_parser!(u64).range(1..))]
    epoch: Option<u64>,
}

/// End an upload. Succeeds if it has ended without a checkpoint.
///
/// Fails if the upload was committed meanwhile. Its checkpoint is kept.
#[derive(Debug, Args)]
pub(crate) struct AbortArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// Id of the upload, as quipu log describe shows it.
    id: u64,
    /// Fail unless this is the log's writer epoch, so that a primary that was replaced changes nothing.
    #[arg(long, value_name = "E", value_parser = clap::value_parser!(u64).range(1..))]
    epoch: Option<u64>,
}

impl CheckpointCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        match self {
            Self::Put(arguments) => put(arguments, client).await,
            Self::Get(arguments) => get(arguments, client).await,
            Self::List(arguments) => list(&arguments, client).await,
            Self::Delete(arguments) => delete(&arguments, client).await,
            Self::Abort(arguments) => abort(&arguments, client).await,
        }
    }
}

/// Returns the checkpoints of `log`. Changes to them carry the writer `epoch`, if there is one.
fn checkpoints_of(client: &Client, log: &LogArgument, epoch: Option<u64>) -> Checkpoints {
    let checkpoints = client.checkpoints(log);
    match epoch {
        Some(epoch) => checkpoints.with_writer_epoch(WriterEpoch::new(epoch)),
        None => checkpoints,
    }
}

async fn put(arguments: PutArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.log.parse()?;
    // The upload holds the records from the offset on, also while a command computes the state.
    let mut upload = checkpoints_of(client, &log, arguments.epoch).upload(Offset::new(arguments.offset)).await?;
    match copy(&arguments, &mut upload).await {
        Err(failure @ Failure::Refused(_)) => {
            // If the abort fails, the upload expires by itself.
            let _ = upload.abort().await;
            return Err(failure.context("no checkpoint was stored"));
        }
        copied => copied?,
    }
    let uploaded = upload.finish().await?;
    if arguments.json {
        return Ok(output::print_json(&to_json(uploaded.checkpoint, Some(uploaded.sent_bytes)))?);
    }
    Ok(writeln!(
        std::io::stdout(),
        "stored {}; sent {}",
        describe(&uploaded.checkpoint),
        ByteCount(uploaded.sent_bytes)
    )?)
}

/// Writes the input to `upload`. Fails if the input is known to be incomplete, or if it is empty without
/// `--allow-empty`.
async fn copy(arguments: &PutArguments, upload: &mut CheckpointUpload) -> Result<(), Failure> {
    let mut input = Input::open(arguments.file.as_deref(), &arguments.command).await?;
    let bar = transfer_bar::measuring("checkpoint", input.size());
    let mut buffer = vec![0; 1 << 20];
    let mut is_empty = true;
    loop {
        match input.read(&mut buffer).await {
            Ok(0) if is_empty && !arguments.allow_empty => {
                let advice = "check its source, or pass --allow-empty if the state has no bytes";
                return Err(Failure::Refused(format!("{} is empty: {advice}", input.name)));
            }
            Ok(0) => return Ok(()),
            Ok(length) => {
                is_empty = false;
                upload.write(&buffer[..length]).await?;
                bar.inc(length as u64);
            }
            Err(error) => return Err(Failure::system(format_args!("read {}", input.name), &error)),
        }
    }
}

async fn get(arguments: GetArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.log.parse()?;
    let checkpoints = client.checkpoints(&log);
    let stored = checkpoints.list().await?;
    let found = stored.into_iter().rfind(|checkpoint| arguments.id.is_none_or(|id| id == checkpoint.id.get()));
    let checkpoint = found.ok_or_else(|| {
        let requested_id = arguments.id.map(|id| format!(" {id}: see quipu checkpoint list")).unwrap_or_default();
        Failure::Refused(format!("{log} has no checkpoint{requested_id}"))
    })?;
    let mut download = checkpoints.download(checkpoint);
    let bar = transfer_bar::measuring("checkpoint", Some(checkpoint.bytes));
    let Some(path) = &arguments.file else {
        while let Some(chunk) = download.next().await.map_err(of_download)? {
            std::io::stdout().write_all(&chunk)?;
            bar.inc(chunk.len() as u64);
        }
        drop(bar);
        std::io::stdout().flush()?;
        report(&format!("printed {}", describe(&checkpoint)));
        return Ok(());
    };
    let show_progress = |download: &quipu_sdk::CheckpointDownload| {
        bar.set_length(download.received_bytes() + download.remaining_bytes());
        bar.set_position(download.received_bytes());
    };
    let partial = Partial::download(path, &mut download, show_progress).await.map_err(|error| of_file(path, error))?;
    partial.commit().await.map_err(|error| of_file(path, error.into()))?;
    drop(bar);
    if arguments.json {
        return Ok(output::print_json(&to_json(checkpoint, Some(download.received_bytes())))?);
    }
    Ok(writeln!(
        std::io::stdout(),
        "wrote {}; received {}",
        describe(&checkpoint),
        ByteCount(download.received_bytes())
    )?)
}

async fn list(arguments: &ListArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.log.parse()?;
    let checkpoints = client.checkpoints(&log).list().await?;
    if arguments.json {
        for checkpoint in checkpoints {
            output::print_json(&to_json(checkpoint, None))?;
        }
        return Ok(());
    }
    if checkpoints.is_empty() {
        report(&format!("{log} has no checkpoint"));
        return Ok(());
    }
    let mut table = Table::new([" id", " offset", " size", "created", "root"]);
    for Checkpoint { id, offset, bytes, root, created_at } in checkpoints {
        table.row([&id, &offset, &ByteCount(bytes), &utc(created_at).unwrap_or_default(), &format!("{root:.16}")]);
    }
    Ok(table.write(&mut output::for_people(), "")?)
}

async fn delete(arguments: &DeleteArguments, client: &Client) -> Result<(), Failure> {
    let log = arguments.log.parse::<LogArgument>()?;
    let id = CheckpointId::new(arguments.id);
    let outcome = match checkpoints_of(client, &log, arguments.epoch).delete(id).await {
        Ok(true) => "deleted",
        Ok(false) => "there is no",
        Err(error @ CheckpointError::NotCommitted { .. }) => {
            return Err(Failure::Refused(format!("{error}. To end it, run quipu checkpoint abort {log} {id}")));
        }
        Err(error) => return Err(error.into()),
    };
    Ok(writeln!(std::io::stdout(), "{outcome} checkpoint {id} of {log}")?)
}

async fn abort(arguments: &AbortArguments, client: &Client) -> Result<(), Failure> {
    let log = arguments.log.parse::<LogArgument>()?;
    let id = CheckpointId::new(arguments.id);
    let outcome = match checkpoints_of(client, &log, arguments.epoch).abort_upload(id).await {
        Ok(true) => "aborted",
        Ok(false) => "there is no",
        Err(error @ CheckpointError::AlreadyCommitted { .. }) => {
            return Err(Failure::Refused(format!("{error}. To delete that, run quipu checkpoint delete {log} {id}")));
        }
        Err(error) => return Err(error.into()),
    };
    Ok(writeln!(std::io::stdout(), "{outcome} upload {id} of {log}")?)
}

/// Returns a text such as `checkpoint 3 at offset 1200, 500 MB`.
pub(crate) fn describe(checkpoint: &Checkpoint) -> String {
    format!("checkpoint {} at offset {}, {}", checkpoint.id, checkpoint.offset, ByteCount(checkpoint.bytes))
}

/// Converts the error of a download to `path`.
pub(crate) fn of_file(path: &Path, error: CheckpointError) -> Failure {
    match error {
        CheckpointError::Io(error) => Failure::system(format_args!("write {}", path.display()), &*error),
        error => of_download(error),
    }
}

/// Converts the error of a download. A checkpoint that has lost a chunk is not replaced by an older one automatically,
/// because the older one has another offset. The user has to choose it.
fn of_download(error: CheckpointError) -> Failure {
    match error {
        CheckpointError::ChunkMissing { .. } => {
            Failure::Refused(format!("{error}: choose another one of quipu checkpoint list with --id"))
        }
        error => error.into(),
    }
}

/// Returns `checkpoint` as JSON. `transferred_bytes` is the number of bytes that a put has sent, or a get has received.
fn to_json(checkpoint: Checkpoint, transferred_bytes: Option<u64>) -> Value {
    let json = json!({
        "id": checkpoint.id.get(),
        "offset": checkpoint.offset.get(),
        "bytes": checkpoint.bytes,
        "root": checkpoint.root,
        "created_at_ms": checkpoint.created_at.get(),
        "transferred_bytes": transferred_bytes,
    });
    output::without_nulls(json, &["transferred_bytes"])
}
