//! `quipu resync`: brings the state of any program up to date, through a directory and standard output.

mod directory;
mod list;

use std::io::{BufWriter, StdoutLock, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::FutureExt as _;
use indicatif::ProgressBar;
use quipu_admin::failure::{Failure, code};
use quipu_output::counted;
use quipu_sdk::{
    ByteCount, CheckpointDownload, CheckpointError, Client, Divergence, Environment, ResyncConfig, ResyncError,
    ResyncEvent, ResyncPlan, ResyncPosition, ResyncSession,
};

use self::directory::Directory;
use crate::log_argument::{self, LogArgument};
use crate::record::Format;
use crate::signals::{self, Signals};
use crate::{checkpoint, report, stdout, transfer_bar};

/// Longest time between two saves of the position, while records are printed.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for the reader of standard output, after a request to end.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two updates of the progress bar.
const DRAW_INTERVAL: Duration = Duration::from_millis(100);

/// Bring a program's state up to date: a checkpoint if it needs one, then the records after it.
///
/// DIR/position is the position of the state; without it, the state is empty. If a checkpoint is
/// needed, it replaces DIR/checkpoint before the first record is printed, and DIR/position then has its
/// checkpoint_offset. Only the parts that the former file lacks are received. Records are printed as
/// by quipu read --format json, without a gap.
///
/// The position is saved once a second, and at the end. After a kill, the next run may print records
/// again: skip those below your own offset. Fails at once if the state cannot catch up, or is not made
/// of this log. The exit code is 4 after Ctrl-C or SIGTERM, unless the state had caught up.
#[derive(Debug, Args)]
#[command(
    subcommand_negates_reqs = true,
    override_usage = "quipu resync [OPTIONS] --state <DIR> <LOG>\n       quipu resync list [OPTIONS]",
    after_help = "\
Examples:
  quipu resync orders --state /var/lib/cache --follow | my-cache
  quipu resync list"
)]
pub(crate) struct ResyncArguments {
    #[command(subcommand)]
    command: Option<ResyncCommand>,
    #[arg(required = true, help = log_argument::HELP)]
    log: Option<String>,
    /// Directory with the files position and checkpoint. It is created if it does not exist.
    #[arg(long, required = true, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Follow the log until Ctrl-C, instead of ending at its present end.
    #[arg(long)]
    pub(crate) follow: bool,
    /// Do not save the position after records: your program writes DIR/position when it has applied
    /// them, with the keys cluster, log and next. The position after a checkpoint is saved.
    #[arg(long)]
    own_position: bool,
    /// Name for quipu resync list and metrics. Default: DIR.
    #[arg(long)]
    name: Option<String>,
}

#[derive(Debug, Subcommand)]
enum ResyncCommand {
    List(list::ListArguments),
}

pub(crate) async fn run(arguments: ResyncArguments, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let (log, path) = match (&arguments.command, &arguments.log, &arguments.state) {
        (Some(ResyncCommand::List(arguments)), None, None) => return list::run(arguments, client).await,
        (None, Some(log), Some(path)) => (log.parse::<LogArgument>()?, path),
        _ => {
            return Err(Failure::Usage(
                "expected LOG --state DIR, or list; write a log named list as list@ID".to_owned(),
            ));
        }
    };
    let name = arguments.name.unwrap_or_else(|| path.display().to_string()).parse()?;
    let config = ResyncConfig::new(name).follow(arguments.follow);
    let mut directory = Directory::open(path)?;
    let session = client.resync(&log, directory.saved(), config).await;
    let session = session.map_err(|error| failure(error, &directory))?;
    announce(session.plan(), &mut directory)?;
    let give_up = || {
        report("standard output is not being read: the next run prints the last records again");
        std::process::exit(code::UNAVAILABLE.into());
    };
    let signals = signals::after_grace(END_TIMEOUT, give_up).and_then(|()| Signals::listen());
    let mut signals = signals.map_err(|error| Failure::system("handle signals", &error))?;
    let output = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
    let bar = transfer_bar::of_session();
    let saves = !arguments.own_position;
    let mut run = Run { session, directory, output, bar, saves, has_printed: false, has_caught_up: false };
    let ended = tokio::select! {
        biased;
        _ = signals.next() => Ok(()),
        ended = stdout::unless_closed(run.print_all(environment)) => ended,
    };
    // The reader of a closed pipe may have missed records.
    if !matches!(ended, Err(Failure::OutputClosed)) {
        run.save()?;
    }
    if ended.is_ok() && !run.has_caught_up {
        return Err(Failure::Unavailable(
            "interrupted before the log's end: run the same command to continue".to_owned(),
        ));
    }
    ended
}

/// Prints `plan` to standard error. If the plan needs no checkpoint, and `directory` has no position in this cluster
/// yet, also saves the position at which the records begin.
fn announce(plan: &ResyncPlan, directory: &mut Directory) -> Result<(), Failure> {
    report(&describe(plan));
    if plan.checkpoint.is_none() && directory.saved().is_none_or(|saved| saved.cluster != plan.cluster) {
        // A program that writes the position itself needs the ids of the cluster and the log.
        let cluster = plan.cluster;
        let last_record = directory.saved().and_then(|saved| saved.last_record);
        directory.save(Some(ResyncPosition { cluster, log: plan.log, next: plan.records.start(), last_record }))?;
    }
    Ok(())
}

