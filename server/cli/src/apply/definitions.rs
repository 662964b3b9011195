//! Logs, topics and users, as a cluster has them or as a file wants them.

use std::collections::BTreeMap;
use std::str::FromStr;

use quipu_admin::failure::Failure;
use quipu_sdk::{
    AccessError, Client, LOG_SETTINGS, LogConfig, LogId, LogName, LogSummary, NameError, Permission, Quota, Quotas,
    TopicConfig, TopicName, UserName,
};
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use crate::partitions::is_denied;

/// The ids of a file are 0.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Definitions {
    pub(super) logs: BTreeMap<LogName, (LogId, LogConfig)>,
    pub(super) topics: BTreeMap<TopicName, (LogId, TopicConfig)>,
    pub(super) users: BTreeMap<UserName, (Quotas, Vec<Permission>)>,
    /// True for a cluster without TLS, and for a user who is no administrator.
    pub(super) hides_users: bool,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    logs: BTreeMap<String, Table>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    topics: BTreeMap<String, Table>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    users: BTreeMap<String, Table>,
}

impl Definitions {
    /// Reads the definitions of a cluster. `config_of` takes that of a log.
    pub(super) async fn of_cluster(client: &Client, config_of: fn(&LogSummary) -> LogConfig) -> Result<Self, Failure> {
        // Listed first, so that the partitions of a new topic are not taken for logs.
        let logs = client.list_logs().await?.into_iter().filter(|log| !log.name.is_audit());
        let mut found =
            Self { logs: logs.map(|log| (log.name.clone(), (log.id, config_of(&log)))).collect(), ..Self::default() };
        for topic in client.list_topics().await?.into_iter().filter(|topic| !topic.is_plain_log) {
            let mut config = topic.config;
            for number in 0..topic.partitions {
                if let Some((_, of_partition)) = found.logs.remove(&topic.name.partition(number)) {
                    config.replicas = of_partition.replicas;
                }
            }
            let definition = TopicConfig::new(topic.partitions).config(config).properties(topic.properties);
            found.topics.insert(topic.name, (topic.id, definition));
        }
        if client.status().await?.nodes.iter().all(|node| node.security.is_none()) {
            return Ok(Self { hides_users: true, ..found });
        }
        match client.access().users().await {
            Ok(users) => {
                found.users = users.into_iter().map(|user| (user.name, (user.quotas, user.permissions))).collect();
            }
            Err(AccessError::Request(error)) if is_denied(&error) => {
                crate::report("users are left out: they need an administrator");
                found.hides_users = true;
            }
            Err(error) => return Err(Failure::from_access_query(error)),
        }
        Ok(found)
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let File { logs, topics, users } = toml::from_str(text).map_err(|error| error.to_string())?;
        Ok(Self {
            logs: section("logs", logs, |table| Ok((LogId::default(), config(&table)?)))?,
            topics: section("topics", topics, |table| Ok((LogId::default(), topic(table)?)))?,
            users: section("users", users, user)?,
            hides_users: false,
        })
    }

    pub(super) fn to_toml(&self) -> String {
        let mut file = File {
            logs: self.logs.iter().map(|(name, (_, config))| (name.to_string(), settings(config))).collect(),
            ..File::default()
        };
        for (name, (_, topic)) in &self.topics {
            let table = file.topics.entry(name.to_string()).or_insert(settings(&topic.config));
            table.insert("partitions".to_owned(), topic.partitions.into());
            if !topic.properties.is_empty() {
                table.insert("properties".to_owned(), topic.properties.clone().into());
            }
        }
        for (name, (quotas, permissions)) in &self.users {
            let set = Quota::ALL
                .iter()
                .filter_map(|quota| Some((quota.name().to_owned(), value(quota_text(quotas.get(*quota)?)))));
            let permissions: Vec<String> =
                permissions.iter().map(|permission| format!("{} {}", permission.action, permission.pattern)).collect();
            file.users.insert(name.to_string(), set.chain([("permissions".to_owned(), permissions.into())]).collect());
        }
        toml::to_string(&file).expect("it consists of tables")
    }
}

