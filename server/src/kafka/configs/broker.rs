//! The settings that a node shows as a Kafka broker.
//!
//! Only the defaults of new topics can be changed. A change always applies to the whole cluster, because any node may
//! create the next topic. All other settings are fixed when a node starts.

use quipu_kafka::ErrorCode;
use quipu_protocol::{BadSetting, LogConfig, TopicName, v1};

use super::{Changes, Described, SET_AT_START, SET_ON_ALL_BROKERS, STRING, described};
use crate::config::Settings;
use crate::kafka::call::Call;
use crate::kafka::failure::Failure;

/// Size of a batch's offset and length fields. Kafka's default `message.max.bytes` is 1 MiB plus these bytes.
const BATCH_OVERHEAD_BYTES: u64 = 12;

/// The defaults of the topics that Kafka's clients create.
#[derive(Clone, Copy)]
pub(in crate::kafka) struct Defaults {
    pub(in crate::kafka) creates_on_first_use: bool,
    pub(in crate::kafka) partitions: u32,
    pub(in crate::kafka) config: LogConfig,
}

/// A broker setting that can be changed while the nodes run, with the functions that read and write it as text.
struct Dynamic {
    name: &'static str,
    get: fn(&Defaults) -> String,
    set: fn(&mut Defaults, &str, &Settings) -> Result<(), InvalidValue>,
}

/// The reason why a text is not a valid value of a [`Dynamic`] setting.
#[derive(Debug, thiserror::Error)]
enum InvalidValue {
    #[error("expected true or false")]
    NoSwitch,
    #[error("expected a number from 1 to {max}")]
    NoCount { max: u64 },
    #[error("expected a number from 0, or -1 for unlimited")]
    NoLimit,
    #[error(transparent)]
    OfLog(#[from] BadSetting),
}

const DYNAMIC: [Dynamic; 5] = [
    Dynamic {
        name: "auto.create.topics.enable",
        get: |defaults| defaults.creates_on_first_use.to_string(),
        set: |defaults, text, _| {
            defaults.creates_on_first_use = text.parse::<bool>().map_err(|_| InvalidValue::NoSwitch)?;
            Ok(())
        },
    },
    Dynamic {
        name: "log.retention.bytes",
        get: |defaults| defaults.config.retention_bytes.map_or(-1, u64::cast_signed).to_string(),
        set: |defaults, text, _| defaults.set_as_on_topic("retention.bytes", text),
    },
    Dynamic {
        name: "log.retention.ms",
        get: |defaults| defaults.config.retention_ms.map_or(-1, u64::cast_signed).to_string(),
        set: |defaults, text, _| defaults.set_as_on_topic("retention.ms", text),
    },
    Dynamic {
        name: "message.max.bytes",
        get: |defaults| defaults.config.max_batch_bytes.unwrap_or_default().to_string(),
        set: |defaults, text, settings| {
            parse_count(text, settings.largest_max_batch_bytes)?;
            defaults.set_as_on_topic("max.message.bytes", text)
        },
    },
    Dynamic {
        name: "num.partitions",
        get: |defaults| defaults.partitions.to_string(),
        set: |defaults, text, _| {
            defaults.partitions = parse_count(text, TopicName::MAX_PARTITIONS.into())?;
            Ok(())
        },
    },
];

/// Parses a number from 1 to `max`.
fn parse_count(text: &str, max: u64) -> Result<u32, InvalidValue> {
    match text.parse::<u32>() {
        Ok(number) if (1..=max).contains(&u64::from(number)) => Ok(number),
        _ => Err(InvalidValue::NoCount { max }),
    }
}

impl Defaults {
    /// Returns the present defaults. Values in the node's copy of the catalog override the node's own settings.
    pub(in crate::kafka) fn of(call: &Call) -> Self {
        let settings = call.settings();
        let changed = call.shared().node.topic_defaults();
        let max_batch_bytes = (settings.max_batch_bytes + BATCH_OVERHEAD_BYTES).min(settings.largest_max_batch_bytes);
        let mut defaults = Self {
            creates_on_first_use: settings.kafka_auto_create_topics == 1,
            partitions: settings.kafka_default_partitions.try_into().unwrap_or(u32::MAX),
            config: LogConfig {
                max_batch_bytes: max_batch_bytes.try_into().ok(),
                retention_ms: Some(settings.kafka_retention_ms).filter(|ms| *ms > 0),
                ..LogConfig::default()
            },
        };
        for setting in &DYNAMIC {
            let Some(text) = changed.get(setting.name) else { continue };
            // The value was valid when it was stored, but this node's limit for it may be lower now. In that case the
            // node keeps its own default.
            let _ = (setting.set)(&mut defaults, text, settings);
        }
        defaults
    }

