//! Shows and changes the cluster's defaults for topics.

use quipu_formats::stored::{ChangeTopicDefaults, change_topic::Change};
use quipu_protocol::access::Action;
use quipu_protocol::kafka_settings::{self, AUTO_CREATE_TOPICS, CLUSTER_SETTINGS, NUM_PARTITIONS};
use quipu_protocol::{TopicName, v1};

use super::Shared;
use super::permit::Permit;
use super::topics::{change, refreshed_directory};
use crate::security::{AuditedCall, Need, WithoutAudit};

/// The field that an error names if a change would shorten too many topics.
pub(crate) const MAX_SHORTENED: &str = "max_shortened";
/// Maximum number of topics that an answer names.
const MAX_LISTED_TOPICS: usize = 1_000;
/// Number of topics that one audit record names. That many of the longest names fit into its target.
const TOPICS_PER_RECORD: usize = 200;
/// Maximum number of topics that the node's own log names.
const MAX_LOGGED_TOPICS: usize = 20;

/// Returns the defaults as this node applies them, by name. Two of them have a setting of the node as their fallback.
pub(crate) fn present_defaults(shared: &Shared) -> Vec<v1::TopicDefault> {
    let changed = shared.node.topic_defaults();
    let mut defaults = Vec::new();
    for setting in CLUSTER_SETTINGS {
        let fallback = match setting.name {
            AUTO_CREATE_TOPICS => Some((shared.settings.kafka_auto_create_topics == 1).to_string()),
            NUM_PARTITIONS => Some(shared.settings.kafka_default_partitions.to_string()),
            _ => setting.default.map(str::to_owned),
        };
        let set = changed.get(setting.name).cloned();
        let is_set = set.is_some();
        if let Some(value) = set.or(fallback) {
            defaults.push(v1::TopicDefault { name: setting.name.to_owned(), value, is_set });
        }
    }
    defaults
}

pub(super) async fn describe_topic_defaults(
    permit: &Permit,
    _: v1::DescribeTopicDefaultsRequest,
) -> Result<v1::TopicDefaults, v1::Error> {
    refreshed_directory(permit).await?;
    Ok(v1::TopicDefaults { defaults: present_defaults(permit.shared()) })
}

/// Changes defaults.
///
/// 1. The newest catalog yields the topics that will keep fewer records. A dry run ends here, and so does a
///    change that would shorten more topics than the request allows.
/// 2. The audit log gets their names, before any of their records can be deleted.
/// 3. The catalog changes the defaults and the topics in one command. It refuses the command if other topics would
///    keep less by now. The client then repeats its request.
pub(super) async fn change_topic_defaults(
    permit: &Permit,
    request: v1::ChangeTopicDefaultsRequest,
) -> Result<v1::TopicDefaultsChanged, v1::Error> {
    refreshed_directory(permit).await?;
    let before = permit.node().topic_defaults();
    let after = kafka_settings::changed_defaults(&before, &request.settings)?;
    if request.settings.len() > CLUSTER_SETTINGS.len() {
        return Err(v1::Error::invalid_argument("settings", "a setting is named twice"));
    }
    let shortened = permit.node().view_catalog(|catalog| catalog.shortened_by(&after)).unwrap_or_default();
    if let Some(allowed) = request.max_shortened
        && shortened.len() as u64 > allowed
    {
        let count = shortened.len();
        let reason = format!("the number of topics that would keep fewer records is {count}, and may be {allowed}");
        return Err(v1::Error::invalid_argument(MAX_SHORTENED, reason));
    }
    let visible = shortened.iter().filter(|name| permit.caller().may(&Need::Topic(Action::Describe, (*name).clone())));
    let mut answer = v1::TopicDefaultsChanged {
        changed: after != before,
        shortened: visible.take(MAX_LISTED_TOPICS).map(ToString::to_string).collect(),
        shortened_count: shortened.len() as u64,
    };
    if request.dry_run {
        return Ok(answer);
    }

    let command =
        ChangeTopicDefaults { settings: request.settings, shortened_hash: TopicName::stable_hash_of(&shortened) };
    let mut records = Vec::new();
    let outcome = async {
        audit_shortened(permit, &shortened, &mut records).await?;
        change(permit, None, Change::Defaults(command)).await
    };
    let outcome = Box::pin(outcome).await;
    for record in records {
        record.finish(outcome.as_ref().err().cloned());
    }
    answer.changed |= outcome?.changed;
    if !shortened.is_empty() {
        let first = names(&shortened[..shortened.len().min(MAX_LOGGED_TOPICS)]);
        tracing::warn!(topics = shortened.len(), first, "a lower default has shortened the retention of topics");
    }
    Ok(answer)
}

/// Begins the audit records that name the `shortened` topics, and adds them to `records`.
async fn audit_shortened(
    permit: &Permit,
    shortened: &[TopicName],
    records: &mut Vec<AuditedCall>,
) -> Result<(), v1::Error> {
    for topics in shortened.chunks(TOPICS_PER_RECORD) {
        let target = format!("shortens the retention of {}", names(topics));
        let record = permit.caller().audit(target, WithoutAudit::Refused).await?;
        records.extend(record);
    }
    Ok(())
}

fn names(topics: &[TopicName]) -> String {
    let names: Vec<&str> = topics.iter().map(TopicName::as_str).collect();
    names.join(", ")
}
