//! Logs, topics and users, as a cluster has them or as a file wants them.

use std::collections::BTreeMap;
use std::str::FromStr;

use quipu_admin::failure::Failure;
use quipu_sdk::{
    AccessError, Client, LOG_SETTINGS, LogConfig, LogId, LogName, LogSummary, NameError, Permission, Quota, Quotas,
    TopicConfig, TopicDefault, TopicName, UserName,
};
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::error::{FileError, TableError};
use crate::partitions::is_denied;
use crate::topic::property::without_unit;
use crate::user::quota::parse_limit;

/// Values of defaults, by the names of Kafka's broker settings.
pub(super) type TopicDefaults = BTreeMap<String, String>;

/// The logs, topics and users of a cluster or of a file. In a file, all ids are 0.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Definitions {
    pub(super) logs: BTreeMap<LogName, (LogId, LogConfig)>,
    pub(super) topics: BTreeMap<TopicName, (LogId, TopicConfig)>,
    /// The permissions that hold for all users have the name `*`, and no quotas.
    pub(super) users: BTreeMap<UserName, (Quotas, Vec<Permission>)>,
    /// The default quotas; `None` for a file that does not mention them, and for a cluster that has none.
    pub(super) default_quotas: Option<Quotas>,
    /// True if the users could not be listed, because the cluster has no TLS or the caller is not an administrator.
    pub(super) hides_users: bool,
    /// The defaults of topics that are set; `None` for a file that does not mention them, and for a cluster that has none.
    pub(super) topic_defaults: Option<TopicDefaults>,
}

/// The TOML file, with one unchecked table for each log, topic and user.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    logs: BTreeMap<String, Table>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    topics: BTreeMap<String, Table>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    users: BTreeMap<String, Table>,
    #[serde(skip_serializing_if = "Option::is_none")]
    default_quotas: Option<Table>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic_defaults: Option<Table>,
}

impl Definitions {
    /// Reads the definitions of a cluster. `config_of` extracts the configuration from the summary of a log.
    pub(super) async fn of_cluster(client: &Client, config_of: fn(&LogSummary) -> LogConfig) -> Result<Self, Failure> {
        // The logs are listed first, so that the partitions of a new topic are not taken for logs.
        let logs = client.list_logs().await?.into_iter().filter(|log| !log.name.is_audit());
        let mut found =
            Self { logs: logs.map(|log| (log.name.clone(), (log.id, config_of(&log)))).collect(), ..Self::default() };
        for topic in client.list_topics().await?.into_iter().filter(|topic| !topic.is_plain_log) {
            // Partitions are also listed as logs. Remove them there, and take the largest number of replicas from them.
            let mut config = topic.config;
            config.replicas = None;
            for number in 0..topic.partitions {
                if let Some((_, partition_config)) = found.logs.remove(&topic.name.partition(number)) {
                    config.replicas = config.replicas.max(partition_config.replicas);
                }
            }
            let definition = TopicConfig::new(topic.partitions).config(config).properties(topic.properties);
            found.topics.insert(topic.name, (topic.id, definition));
        }
        let set = client.topic_defaults().await?.into_iter().filter(|default| default.is_set);
        let set: TopicDefaults = set.map(|default| (default.name, default.value)).collect();
        found.topic_defaults = (!set.is_empty()).then_some(set);
        let status = client.status().await?;
        let has_tls = status.nodes.iter().any(|node| node.security.is_some());
        if !has_tls {
            return Ok(Self { hides_users: true, ..found });
        }
        match client.access().users().await {
            Ok(users) => {
                let defaults = client.access().default_quotas().await.map_err(Failure::from_access_query)?;
                found.default_quotas = (defaults != Quotas::default()).then_some(defaults);
                found.users = users.into_iter().map(|user| (user.name, (user.quotas, user.permissions))).collect();
                let of_everyone =
                    client.access().permissions_of_everyone().await.map_err(Failure::from_access_query)?;
                if !of_everyone.is_empty() {
                    found.users.insert(UserName::everyone(), (Quotas::default(), of_everyone));
                }
            }
            Err(AccessError::Request(error)) if is_denied(&error) => {
                crate::report("users are left out: they need an administrator");
                found.hides_users = true;
            }
            Err(error) => return Err(Failure::from_access_query(error)),
        }
        Ok(found)
    }

