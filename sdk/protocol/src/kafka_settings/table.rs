//! The topic settings of Kafka 3 and 4, and the settings of brokers that can be changed while the nodes run.
//!
//! A row accepts Kafka's values, except those that promise something which a log would not do.

use super::setting::{DEFAULT, Effect, KafkaSetting, Properties};
use super::values::Values::{self, Boolean, Int, Long, Policies, Ratio, Replicas, Text, Word};
use crate::{BadSetting, LogConfig, TopicName, v1};

/// Name of the brokers' setting that lets a client's first use create a topic.
pub const AUTO_CREATE_TOPICS: &str = "auto.create.topics.enable";
/// Name of the brokers' setting for the partitions of a new topic.
pub const NUM_PARTITIONS: &str = "num.partitions";
/// Names of the brokers' settings that limit the rate at which replicas are copied.
pub const COPY_THROTTLES: [&str; 2] = ["follower.replication.throttled.rate", "leader.replication.throttled.rate"];
/// Name of a topic's limit for batches.
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

pub(super) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
pub(super) const REMOTE_COPY_DISABLE: &str = "remote.log.copy.disable";
pub(super) const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";
pub(super) const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";

const UNLIMITED: &str = "9223372036854775807";
const ANY_SIZE: Values = Int(0, i32::MAX);
/// The default of `log.max_decompressed_bytes`. A topic cannot have a lower limit of its own.
const MAX_DECOMPRESSED_BYTES: i32 = 128 << 20;

const MESSAGE_BYTES: KafkaSetting =
    row(MAX_MESSAGE_BYTES, ANY_SIZE, "1048588").on_brokers("message.max.bytes").sets("max_batch_bytes");
const RETENTION_BYTES: KafkaSetting =
    row("retention.bytes", Long(i64::MIN), "-1").on_brokers("log.retention.bytes").sets("retention_bytes");
const RETENTION_MS: KafkaSetting =
    row("retention.ms", Long(-1), "604800000").on_brokers("log.retention.ms").sets("retention_ms");

/// The topic settings whose default can be changed for the whole cluster.
const FOLLOWED: [KafkaSetting; 3] = [MESSAGE_BYTES, RETENTION_BYTES, RETENTION_MS];