pub(super) fn quota_text(limit: u64) -> String {
    if limit == Quotas::UNLIMITED { "unlimited".to_owned() } else { limit.to_string() }
}

fn section<N: FromStr<Err = NameError> + Ord, T>(
    kind: &str,
    tables: BTreeMap<String, Table>,
    parse: fn(Table) -> Result<T, String>,
) -> Result<BTreeMap<N, T>, String> {
    let entry = |(name, table): (String, Table)| {
        let entry = name.parse::<N>().map_err(|error| error.to_string()).and_then(|name| Ok((name, parse(table)?)));
        entry.map_err(|reason| format!("[{kind}.{name:?}] {reason}"))
    };
    tables.into_iter().map(entry).collect()
}

fn config(table: &Table) -> Result<LogConfig, String> {
    let mut config = LogConfig::default();
    for (key, value) in table {
        let hint = if value.is_table() {
            "put a name with a dot in quotes"
        } else {
            "expected a flag of quipu log create, with _ for -"
        };
        let setting = LOG_SETTINGS
            .iter()
            .find(|setting| setting.has_flag() && setting.name == key)
            .ok_or_else(|| format!("unknown setting {key:?}: {hint}"))?;
        setting.set(&mut config, setting.parse(&text(value)).map_err(|reason| format!("{key} = {value}: {reason}"))?);
    }
    config.check().and_then(|()| config.check_relations()).map_err(|error| error.to_string())?;
    Ok(config)
}

fn topic(mut table: Table) -> Result<TopicConfig, String> {
    let most = TopicName::MAX_PARTITIONS;
    let partitions =
        table.remove("partitions").and_then(|count| count.try_into().ok()).filter(|count| (1..=most).contains(count));
    let properties: Table = table
        .remove("properties")
        .map_or_else(|| Ok(Table::new()), Value::try_into)
        .map_err(|error| format!("properties: {error}"))?;
    Ok(TopicConfig::new(partitions.ok_or_else(|| format!("expected partitions from 1 to {most}"))?)
        .config(config(&table)?)
        .properties(properties.into_iter().map(|(key, value)| (key, text(&value))).collect()))
}

fn user(mut table: Table) -> Result<(Quotas, Vec<Permission>), String> {
    let listed: Vec<String> = table
        .remove("permissions")
        .and_then(|list| list.try_into().ok())
        .ok_or(r#"expected permissions = ["ACTION PATTERN", …]"#)?;
    let permission = |text: &String| {
        let (action, pattern) = text.split_once(' ').unwrap_or((text, ""));
        let parts = quipu_protocol::v1::Permission { action: action.to_owned(), pattern: pattern.trim().to_owned() };
        parts.parse().map_err(|error| format!("permission {text:?}: {error}"))
    };
    let mut quotas = Quotas::default();
    for (key, value) in &table {
        let names = || Quota::ALL.iter().map(|quota| quota.name()).collect::<Vec<_>>().join(", ");
        let quota = Quota::ALL
            .iter()
            .find(|quota| quota.name() == key)
            .ok_or_else(|| format!("unknown quota {key:?}: expected {}", names()))?;
        let limit = if text(value) == "unlimited" {
            Some(Quotas::UNLIMITED)
        } else {
            text(value).parse().ok().filter(|limit| *limit > 0)
        };
        quotas.set(
            *quota,
            Some(limit.ok_or_else(|| format!("{key} = {value}: expected a number from 1, or \"unlimited\""))?),
        );
    }
    Ok((quotas, listed.iter().map(permission).collect::<Result<_, _>>()?))
}

fn settings(config: &LogConfig) -> Table {
    config
        .settings()
        .filter(|(setting, _)| setting.has_flag())
        .map(|(setting, number)| (setting.name.to_owned(), value(setting.text(number))))
        .collect()
}

/// A number beyond TOML's range stays a text.
fn value(text: String) -> Value {
    text.parse().map_or(Value::String(text), Value::Integer)
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
