//! `quipu log create` and `quipu log alter`, with a flag for each row of [`LOG_SETTINGS`].

use std::io::Write as _;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use quipu_admin::failure::Failure;
use quipu_output::{self as output, counted};
use quipu_sdk::{Client, LOG_SETTINGS, LogAlteration, LogConfig, LogSetting, LogUnit};

use super::json;
use crate::log_argument::{self, LogArgument};

/// Create a log.
///
/// Succeeds if the log exists with the same configuration, and fails if it exists with another one.
/// A name has 1 to 255 characters of A-Z a-z 0-9 . _ / -
///
/// Sizes and durations may have a unit, such as 10GB, 1.5GiB, 7d or 1h30m.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu log create orders
  quipu log create billing/eu-1 --replicas 5 --max-batch-bytes 16MiB")]
pub(crate) struct CreateArguments {
    /// The log's name.
    name: String,
    #[command(flatten)]
    config: ConfigFlags,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Change a log's configuration.
///
/// Settings that are not given stay as they are: the defaults below are those of a new log. The value
/// none removes a limit. The change reaches every
/// replica within moments. It does not affect stored records, except that retention may delete them
/// sooner or later. Replicas are added or dropped afterwards, one at a time: see `quipu node list`.
/// Succeeds if nothing has to change, and says so.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu log alter orders --retention-bytes 10GiB --retention-ms none
  quipu log alter orders --compression none,lz4 --max-timestamp-after-ms 1m")]
pub(crate) struct AlterArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    #[command(flatten)]
    change: AlterationFlags,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// The flags of `quipu log create` and `quipu topic create`.
#[derive(Debug)]
pub(crate) struct ConfigFlags(pub(crate) LogConfig);

/// The flags of `quipu log alter` and `quipu topic alter`.
#[derive(Debug)]
pub(crate) struct AlterationFlags(pub(crate) LogAlteration);

impl Args for ConfigFlags {
    fn augment_args(command: Command) -> Command {
        command.args(LOG_SETTINGS.iter().filter(|setting| setting.has_flag()).map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ConfigFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut config = LogConfig::default();
        for (setting, value) in given(matches, LOG_SETTINGS.iter().filter(|setting| setting.has_flag())) {
            setting.set(&mut config, value);
        }
        Ok(Self(config))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for AlterationFlags {
    fn augment_args(command: Command) -> Command {
        command.args(alterable().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for AlterationFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut change = LogAlteration::default();
        for (setting, value) in given(matches, alterable()) {
            setting.alter(&mut change, value);
        }
        Ok(Self(change))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns the settings that have a flag and can change after the creation of a log.
fn alterable() -> impl Iterator<Item = &'static LogSetting> {
    LOG_SETTINGS.iter().filter(|setting| setting.has_flag()).filter(|setting| setting.is_alterable())
}

/// Settings that are given on the command line, and their values.
fn given<'a>(
    matches: &'a ArgMatches,
    settings: impl Iterator<Item = &'static LogSetting> + 'a,
) -> impl Iterator<Item = (&'static LogSetting, u64)> + 'a {
    settings.filter_map(move |setting| Some((setting, *matches.get_one::<u64>(setting.name)?)))
}

/// Builds the command-line flag of `setting`.
fn flag(setting: &'static LogSetting) -> Arg {
    let value_name = match setting.unit {
        LogUnit::Count if setting.is_limit() => "N|none",
        LogUnit::Count => "N",
        LogUnit::Bytes if setting.is_limit() => "BYTES|none",
        LogUnit::Bytes => "BYTES",
        LogUnit::Milliseconds if setting.is_limit() => "MS|none",
        LogUnit::Milliseconds => "MS",
        LogUnit::Codecs => "any|CODECS",
        LogUnit::Writers => "shared|exclusive",
        LogUnit::CleanupPolicy => "POLICY",
        LogUnit::Ratio => "RATIO",
        LogUnit::Switch => "on|off",
    };
    let flag = Arg::new(setting.name)
        .long(setting.name.replace('_', "-"))
        .value_name(value_name)
        .help(setting.description())
        .value_parser(move |text: &str| setting.parse(text));
    // Users of Kafka know this setting as the compression.
    if setting.unit == LogUnit::Codecs { flag.visible_alias("compression") } else { flag }
}

pub(super) async fn create(arguments: CreateArguments, client: &Client) -> Result<(), Failure> {
    let created = client.create_log(&arguments.name.parse()?, arguments.config.0).await?;
    if arguments.json {
        output::print_json(&json::log(&created.log, Some(("created", created.created))))?;
        return Ok(());
    }
    let outcome = if created.created { "created" } else { "exists already:" };
    let replicas = counted(created.log.config.replicas.unwrap_or_default().into(), "replica", "replicas");
    writeln!(std::io::stdout(), "{outcome} {} with {replicas}", created.log.name)?;
    Ok(())
}

pub(super) async fn alter(arguments: AlterArguments, client: &Client) -> Result<(), Failure> {
    let change = arguments.change.0;
    if change == LogAlteration::default() {
        return Err(Failure::Usage("no setting is given: see quipu log alter --help".to_owned()));
    }
    let altered = client.alter_log(&arguments.name.parse::<LogArgument>()?, change).await?;
    if arguments.json {
        output::print_json(&json::log(&altered.log, Some(("changed", altered.changed))))?;
        return Ok(());
    }
    let outcome = if altered.changed { "changed" } else { "no change to" };
    writeln!(std::io::stdout(), "{outcome} {}: {}", altered.log.name, altered.log.config)?;
    Ok(())
}