    /// Parses the text of a file, and checks each of its tables.
    pub(super) fn parse(text: &str) -> Result<Self, FileError> {
        let File { logs, topics, mut users, default_quotas, topic_defaults } = toml::from_str(text)?;
        let everyone = UserName::everyone();
        let of_everyone = users.remove(everyone.as_str());
        let mut users = section("users", users, user)?;
        if let Some(table) = of_everyone {
            let invalid = |reason| FileError::Table { section: "users", name: everyone.to_string(), reason };
            let (quotas, permissions) = user(table).map_err(invalid)?;
            if quotas != Quotas::default() {
                return Err(invalid(TableError::QuotaOfEveryone));
            }
            users.insert(everyone, (quotas, permissions));
        }
        Ok(Self {
            logs: section("logs", logs, |table| Ok((LogId::default(), config(&table)?)))?,
            topics: section("topics", topics, |table| Ok((LogId::default(), topic(table)?)))?,
            users,
            default_quotas: default_quotas.as_ref().map(quotas).transpose().map_err(FileError::DefaultQuotas)?,
            hides_users: false,
            topic_defaults: topic_defaults.map(defaults_of_topics).transpose().map_err(FileError::TopicDefaults)?,
        })
    }

    /// Returns the definitions as the text of a file.
    pub(super) fn to_toml(&self) -> String {
        let mut file = File {
            logs: self.logs.iter().map(|(name, (_, config))| (name.to_string(), settings(config))).collect(),
            default_quotas: self.default_quotas.as_ref().map(quota_table),
            topic_defaults: self.topic_defaults.as_ref().map(table_of_texts),
            ..File::default()
        };
        for (name, (_, topic)) in &self.topics {
            let table = file.topics.entry(name.to_string()).or_insert(settings(&topic.config_beside_properties()));
            table.insert("partitions".to_owned(), topic.partitions.into());
            if !topic.properties.is_empty() {
                table.insert("properties".to_owned(), topic.properties.clone().into());
            }
        }
        for (name, (quotas, permissions)) in &self.users {
            let mut table = quota_table(quotas);
            let permissions: Vec<String> = permissions.iter().map(Permission::to_line).collect();
            table.insert("permissions".to_owned(), permissions.into());
            file.users.insert(name.to_string(), table);
        }
        toml::to_string(&file).expect("it consists of tables")
    }
}

/// Returns a table with the quotas that are set.
fn quota_table(quotas: &Quotas) -> Table {
    let mut table = Table::new();
    for quota in Quota::ALL {
        if let Some(limit) = quotas.get(*quota) {
            table.insert(quota.name().to_owned(), value(quota_text(limit)));
        }
    }
    table
}

pub(super) fn quota_text(limit: u64) -> String {
    if limit == Quotas::UNLIMITED { "unlimited".to_owned() } else { limit.to_string() }
}

/// Parses the name and the content of each of the `tables` in a `section` of the file.
fn section<N: FromStr<Err = NameError> + Ord, T>(
    section: &'static str,
    tables: BTreeMap<String, Table>,
    parse: fn(Table) -> Result<T, TableError>,
) -> Result<BTreeMap<N, T>, FileError> {
    let mut definitions = BTreeMap::new();
    for (name, table) in tables {
        let invalid = |reason| FileError::Table { section, name: name.clone(), reason };
        let parsed_name = name.parse::<N>().map_err(TableError::Name).map_err(invalid)?;
        let definition = parse(table).map_err(invalid)?;
        definitions.insert(parsed_name, definition);
    }
    Ok(definitions)
}