/// All settings of a topic, by name.
pub const TOPIC_SETTINGS: &[KafkaSetting] = &[
    row("cleanup.policy", Policies, "delete").on_brokers("log.cleanup.policy").sets("cleanup_policy"),
    row("compression.gzip.level", Int(-1, 9), "-1").also_on_brokers(),
    row("compression.lz4.level", Int(1, 17), "9").also_on_brokers(),
    row("compression.type", Word(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]), "producer")
        .also_on_brokers(),
    row("compression.zstd.level", Int(-131_072, 22), "3").also_on_brokers(),
    row("delete.retention.ms", Long(0), "86400000")
        .on_brokers("log.cleaner.delete.retention.ms")
        .sets("delete_retention_ms"),
    row("errors.deadletterqueue.group.enable", Boolean, "false"),
    row("file.delete.delay.ms", Long(0), "60000").on_brokers("log.segment.delete.delay.ms"),
    row("flush.messages", Long(1), "1").on_brokers("log.flush.interval.messages"),
    row("flush.ms", Long(0), "0").on_brokers("log.flush.interval.ms"),
    row("follower.replication.throttled.replicas", Replicas, ""),
    row("index.interval.bytes", ANY_SIZE, "4096").on_brokers("log.index.interval.bytes"),
    hidden("internal.segment.bytes", Int(i32::MIN, i32::MAX)),
    row("leader.replication.throttled.replicas", Replicas, ""),
    row("local.retention.bytes", Long(-2), "-2")
        .on_brokers("log.local.retention.bytes")
        .with(Effect::SetsIfTiered("local_retention_bytes")),
    row("local.retention.ms", Long(-2), "-2")
        .on_brokers("log.local.retention.ms")
        .with(Effect::SetsIfTiered("local_retention_ms")),
    row("max.compaction.lag.ms", Long(1), UNLIMITED)
        .on_brokers("log.cleaner.max.compaction.lag.ms")
        .sets("max_compaction_lag_ms"),
    row("max.decompressed.message.bytes", Int(MAX_DECOMPRESSED_BYTES, i32::MAX), "2147483639").also_on_brokers(),
    MESSAGE_BYTES,
    hidden("message.downconversion.enable", Boolean),
    hidden("message.format.version", Text),
    row("message.timestamp.after.max.ms", Long(0), UNLIMITED)
        .on_brokers("log.message.timestamp.after.max.ms")
        .sets("max_timestamp_after_ms"),
    row("message.timestamp.before.max.ms", Long(0), UNLIMITED)
        .on_brokers("log.message.timestamp.before.max.ms")
        .sets("max_timestamp_before_ms"),
    hidden(TIMESTAMP_DIFFERENCE, Long(0)).with(Effect::LimitsTimestamps),
    row("message.timestamp.type", Word(&["CreateTime", "LogAppendTime"]), "CreateTime")
        .on_brokers("log.message.timestamp.type")
        .sets("append_time"),
    row("min.cleanable.dirty.ratio", Ratio, "0.5")
        .on_brokers("log.cleaner.min.cleanable.ratio")
        .sets("min_dirty_ratio"),
    row("min.compaction.lag.ms", Long(0), "0")
        .on_brokers("log.cleaner.min.compaction.lag.ms")
        .sets("min_compaction_lag_ms"),
    row(MIN_INSYNC_REPLICAS, Int(1, i32::MAX), "1").also_on_brokers(),
    row("preallocate", Boolean, "false").on_brokers("log.preallocate"),
    row("remote.copy.lag.bytes", Long(-1), "-1").on_brokers("log.remote.copy.lag.bytes"),
    row("remote.copy.lag.ms", Long(-1), "0").on_brokers("log.remote.copy.lag.ms"),
    row(REMOTE_COPY_DISABLE, Boolean, "false").with(Effect::StopsUploads),
    row("remote.log.delete.on.disable", Boolean, "false"),
    row(REMOTE_STORAGE_ENABLE, Boolean, "false").with(Effect::EnablesTiering),
    RETENTION_BYTES,
    RETENTION_MS,
    row("segment.bytes", Int(14, i32::MAX), "1073741824").on_brokers("log.segment.bytes"),
    row("segment.index.bytes", Int(4, i32::MAX), "10485760").on_brokers("log.index.size.max.bytes"),
    row("segment.jitter.ms", Long(0), "0").on_brokers("log.roll.jitter.ms"),
    row("segment.ms", Long(1), "604800000").on_brokers("log.roll.ms").sets("compaction_wait_ms"),
    row("unclean.leader.election.enable", Boolean, "false").also_on_brokers(),
];

/// The settings of brokers that can be changed, by name. Each holds for the whole cluster.
pub const CLUSTER_SETTINGS: &[KafkaSetting] = &[
    row(AUTO_CREATE_TOPICS, Boolean, "false"),
    hidden(COPY_THROTTLES[0], Long(0)),
    hidden(COPY_THROTTLES[1], Long(0)),
    RETENTION_BYTES.for_brokers(),
    RETENTION_MS.for_brokers(),
    MESSAGE_BYTES.for_brokers(),
    row(NUM_PARTITIONS, Int(1, TopicName::MAX_PARTITIONS.cast_signed()), "1"),
    hidden("replica.alter.log.dirs.io.max.bytes.per.second", Long(0)),
];

/// Returns the row of a setting that is only stored.
const fn row(name: &'static str, values: Values, default: &'static str) -> KafkaSetting {
    KafkaSetting { default: Some(default), ..hidden(name, values) }
}

/// Returns the row of a setting that Kafka 4 does not list: it has removed the setting, or keeps it internal.
const fn hidden(name: &'static str, values: Values) -> KafkaSetting {
    KafkaSetting { name, values, default: None, broker_name: None, effect: Effect::None }
}

impl KafkaSetting {
    const fn on_brokers(self, name: &'static str) -> Self {
        Self { broker_name: Some(name), ..self }
    }

    const fn also_on_brokers(self) -> Self {
        self.on_brokers(self.name)
    }

