//! Asks before `quipu topic alter` deletes records by a default of the cluster, whose value the user has not typed.

use std::io::{self, IsTerminal as _};

use quipu_admin::failure::Failure;
use quipu_sdk::{CleanupPolicy, Client, LogConfig, TopicAlteration, TopicName, TopicSummary};

use crate::log;

/// The value of a property that follows the cluster's default.
const DEFAULT: &str = "default";

/// Fails if `change` shortens a retention that follows a default, unless the user confirms that on the terminal.
pub(super) async fn confirm(client: &Client, name: &TopicName, change: &TopicAlteration) -> Result<(), Failure> {
    // A compacted topic may follow a default that has no effect until its policy changes.
    let names_policy = change.change.cleanup_policy.is_some() || change.properties.contains_key("cleanup.policy");
    let names_default = change.properties.values().flatten().any(|value| value == DEFAULT);
    if !names_policy && !names_default {
        return Ok(());
    }
    let before = client.preview_topic(name, TopicAlteration::default()).await?.topic;
    let after = client.preview_topic(name, change.clone()).await?.topic;
    let limits = lowered_limits(&before.config, &after).join(" and ");
    if limits.is_empty() {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        let warning = format!("by the cluster's default, {name} would get {limits}, and lose its older records");
        return Err(Failure::Usage(format!("{warning}: confirm it with --yes")));
    }
    log::delete::ask(name.as_str(), &format!("its older records deleted by the default {limits}"), "shorten")
}

/// Returns each limit that is lower `after` a change than `before` it, and follows a default, as `NAME=VALUE`.
fn lowered_limits(before: &LogConfig, after: &TopicSummary) -> Vec<String> {
    let mut lowered = Vec::new();
    for ((name, old), (_, new)) in effective_limits(before).into_iter().zip(effective_limits(&after.config)) {
        let follows = after.properties.get(name).is_some_and(|value| value == DEFAULT);
        if follows && new < old {
            lowered.push(format!("{name}={new}"));
        }
    }
    lowered
}

/// Returns the limits of retention by Kafka's names. One that deletes nothing has the largest number.
fn effective_limits(config: &LogConfig) -> [(&'static str, u64); 2] {
    let deletes = matches!(config.cleanup_policy, CleanupPolicy::Delete | CleanupPolicy::CompactAndDelete);
    let effective = |limit: Option<u64>| limit.filter(|_| deletes).unwrap_or(u64::MAX);
    [("retention.ms", effective(config.retention_ms)), ("retention.bytes", effective(config.retention_bytes))]
}