/// Parses the table of a log, in which each key is a setting.
fn config(table: &Table) -> Result<LogConfig, TableError> {
    let mut config = LogConfig::default();
    for (key, value) in table {
        let setting = match LOG_SETTINGS.iter().find(|setting| setting.has_flag() && setting.name == key) {
            Some(setting) => setting,
            // TOML reads `[logs.a.b]` as a table `b` in the log `a`.
            None if value.is_table() => return Err(TableError::NestedTable(key.clone())),
            None => return Err(TableError::UnknownSetting(key.clone())),
        };
        let number = setting.parse(&text(value)).map_err(|reason| TableError::of_value(key, value, reason))?;
        setting.set(&mut config, number);
    }
    config.check()?;
    config.check_relations()?;
    Ok(config)
}

/// Parses the table of a topic.
fn topic(mut table: Table) -> Result<TopicConfig, TableError> {
    let partitions: Option<u32> = table.remove("partitions").and_then(|count| count.try_into().ok());
    let properties: Table = match table.remove("properties") {
        Some(properties) => properties.try_into().map_err(|error| TableError::Properties(Box::new(error)))?,
        None => Table::new(),
    };
    let properties = kafka_settings(properties)?;
    // All other keys are settings of the partitions.
    let config = config(&table)?;
    let Some(partitions @ 1..=TopicName::MAX_PARTITIONS) = partitions else { return Err(TableError::Partitions) };
    Ok(TopicConfig::new(partitions).config(config).properties(properties))
}

/// Parses the table of the defaults of topics.
fn defaults_of_topics(table: Table) -> Result<TopicDefaults, TableError> {
    let defaults = kafka_settings(table)?;
    for (name, value) in &defaults {
        TopicDefault::check(name, value)?;
    }
    Ok(defaults)
}

/// Converts the values of a `table` with Kafka's settings to their texts.
fn kafka_settings(table: Table) -> Result<BTreeMap<String, String>, TableError> {
    let setting = |(key, value): (String, Value)| match without_unit(&key, &text(&value)) {
        Ok(text) => Ok((key, text)),
        Err(reason) => Err(TableError::of_value(&key, &value, reason)),
    };
    table.into_iter().map(setting).collect()
}

fn table_of_texts(texts: &BTreeMap<String, String>) -> Table {
    texts.iter().map(|(name, text)| (name.clone(), Value::String(text.clone()))).collect()
}

/// Parses the table of a user.
fn user(mut table: Table) -> Result<(Quotas, Vec<Permission>), TableError> {
    let listed: Option<Vec<String>> = table.remove("permissions").and_then(|list| list.try_into().ok());
    let listed = listed.ok_or(TableError::NoPermissions)?;
    // All other keys are quotas.
    let quotas = quotas(&table)?;
    let mut permissions = Vec::new();
    for text in listed {
        match text.parse::<Permission>() {
            Ok(permission) => permissions.push(permission),
            Err(error) => return Err(TableError::Permission { text, reason: error.to_string() }),
        }
    }
    Ok((quotas, permissions))
}

/// Parses a table in which each key is a quota.
fn quotas(table: &Table) -> Result<Quotas, TableError> {
    let mut quotas = Quotas::default();
    for (key, value) in table {
        let Some(quota) = Quota::ALL.iter().find(|quota| quota.name() == key) else {
            let names: Vec<&str> = Quota::ALL.iter().map(|quota| quota.name()).collect();
            return Err(TableError::UnknownQuota { key: key.clone(), expected: names.join(", ") });
        };
        let limit = parse_limit(*quota, &text(value)).map_err(|reason| TableError::of_value(key, value, reason))?;
        quotas.set(*quota, Some(limit));
    }
    Ok(quotas)
}

/// Returns the table of a log with `config`.
fn settings(config: &LogConfig) -> Table {
    config
        .settings()
        .filter(|(setting, _)| setting.has_flag())
        .map(|(setting, number)| (setting.name.to_owned(), value(setting.text(number))))
        .collect()
}

/// Converts `text` to a TOML integer if it is one, and to a string otherwise. A number beyond TOML's range also becomes
/// a string.
fn value(text: String) -> Value {
    text.parse().map_or(Value::String(text), Value::Integer)
}

/// Returns `value` as it would be written in a flag: a string without its quotes.
fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
