//! `quipu topic defaults`: shows and changes the cluster's defaults for topics.

use std::collections::BTreeMap;
use std::io::Write as _;

use clap::Args;
use quipu_admin::escape::escaped;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table, counted};
use quipu_sdk::{ChangedTopicDefaults, Client, TopicDefault};
use serde_json::{Value, json};

use crate::confirmation;

/// Maximum number of topics that a message names.
const MAX_NAMED_TOPICS: usize = 20;

/// Show or change the defaults of the topics that Kafka's clients create.
///
/// The defaults have the names of Kafka's broker settings. A change of log.retention.ms,
/// log.retention.bytes or message.max.bytes also reaches each existing topic whose property is
/// "default", such as retention.ms=default. Topics of quipu topic create have no such property
/// unless you give it. A lower retention deletes records, so the command asks first.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu topic defaults
  quipu topic defaults --set log.retention.ms=30d
  quipu topic defaults --reset log.retention.ms --dry-run")]
pub(crate) struct DefaultsArguments {
    /// Set a default. The value none removes a limit. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = super::property::property)]
    set: Vec<(String, String)>,
    /// Return to the built-in value. May be repeated.
    #[arg(long, value_name = "NAME")]
    reset: Vec<String>,
    /// Name the topics that would keep fewer records, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. Required for a lower retention if standard input is not a terminal.
    #[arg(long)]
    yes: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: DefaultsArguments, client: &Client) -> Result<(), Failure> {
    let present = client.topic_defaults().await?;
    let mut changes = BTreeMap::new();
    for name in &arguments.reset {
        changes.insert(name.clone(), None);
    }
    for (name, text) in &arguments.set {
        changes.insert(name.clone(), Some(kafka_text(&present, name, text)));
    }
    if changes.is_empty() {
        return print(&present, None, &arguments);
    }

    let preview = client.preview_topic_defaults(changes.clone()).await?;
    if arguments.dry_run {
        return print(&present, Some(&preview), &arguments);
    }
    if preview.shortened_count > 0 && !arguments.yes {
        confirm(&preview)?;
    }
    // Somebody else may raise a default meanwhile. The change must then not shorten topics that the preview has lacked.
    let max_shortened = (!arguments.yes).then_some(preview.shortened_count);
    let outcome = client.change_topic_defaults(changes, max_shortened).await?;
    print(&client.topic_defaults().await?, Some(&outcome), &arguments)
}

/// Converts a value that is written as in a flag of a log, such as `none`. Any other text is left to the cluster.
fn kafka_text(defaults: &[TopicDefault], name: &str, text: &str) -> String {
    let setting = defaults.iter().find(|default| default.name == name).and_then(TopicDefault::log_setting);
    match setting.map(|setting| (setting.is_limit(), setting.parse(text))) {
        Some((true, Ok(0))) => "-1".to_owned(),
        Some((_, Ok(number))) => number.to_string(),
        _ => text.to_owned(),
    }
}

/// Asks on the terminal before a change that deletes records.
fn confirm(preview: &ChangedTopicDefaults) -> Result<(), Failure> {
    let warning = format!("this shortens the retention of {}, and deletes their older records", shortened(preview));
    confirmation::require(&warning, "shorten")
}

/// Returns the number of the topics that keep fewer records, and the first of their names.
fn shortened(outcome: &ChangedTopicDefaults) -> String {
    let named = &outcome.shortened[..outcome.shortened.len().min(MAX_NAMED_TOPICS)];
    let more = if (named.len() as u64) < outcome.shortened_count { ", …" } else { "" };
    format!("{} ({}{more})", counted(outcome.shortened_count, "topic", "topics"), escaped(&named.join(", ")))
}

/// Prints the `defaults`, and the `outcome` of a change if there was one.
fn print(
    defaults: &[TopicDefault],
    outcome: Option<&ChangedTopicDefaults>,
    arguments: &DefaultsArguments,
) -> Result<(), Failure> {
    if arguments.json {
        let entry =
            |default: &TopicDefault| (default.name.clone(), json!({ "value": default.value, "set": default.is_set }));
        let mut line = json!({ "defaults": Value::Object(defaults.iter().map(entry).collect()) });
        if let Some(outcome) = outcome {
            line["changed"] = outcome.changed.into();
            line["shortened"] = outcome.shortened.clone().into();
            line["shortened_count"] = outcome.shortened_count.into();
        }
        return Ok(output::print_json(&line)?);
    }

    let mut output = output::for_people();
    if let Some(outcome) = outcome {
        let effect = if outcome.shortened_count > 0 {
            format!("the retention of {}", shortened(outcome))
        } else {
            "no topic's retention".to_owned()
        };
        if arguments.dry_run {
            return Ok(writeln!(output, "would shorten {effect}")?);
        }
        let summary = if outcome.changed { format!("changed, and shortened {effect}") } else { "no change".to_owned() };
        writeln!(output, "{summary}\n")?;
    }
    let mut table = Table::new(["default", "value", "source"]);
    for TopicDefault { name, value, is_set, .. } in defaults {
        let source = if *is_set { "set" } else { "not set" };
        table.row([&escaped(name), &escaped(value), &source]);
    }
    Ok(table.write(&mut output, "")?)
}