/// A running `quipu resync`: its session, and the places to which the events go.
struct Run {
    session: ResyncSession,
    directory: Directory,
    output: BufWriter<StdoutLock<'static>>,
    bar: ProgressBar,
    /// True if this command saves the position after printed records. It is false with `--own-position`, and after a
    /// record could not be printed.
    saves: bool,
    /// True once a record was printed. The checkpoint must not be replaced after that.
    has_printed: bool,
    has_caught_up: bool,
}

impl Run {
    /// Handles the events of the session until it ends. Draws the progress and saves the position meanwhile.
    async fn print_all(&mut self, environment: &Environment) -> Result<(), Failure> {
        let clock = &environment.clock;
        let mut drawn_at = Duration::ZERO;
        let mut saved_at = clock.monotonic();
        loop {
            let next = match self.session.next().now_or_never() {
                Some(next) => Some(next),
                None => {
                    // The wait has a limit, so that the bar and the position are updated even without events.
                    self.output.flush()?;
                    let limit = if self.bar.is_finished() { SAVE_INTERVAL } else { DRAW_INTERVAL };
                    clock.timeout(limit, self.session.next()).await.ok()
                }
            };
            match next {
                Some(Ok(Some(event))) => self.on_event(event).await?,
                Some(Ok(None)) => return Ok(()),
                Some(Err(error)) => return Err(failure(error, &self.directory)),
                None => {}
            }
            let now = clock.monotonic();
            if now >= drawn_at + DRAW_INTERVAL && !self.bar.is_finished() {
                drawn_at = now;
                transfer_bar::show(&self.bar, &self.session.progress());
            }
            if now >= saved_at + SAVE_INTERVAL {
                saved_at = now;
                self.save()?;
            }
        }
    }

    async fn on_event(&mut self, event: ResyncEvent) -> Result<(), Failure> {
        match event {
            ResyncEvent::Checkpoint(mut download) => self.restore(&mut download).await?,
            ResyncEvent::Record(record) => {
                self.has_printed = true;
                if let Err(error) = Format::Json.write(&mut self.output, &record) {
                    // The session's position is already behind this record. Saving it would skip the record in the next
                    // run.
                    self.saves = false;
                    return Err(error.into());
                }
            }
            ResyncEvent::CaughtUp => {
                self.has_caught_up = true;
                self.save()?;
                self.bar.finish_and_clear();
                let next = self.session.plan().records.end();
                let received = self.session.progress().done_bytes;
                report(&format!("caught up at offset {next}; received {}", ByteCount(received)));
            }
        }
        Ok(())
    }

    /// Downloads a checkpoint into the directory. If the cluster no longer has that checkpoint, restarts the session
    /// with a new plan.
    async fn restore(&mut self, download: &mut CheckpointDownload) -> Result<(), Failure> {
        if self.has_printed {
            let what = checkpoint::describe(download.checkpoint());
            return Err(Failure::Unavailable(format!(
                "the next records were trimmed: run again to continue from {what}"
            )));
        }
        let Self { session, directory, bar, .. } = self;
        match directory.restore(download, |_| transfer_bar::show(bar, &session.progress())).await {
            Ok(()) => directory.save(session.position()),
            // The session assumes that the download has replaced the former state. That state is intact, so restart
            // from its position.
            Err(error @ (CheckpointError::Gone { .. } | CheckpointError::ChunkMissing { .. })) => {
                report(&error.to_string());
                session.restart_at(directory.saved()).await.map_err(|error| failure(error, directory))?;
                announce(session.plan(), directory)
            }
            Err(error) => Err(checkpoint::of_file(&directory.checkpoint, error)),
        }
    }

    /// Saves the position after the printed records.
    fn save(&mut self) -> Result<(), Failure> {
        self.output.flush()?;
        if self.saves && self.has_printed { self.directory.save(self.session.position()) } else { Ok(()) }
    }
}

fn describe(plan: &ResyncPlan) -> String {
    let checkpoint =
        plan.checkpoint.map(|checkpoint| format!("{}, then ", checkpoint::describe(&checkpoint))).unwrap_or_default();
    let records = counted(plan.records.count(), "record", "records");
    let from = plan.records.start();
    let time = match plan.estimated_time().as_secs() {
        0 => String::new(),
        seconds => {
            format!("; about {} on a busy cluster", quipu_sdk::units::duration_text(Duration::from_secs(seconds)))
        }
    };
    format!("plan: {checkpoint}{records} from offset {from}, {}{time}", ByteCount(plan.record_bytes))
}

/// Converts `error`, and adds the steps by which the user can recover.
fn failure(error: ResyncError, directory: &Directory) -> Failure {
    match error {
        ResyncError::Diverged(Divergence::OtherLog { .. }) => Failure::Refused(format!(
            "{error}. Check the log's name and --bootstrap. If the log was deleted and created again, discard the \
             state, and remove {}",
            directory.position.display()
        )),
        ResyncError::Diverged(Divergence::OtherCluster { .. }) => Failure::Refused(format!(
            "{error}. Check --bootstrap. To use this cluster, discard the state, and remove {}",
            directory.position.display()
        )),
        ResyncError::Diverged(_) | ResyncError::CheckpointGone => {
            Failure::Refused(format!("{error}. Discard the state, and remove {}", directory.position.display()))
        }
        ResyncError::TombstonesRemoved { .. } => {
            Failure::Refused(format!("{error}, and remove {}", directory.position.display()))
        }
        ResyncError::RecordsLost { .. } => Failure::Refused(format!("{error} with quipu checkpoint put")),
        ResyncError::CannotCatchUp { .. } => {
            Failure::Refused(format!("{error}. Store the state of another node with quipu checkpoint put"))
        }
        _ => error.into(),
    }
}