    /// Changes the default of the topic setting `name`, by the rules for a topic's own value.
    fn set_as_on_topic(&mut self, name: &str, text: &str) -> Result<(), InvalidValue> {
        let changes = [(name.to_owned(), Some(text.to_owned()))].into();
        let (change, _) = super::parse(&self.config, changes).map_err(|_| InvalidValue::NoLimit)?;
        self.config = change.applied_to(self.config)?;
        Ok(())
    }
}

/// Describes the settings of this node. `name` is the broker's id in the request. An empty `name` selects only the
/// settings that were changed for the whole cluster.
pub(super) async fn describe(call: &Call, name: &str) -> Vec<Described> {
    call.refresh_briefly().await;
    let defaults = Defaults::of(call);
    let changed = call.shared().node.topic_defaults();
    let source = |name| if changed.contains_key(name) { SET_ON_ALL_BROKERS } else { SET_AT_START };
    let dynamic =
        DYNAMIC.map(|setting| described(setting.name, (setting.get)(&defaults), STRING, source(setting.name)));
    let all = dynamic.into_iter().chain(fixed(call).await);
    all.filter(|config| !name.is_empty() || config.config_source == SET_ON_ALL_BROKERS).collect()
}

/// Describes the settings that cannot be changed while the node runs.
async fn fixed(call: &Call) -> Vec<Described> {
    let mut locations = call.directory.locate(&Default::default()).await;
    let address = locations.brokers.remove(&call.shared().node_id).map(|broker| broker.address);
    let scheme = if call.shared().security.is_some() { "SASL_SSL" } else { "PLAINTEXT" };
    let settings = call.settings();
    let node = &call.shared().node;
    let replicas = node.addresses().len().min(3);
    let values: [(&str, &dyn ToString); 12] = [
        ("advertised.listeners", &format!("{scheme}://{}", address.unwrap_or_default())),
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

/// Returns the changes that reset each setting to its value at the node's start.
pub(super) fn resets() -> impl Iterator<Item = (String, Option<String>)> {
    DYNAMIC.iter().map(|setting| (setting.name.to_owned(), None))
}

/// Changes the defaults of the whole cluster. A dry run checks the values and the permission.
pub(super) async fn alter(call: &Call, changes: Changes, dry_run: bool) -> Result<(), Failure> {
    let mut defaults = Defaults::of(call);
    let mut settings = Vec::new();
    for (name, text) in changes {
        let setting = dynamic_setting(&name)?;
        let mut value = None;
        if let Some(text) = text {
            if let Err(reason) = (setting.set)(&mut defaults, text.trim(), call.settings()) {
                return Err(Failure::new(ErrorCode::INVALID_CONFIG, format!("{name:.100}={text:.100}: {reason}")));
            }
            value = Some((setting.get)(&defaults));
        }
        settings.push(v1::TopicProperty { name, value });
    }

    // A dry run sends an empty change, so that its permission is checked too.
    if dry_run {
        settings.clear();
    }
    let changed = Box::pin(call.services.change_topic_defaults(call.sender.clone(), settings)).await;
    changed.map_err(|error| {
        Failure::of_change(error)
            .replacing(ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
    })
}

/// Finds the changeable setting `name`. The error lists the valid names.
fn dynamic_setting(name: &str) -> Result<&'static Dynamic, Failure> {
    DYNAMIC.iter().find(|setting| setting.name == name).ok_or_else(|| {
        let names = DYNAMIC.map(|setting| setting.name).join(", ");
        let message = format!("{name:.100} cannot be changed on running nodes: expected one of {names}");
        Failure::new(ErrorCode::INVALID_CONFIG, message)
    })
}
