//! `quipu queue`: work queues.

mod dead_letters;
mod program;
mod relay;
mod show;
mod target;
mod work;

use std::io::Write as _;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::{
    Client, Consistency, CreateLogError, DeadLetterError, Environment, LogConfig, LogError, LogName, Offset, Queue,
    QueueConfig, QueueDescription, QueueError, QueueStart, RetryOptions,
};

use crate::confirmation;
use target::{Target, title};

/// Share the records of a log among workers, with retries and dead letters.
///
/// A queue hands each record of its log to one worker, as a job. A job that fails is delivered
/// again, and after its last attempt it goes to a dead-letter log. Add jobs with quipu append.
#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    Create(CreateArguments),
    Work(work::WorkArguments),
    Describe(show::DescribeArguments),
    List(show::ListArguments),
    DeadLetters(dead_letters::DeadLettersArguments),
    Retry(RetryArguments),
    Alter(AlterArguments),
    Seek(SeekArguments),
    Delete(DeleteArguments),
}

/// Create a queue. Also creates its log and its dead-letter log, unless they exist.
///
/// Succeeds if the queue exists with the settings that the command names.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu queue create jobs
  quipu queue create jobs --lock 5m --max-attempts 3 --trim on
  quipu queue create orders --name mailer --from end")]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    target: Target,
    /// The first record that is a job.
    #[arg(long, value_name = "start|end|OFFSET", default_value = "start", value_parser = parse_start)]
    from: QueueStart,
    #[command(flatten)]
    settings: Settings,
}

/// Change the settings of a queue. Those that the command does not name stay as they are.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu queue alter jobs --lock 10m")]
pub(crate) struct AlterArguments {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    settings: Settings,
}