    const fn sets(self, log_setting: &'static str) -> Self {
        self.with(Effect::Sets(log_setting))
    }

    const fn with(self, effect: Effect) -> Self {
        Self { effect, ..self }
    }

    /// Returns the row of the brokers' setting that has the default of this one.
    const fn for_brokers(self) -> Self {
        Self { name: self.broker_name.expect("the row names a setting of brokers"), broker_name: None, ..self }
    }

    /// Finds a setting of topics.
    ///
    /// # Errors
    /// Fails if neither Kafka 3 nor Kafka 4 has the name.
    pub fn of_topics(name: &str) -> Result<&'static Self, BadSetting> {
        TOPIC_SETTINGS.iter().find(|setting| setting.name == name).ok_or_else(|| {
            let name = name.escape_debug().to_string();
            let reason = format!("{name:.100} is unknown: expected a topic setting of Apache Kafka 3 or 4");
            BadSetting { setting: "properties", reason }
        })
    }

    /// Finds a setting of brokers that can be changed.
    ///
    /// # Errors
    /// Lists the valid names.
    pub fn of_cluster(name: &str) -> Result<&'static Self, BadSetting> {
        CLUSTER_SETTINGS.iter().find(|setting| setting.name == name).ok_or_else(|| {
            let name = name.escape_debug().to_string();
            let names: Vec<&str> = CLUSTER_SETTINGS.iter().map(|setting| setting.name).collect();
            let names = names.join(", ");
            let reason = format!("{name:.100} cannot be changed on running nodes: expected one of {names}");
            BadSetting { setting: "settings", reason }
        })
    }

    /// Returns true if topics can follow the cluster's default for this topic setting.
    pub fn is_followed(&self) -> bool {
        FOLLOWED.iter().any(|followed| followed.name == self.name)
    }

    /// Returns the default of this topic setting, if it is among the changed `defaults` of the cluster.
    pub fn cluster_default<'a>(&self, defaults: &'a Properties) -> Option<&'a str> {
        defaults.get(self.broker_name?).map(String::as_str)
    }
}

/// Returns the topic settings whose default can be changed for the whole cluster.
pub fn followed_settings() -> &'static [KafkaSetting] {
    &FOLLOWED
}

/// Returns the `config` of a topic with these `properties`, after it has followed the cluster's `defaults`.
pub fn with_defaults(mut config: LogConfig, properties: &Properties, defaults: &Properties) -> LogConfig {
    for setting in &FOLLOWED {
        let follows = properties.get(setting.name).is_some_and(|text| text == DEFAULT);
        if follows
            && let Some(text) = setting.cluster_default(defaults).or(setting.default)
            && let Some(counterpart) = setting.counterpart()
        {
            setting.write(text, counterpart, &mut config);
        }
    }
    config
}

/// Returns the cluster's `defaults` with `changes` applied. A change without a value removes its setting.
///
/// # Errors
/// Names the first setting that is unknown, or has an invalid value.
pub fn changed_defaults(defaults: &Properties, changes: &[v1::TopicProperty]) -> Result<Properties, BadSetting> {
    let mut defaults = defaults.clone();
    for v1::TopicProperty { name, value } in changes {
        let setting = KafkaSetting::of_cluster(name)?;
        if let Some(text) = value {
            setting.check(text)?;
            defaults.insert(name.clone(), text.trim().to_owned());
        } else {
            defaults.remove(name);
        }
    }
    Ok(defaults)
}

/// Replaces each name of a log's setting in `message` by the name that Kafka's topics have for it.
pub fn in_kafkas_words(message: &str) -> String {
    let is_separator = |character: char| !character.is_ascii_alphanumeric() && character != '_';
    let mut translated = String::new();
    for piece in message.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let is_named = |setting: &&KafkaSetting| setting.counterpart().is_some_and(|ours| ours.name == word);
        // Only a name with an underscore cannot be an ordinary word.
        match TOPIC_SETTINGS.iter().find(is_named).filter(|_| word.contains('_')) {
            Some(setting) => translated.push_str(&piece.replacen(word, setting.name, 1)),
            None => translated.push_str(piece),
        }
    }
    translated
}
