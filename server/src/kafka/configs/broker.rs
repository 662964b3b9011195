//! The settings that a node shows as a Kafka broker.
//!
//! Only the defaults of topics and the throttles of replication can be changed. A change always applies to the whole
//! cluster, because any node may create the next topic. All other settings are fixed when a node starts.

use quipu_kafka::ErrorCode;
use quipu_kafka::describe_configs::ResponseConfig as Described;
use quipu_protocol::kafka_settings::{AUTO_CREATE_TOPICS, CLUSTER_SETTINGS, KafkaSetting, NUM_PARTITIONS, is_true};
use quipu_protocol::v1;

use super::changes::Changes;
use super::described::{BUILT_IN, SET_AT_START, SET_ON_ALL_BROKERS, STRING, described, synonym, type_of};
use crate::kafka::call::Call;
use crate::kafka::failure::Failure;
use crate::services::{MAX_SHORTENED, present_defaults};

/// The defaults that matter only for the creation of a topic.
#[derive(Clone, Copy)]
pub(in crate::kafka) struct Defaults {
    pub(in crate::kafka) creates_on_first_use: bool,
    pub(in crate::kafka) partitions: u32,
}

impl Defaults {
    /// Returns the present defaults. Values in the node's copy of the catalog override the node's own settings.
    pub(in crate::kafka) fn of(call: &Call) -> Self {
        let defaults = present_defaults(call.shared());
        let value = |name| defaults.iter().find(|default| default.name == name).map(|default| default.value.as_str());
        Self {
            creates_on_first_use: value(AUTO_CREATE_TOPICS).is_some_and(is_true),
            partitions: value(NUM_PARTITIONS).and_then(|text| text.parse().ok()).unwrap_or(1),
        }
    }
}

/// Describes the settings of this node. `name` is the broker's id in the request. An empty `name` selects only the
/// settings that were changed for the whole cluster.
pub(super) async fn describe(call: &Call, name: &str) -> Vec<Described> {
    call.refresh_briefly().await;
    let dynamic = present_defaults(call.shared()).into_iter().filter_map(|default| describe_default(&default));
    let all = dynamic.chain(fixed(call));
    all.filter(|config| !name.is_empty() || config.config_source == SET_ON_ALL_BROKERS).collect()
}

/// Describes a setting that can be changed. If it is, the built-in value follows among its synonyms.
fn describe_default(default: &v1::TopicDefault) -> Option<Described> {
    let setting = KafkaSetting::of_cluster(&default.name).ok()?;
    let source = if default.is_set {
        SET_ON_ALL_BROKERS
    } else if setting.default == Some(default.value.as_str()) {
        BUILT_IN
    } else {
        SET_AT_START
    };
    let mut config = described(setting.name, &default.value, type_of(setting.values), source);
    if source != BUILT_IN {
        config.synonyms.extend(setting.default.map(|value| synonym(setting.name, value, BUILT_IN)));
    }
    Some(config)
}

/// Describes the settings that cannot be changed while the node runs.
fn fixed(call: &Call) -> Vec<Described> {
    let settings = call.settings();
    let node = &call.shared().node;
    let replicas = node.addresses().len().min(3);
    let values: [(&str, &dyn ToString); 12] = [
        ("advertised.listeners", &call.advertised_listeners()),
        ("broker.id", &node.id()),
        ("connections.max.idle.ms", &settings.kafka_idle_timeout_ms),
        ("default.replication.factor", &replicas),
        ("delete.topic.enable", &true),
        ("group.initial.rebalance.delay.ms", &settings.kafka_initial_rebalance_delay_ms),
        ("group.min.session.timeout.ms", &settings.kafka_min_session_timeout_ms),
        ("log.cleanup.policy", &"delete"),
        ("log.message.timestamp.type", &"CreateTime"),
        ("min.insync.replicas", &(replicas / 2 + 1)),
        ("node.id", &node.id()),
        ("offsets.retention.minutes", &(settings.kafka_offsets_retention_ms / 60_000)),
    ];
    values
        .map(|(name, value)| Described { read_only: true, ..described(name, value.to_string(), STRING, SET_AT_START) })
        .into()
}

/// Sets the `requested` settings, and resets the others.
///
/// In Kafka, a request that names one broker leaves the defaults of the cluster alone. So it resets only the throttles,
/// which have no default. A reset of the retention could delete records of all topics.
pub(super) async fn replace_all(call: &Call, name: &str, requested: Changes, dry_run: bool) -> Result<(), Failure> {
    let reset = CLUSTER_SETTINGS.iter().filter(|setting| name.is_empty() || setting.default.is_none());
    let changes = reset.map(|setting| (setting.name.to_owned(), None)).chain(requested).collect();
    alter(call, name, changes, dry_run).await
}

/// Changes settings of the whole cluster. A dry run checks the values and the permission.
///
/// A request with the `name` of one broker must not shorten any retention. Its sender expects that the default of the
/// cluster stays, and that the other brokers keep their records.
pub(super) async fn alter(call: &Call, name: &str, changes: Changes, dry_run: bool) -> Result<(), Failure> {
    let max_shortened = (!name.is_empty()).then_some(0);
    let settings = changes.into_iter().map(|(name, value)| v1::TopicProperty { name, value }).collect();
    let request = v1::ChangeTopicDefaultsRequest { settings, dry_run, max_shortened };
    let changed = Box::pin(call.services.change_topic_defaults(call.sender.clone(), request)).await;
    changed.map(drop).map_err(failure_of)
}

fn failure_of(error: v1::Error) -> Failure {
    if matches!(&error.kind, Some(v1::error::Kind::InvalidArgument(invalid)) if invalid.field == MAX_SHORTENED) {
        let message = "all brokers share their settings, so that this would delete records on each of them: \
            change the default of the cluster instead, with --entity-default";
        return Failure::new(ErrorCode::INVALID_CONFIG, message);
    }
    Failure::of_operation(error)
}