/// The settings of a queue.
#[derive(Debug, Args)]
struct Settings {
    /// Time for which a job is locked for its worker, from 100ms to 12h. The job of a worker that
    /// has crashed waits this long. A new queue has 30s.
    #[arg(long, value_name = "DURATION", value_parser = quipu_sdk::units::parse_duration)]
    lock: Option<Duration>,
    /// Number of deliveries after which a job becomes a dead letter, up to 10000. A new queue has 5.
    #[arg(long, value_name = "N")]
    max_attempts: Option<u32>,
    /// Maximum number of jobs that were delivered and are not finished, up to 25000. A new queue has
    /// 10000.
    #[arg(long, value_name = "N")]
    max_unfinished: Option<u32>,
    /// The log that gets the dead letters. It is created if it does not exist. A new queue has
    /// LOG.dead.
    #[arg(long, value_name = "LOG")]
    dead_letter_log: Option<String>,
    /// Keep no dead letters. Also discards those that are not in their log yet.
    #[arg(long, conflicts_with = "dead_letter_log")]
    discard_dead_letters: bool,
    /// Keep unfinished records from retention and key compaction. A new queue has on.
    #[arg(long, value_name = "on|off", hide_possible_values = true)]
    hold: Option<Switch>,
    /// Delete the records that all queues of the log have finished. A new queue has off.
    #[arg(long, value_name = "on|off", hide_possible_values = true)]
    trim: Option<Switch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

/// Send the dead letters of a queue back to it, oldest first.
///
/// Each becomes a new record of the queue's log, with all its attempts ahead. Other queues of that
/// log skip it. The dead-letter log keeps its records, and none is sent back twice.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu queue dead-letters jobs
  quipu queue retry jobs --count 1
  quipu queue retry jobs --from 17")]
pub(crate) struct RetryArguments {
    #[command(flatten)]
    target: Target,
    /// Begin with this letter, as quipu queue dead-letters numbers them. The earlier ones are skipped
    /// for good.
    #[arg(long, value_name = "LETTER")]
    from: Option<u64>,
    /// Send at most N. With 0, the command only skips. Default: all.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

/// Make a queue begin again at an offset.
///
/// Earlier records count as finished. Later ones are delivered as new jobs, also those that were
/// accepted. All locks end.
#[derive(Debug, Args)]
pub(crate) struct SeekArguments {
    #[command(flatten)]
    target: Target,
    /// The first record that is a job.
    #[arg(long, value_name = "start|end|OFFSET", value_parser = parse_start)]
    to: QueueStart,
    /// Do not ask for a confirmation.
    #[arg(long)]
    yes: bool,
}

/// Delete a queue. Succeeds if it does not exist.
///
/// Its log and its dead-letter log keep their records, but nothing says any more which jobs are
/// finished.
#[derive(Debug, Args)]
pub(crate) struct DeleteArguments {
    #[command(flatten)]
    target: Target,
    /// Do not ask for a confirmation.
    #[arg(long)]
    yes: bool,
}

impl QueueCommand {
    pub(crate) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        match self {
            Self::Create(arguments) => create(&arguments, client).await,
            Self::Work(arguments) => Box::pin(work::run(&arguments, client, environment)).await,
            Self::Describe(arguments) => show::describe(&arguments, client).await,
            Self::List(arguments) => show::list(&arguments, client).await,
            Self::DeadLetters(arguments) => dead_letters::list(&arguments, client).await,
            Self::Retry(arguments) => retry(&arguments, client).await,
            Self::Alter(arguments) => alter(&arguments, client).await,
            Self::Seek(arguments) => seek(&arguments, client).await,
            Self::Delete(arguments) => delete(&arguments, client).await,
        }
    }
}

impl Settings {
    fn to_config(&self) -> Result<QueueConfig, Failure> {
        let mut config = QueueConfig::default()
            .lock(self.lock)
            .max_attempts(self.max_attempts)
            .max_unfinished(self.max_unfinished)
            .hold(self.hold.map(|hold| hold == Switch::On))
            .trim(self.trim.map(|trim| trim == Switch::On));
        if let Some(log) = &self.dead_letter_log {
            config = config.dead_letter_log(log.parse::<LogName>()?);
        }
        if self.discard_dead_letters {
            config = config.dead_letter_log(None);
        }
        Ok(config)
    }
}

async fn create(arguments: &CreateArguments, client: &Client) -> Result<(), Failure> {
    let queue = arguments.target.open(client)?;
    let config = arguments.settings.to_config()?;
    config.check().map_err(|error| Failure::Usage(error.to_string()))?;
    create_log_unless_it_exists(&queue, arguments, client).await?;
    let outcome = if queue.create_at(arguments.from, config).await? { "created" } else { "found" };
    let dead_letters = match queue.describe().await?.dead_letter_log {
        Some(log) => format!("its dead letters go to {log}"),
        None => "it discards its dead letters".to_owned(),
    };
    writeln!(std::io::stdout(), "{outcome} {}; {dead_letters}", title(&queue))?;
    Ok(())
}

async fn create_log_unless_it_exists(
    queue: &Queue,
    arguments: &CreateArguments,
    client: &Client,
) -> Result<(), Failure> {
    let log = queue.log();
    match client.describe_log(log).await {
        Err(LogError::UnknownLog { .. }) => {}
        described => return Ok(described.map(drop)?),
    }
    if let Ok(topic) = log.as_str().parse()
        && client.describe_topic(&topic).await.is_ok()
    {
        return Err(Failure::Refused(format!(
            "{log} is a topic, and a queue belongs to one log: name a partition, such as {log}/0, or use a share group"
        )));
    }
    // A command that is refused should leave no log behind.
    let Settings { dead_letter_log, discard_dead_letters, .. } = &arguments.settings;
    if dead_letter_log.is_none() && !discard_dead_letters && format!("{log}.dead").parse::<LogName>().is_err() {
        return Err(Failure::Usage("the log's name is too long to get `.dead`: pass --dead-letter-log".to_owned()));
    }
    if matches!(arguments.from, QueueStart::Offset(offset) if offset > Offset::ZERO) {
        return Err(Failure::Refused(format!("there is no log {log}, and a new one has no such offset: omit --from")));
    }
    let level = client.cluster_level().await?;
    if level < quipu_sdk::ClusterLevel::QUEUES {
        return Err(QueueError::LevelTooLow { level }.into());
    }
    match client.create_log(log, LogConfig::default()).await {
        Ok(_) => writeln!(std::io::stdout(), "created the log {log}")?,
        Err(CreateLogError::Exists { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

async fn alter(arguments: &AlterArguments, client: &Client) -> Result<(), Failure> {
    let queue = arguments.target.open(client)?;
    let change = arguments.settings.to_config()?;
    if change == QueueConfig::default() {
        return Err(Failure::Usage("name a setting to change: see quipu queue alter --help".to_owned()));
    }
    change.check().map_err(|error| Failure::Usage(error.to_string()))?;
    let new_log = change.dead_letter_log.clone();
    // A user may alter its own queue without the permission to describe it.
    let before = if new_log.is_some() { queue.describe().await.ok() } else { None };
    let former_log = match &before {
        Some(description) => log_of_unsent_letters(&queue, description).await,
        None => None,
    };
    let outcome = if queue.alter(change).await? { "has these settings now" } else { "had these settings already" };
    writeln!(std::io::stdout(), "{} {outcome}", title(&queue))?;
    if let Some(former) = former_log.filter(|former| Some(*former) != new_log.flatten().as_ref()) {
        crate::report(&format!("{former} has dead letters that can be sent back only while it is the dead-letter log"));
    }
    Ok(())
}

async fn retry(arguments: &RetryArguments, client: &Client) -> Result<(), Failure> {
    let queue = arguments.target.open(client)?;
    let options = RetryOptions::default().from(arguments.from.map(Offset::new)).limit(arguments.count);
    let result = match queue.retry_dead_letters(options).await {
        // The message says what was changed, so the outcome is known.
        Err(error @ DeadLetterError::TooLarge { .. }) => return Err(Failure::Refused(error.to_string())),
        result => result?,
    };
    if let Some(from) = arguments.from.filter(|from| *from > 0) {
        writeln!(std::io::stdout(), "the letters before {from} are no longer offered")?;
    }
    let retried = counted(result.retried, "dead letter", "dead letters");
    writeln!(std::io::stdout(), "sent {retried} back to {}", title(&queue))?;
    if result.unreadable > 0 {
        let unreadable = counted(result.unreadable, "dead letter", "dead letters");
        crate::report(&format!("left out {unreadable} without the content of their jobs"));
    }
    Ok(())
}

async fn seek(arguments: &SeekArguments, client: &Client) -> Result<(), Failure> {
    let queue = arguments.target.open(client)?;
    if !arguments.yes {
        let position = queue.describe().await?.position;
        let warning = format!(
            "{} is at offset {position}. A seek skips the unfinished jobs before its offset, and repeats the finished \
             ones after it",
            title(&queue)
        );
        confirmation::require(&warning, queue.log().as_str())?;
    }
    queue.seek(arguments.to).await?;
    let place = match arguments.to {
        QueueStart::Offset(offset) => format!("offset {offset}"),
        QueueStart::End => "the log's end".to_owned(),
        _ => "the log's start".to_owned(),
    };
    writeln!(std::io::stdout(), "{} begins again at {place}", title(&queue))?;
    Ok(())
}

async fn delete(arguments: &DeleteArguments, client: &Client) -> Result<(), Failure> {
    let queue = arguments.target.open(client)?;
    if !arguments.yes
        && let Some(warning) = warning_of_deletion(&queue, client).await?
    {
        confirmation::require(&warning, queue.log().as_str())?;
    }
    if queue.delete().await? {
        writeln!(std::io::stdout(), "deleted {}", title(&queue))?;
    } else {
        writeln!(std::io::stdout(), "{} does not exist", title(&queue))?;
    }
    Ok(())
}

/// Says what is lost with `queue`; `None` if that is nothing.
async fn warning_of_deletion(queue: &Queue, client: &Client) -> Result<Option<String>, Failure> {
    let description = match queue.describe().await {
        Err(QueueError::UnknownQueue { .. }) => return Ok(None),
        described => described?,
    };
    if description.unfinished() > 0 {
        let jobs = counted(description.unfinished(), "unfinished job", "unfinished jobs");
        return Ok(Some(format!("{} has {jobs}", title(queue))));
    }
    if let Some(log) = log_of_unsent_letters(queue, &description).await {
        return Ok(Some(format!("{} has dead letters in {log}. No other queue can send them back", title(queue))));
    }
    if description.dead_letter_age.is_some() {
        return Ok(Some(format!("{} may have dead letters in a former dead-letter log", title(queue))));
    }
    let start = client.offsets(queue.log(), Consistency::Linearizable).await?.start();
    let position = description.position;
    let warning =
        format!("{} has finished the records before offset {position}. A new queue runs them again", title(queue));
    Ok((start < position).then_some(warning))
}

/// Returns the dead-letter log of `queue`, if that may have letters that were not sent back.
async fn log_of_unsent_letters<'a>(queue: &Queue, description: &'a QueueDescription) -> Option<&'a LogName> {
    let first = async { queue.dead_letters().await?.next().await };
    // The user may lack the permission to read them.
    let may_have_letters = first.await.map_or(description.dead_letter_age.is_some(), |letter| letter.is_some());
    description.dead_letter_log.as_ref().filter(|_| may_have_letters)
}

fn parse_start(text: &str) -> Result<QueueStart, &'static str> {
    match text {
        "start" => Ok(QueueStart::Start),
        "end" => Ok(QueueStart::End),
        offset => offset
            .parse()
            .map(|offset| QueueStart::Offset(Offset::new(offset)))
            .map_err(|_| "expected start, end or an offset"),
    }
}
