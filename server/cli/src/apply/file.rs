//! The TOML form of definitions.

use std::collections::BTreeMap;
use std::str::FromStr;

use quipu_sdk::{
    Effect, LOG_SETTINGS, LogConfig, LogId, NameError, Permission, PlacementPolicy, Quota, Quotas, TopicConfig,
    TopicDefault, TopicName, UserName, units,
};
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::definitions::{AuditSettings, Definitions, Kind, POLICY_RULES, TopicDefaults, quota_text};
use super::error::{FileError, TableError};
use crate::policy::{OFF, parse_rate};
use crate::topic::property::without_unit;
use crate::user::quota::parse_limit;

/// The first line of an export. A file that was cut off is often valid TOML, so a text with this line needs
/// [`LAST_LINE`] too.
const FIRST_LINE: &str = "# Written by quipu export.";
const LAST_LINE: &str = "# End of the export.";

/// The only key of `[audit]`.
const AUDIT_RETENTION: &str = "retention_ms";

/// A section with one unchecked table for each name.
type Tables = BTreeMap<String, Table>;

/// The TOML file. A section that is `None` is missing, which is not the same as an empty one.
#[derive(Default, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    partial: Option<bool>,
    node_policy: Option<Table>,
    audit: Option<Table>,
    topic_defaults: Option<Table>,
    default_quotas: Option<Table>,
    logs: Option<Tables>,
    topics: Option<Tables>,
    users: Option<Tables>,
}

impl Definitions {
    /// Parses the text of a file, and checks each of its tables.
    pub(super) fn parse(text: &str) -> Result<Self, FileError> {
        let has_line = |expected: &str| text.lines().any(|line| line.trim() == expected);
        if has_line(FIRST_LINE) && !has_line(LAST_LINE) {
            return Err(FileError::CutOff { last_line: LAST_LINE });
        }
        let file: File = toml::from_str(text)?;
        if file == File::default() {
            return Err(FileError::Empty);
        }

        let mut definitions = Self { is_partial: file.partial == Some(true), ..Self::default() };
        definitions.node_policy = single("node_policy", file.node_policy, node_policy)?;
        definitions.audit = single("audit", file.audit, audit)?;
        definitions.topic_defaults = single("topic_defaults", file.topic_defaults, defaults_of_topics)?;
        definitions.default_quotas = single("default_quotas", file.default_quotas, |table| quotas(&table))?;
        if let Some(tables) = file.logs {
            definitions.listed.insert(Kind::Logs);
            definitions.logs = section("logs", tables, |table| Ok((LogId::default(), config(&table)?)))?;
        }
        if let Some(tables) = file.topics {
            definitions.listed.insert(Kind::Topics);
            definitions.topics = section("topics", tables, |table| Ok((LogId::default(), topic(table)?)))?;
        }
        if let Some(tables) = file.users {
            definitions.listed.insert(Kind::Users);
            definitions.users = users(tables)?;
        }
        Ok(definitions)
    }

    /// Returns the definitions as the text of a file.
    pub(super) fn to_toml(&self) -> String {
        let logs = self.logs.iter().map(|(name, (_, config))| (name.to_string(), settings(config)));
        let topics = self.topics.iter().map(|(name, (_, topic))| (name.to_string(), topic_table(topic)));
        let users =
            self.users.iter().map(|(name, (quotas, permissions))| (name.to_string(), user_table(quotas, permissions)));
        let file = File {
            partial: self.is_partial.then_some(true),
            node_policy: self.node_policy.as_ref().map(policy_table),
            audit: self.audit.map(audit_table),
            topic_defaults: self.topic_defaults.as_ref().map(table_of_texts),
            default_quotas: self.default_quotas.as_ref().map(quota_table),
            logs: self.listed.contains(&Kind::Logs).then(|| logs.collect()),
            topics: self.listed.contains(&Kind::Topics).then(|| topics.collect()),
            users: self.listed.contains(&Kind::Users).then(|| users.collect()),
        };
        let tables = toml::to_string(&file).expect("it consists of tables");
        format!("{FIRST_LINE}\n\n{tables}\n{LAST_LINE}\n")
    }
}

fn topic_table(topic: &TopicConfig) -> Table {
    let mut table = settings(&topic.config_beside_properties());
    table.insert("partitions".to_owned(), topic.partitions.into());
    if !topic.properties.is_empty() {
        table.insert("properties".to_owned(), topic.properties.clone().into());
    }
    table
}

fn user_table(quotas: &Quotas, permissions: &[Permission]) -> Table {
    let mut table = quota_table(quotas);
    let permissions: Vec<String> = permissions.iter().map(Permission::to_line).collect();
    table.insert("permissions".to_owned(), permissions.into());
    table
}

fn policy_table(policy: &PlacementPolicy) -> Table {
    POLICY_RULES.iter().map(|rule| (rule.name.to_owned(), value(rule.text(policy)))).collect()
}

fn audit_table(audit: AuditSettings) -> Table {
    Table::from_iter([(AUDIT_RETENTION.to_owned(), value(audit.retention_text()))])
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

/// Parses a `section` that is one table, if the file has it.
fn single<T>(
    section: &'static str,
    table: Option<Table>,
    parse: fn(Table) -> Result<T, TableError>,
) -> Result<Option<T>, FileError> {
    table.map(parse).transpose().map_err(|reason| FileError::Section { section, reason })
}

/// Parses the name and the content of each of the `tables` in a `section` of the file.
fn section<N: FromStr<Err = NameError> + Ord, T>(
    section: &'static str,
    tables: Tables,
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

/// Parses the table of the node policy. A rule that it omits has the value of a new cluster.
fn node_policy(table: Table) -> Result<PlacementPolicy, TableError> {
    let mut policy = PlacementPolicy::of_new_cluster();
    for (key, value) in &table {
        let Some(rule) = POLICY_RULES.iter().find(|rule| rule.name == key) else {
            let expected = POLICY_RULES.map(|rule| rule.name).join(", ");
            return Err(TableError::UnknownKey { key: key.clone(), expected });
        };
        let text = text(value);
        let number = if text == OFF {
            0
        } else if key.ends_with("_ms") {
            units::parse_milliseconds(&text).map_err(|reason| TableError::of_value(key, value, reason))?
        } else {
            parse_rate(&text).map_err(|reason| TableError::of_value(key, value, reason))?
        };
        policy = (rule.set)(policy, number);
    }
    policy.check()?;
    Ok(policy)
}

/// Parses the table of the audit log.
fn audit(table: Table) -> Result<AuditSettings, TableError> {
    if let Some(key) = table.keys().find(|key| *key != AUDIT_RETENTION) {
        return Err(TableError::UnknownKey { key: key.clone(), expected: AUDIT_RETENTION.to_owned() });
    }
    if table.is_empty() {
        return Ok(AuditSettings::default());
    }
    match config(&table)?.retention_ms {
        Some(ms) if ms < LogConfig::MIN_AUDIT_RETENTION_MS => Err(TableError::ShortAuditRetention(ms)),
        retention_ms => Ok(AuditSettings { retention_ms }),
    }
}

/// Parses the section of the users. The name `*` stands for all of them.
fn users(mut tables: Tables) -> Result<BTreeMap<UserName, (Quotas, Vec<Permission>)>, FileError> {
    let invalid = |name: &UserName, reason| FileError::Table { section: "users", name: name.to_string(), reason };
    let everyone = UserName::everyone();
    let of_everyone = tables.remove(everyone.as_str());
    let mut users: BTreeMap<UserName, _> = section("users", tables, user)?;
    if let Some(admin) = users.keys().find(|name| name.is_admin()) {
        return Err(invalid(admin, TableError::BuiltInUser));
    }
    if let Some(table) = of_everyone {
        let (quotas, permissions) = user(table).map_err(|reason| invalid(&everyone, reason))?;
        if quotas != Quotas::default() {
            return Err(invalid(&everyone, TableError::QuotaOfEveryone));
        }
        users.insert(everyone, (quotas, permissions));
    }
    Ok(users)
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
    let has_denial = permissions.iter().any(|permission| permission.effect == Effect::Deny);
    if has_denial && permissions.iter().any(Permission::is_everything) {
        return Err(TableError::AdministratorWithDenial);
    }
    Ok((quotas, permissions))
}

/// Parses a table in which each key is a quota.
fn quotas(table: &Table) -> Result<Quotas, TableError> {
    let mut quotas = Quotas::default();
    for (key, value) in table {
        let Some(quota) = Quota::ALL.iter().find(|quota| quota.name() == key) else {
            let names: Vec<&str> = Quota::ALL.iter().map(|quota| quota.name()).collect();
            return Err(TableError::UnknownKey { key: key.clone(), expected: names.join(", ") });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_a_node_would_refuse_are_refused_with_their_bound() {
        for (text, expected) in [
            ("[node_policy]\nrestore_after_ms = 5", "5 is too low: expected at least 1000"),
            ("[node_policy]\ncopy_rate = '1kB'", "1000 is too low: expected at least 100000"),
            ("[node_policy]\nrestore_after = '2h'", "expected restore_after_ms, "),
            ("[audit]\nretention_ms = '1h'", "3600000: expected at least 86400000"),
            ("[audit]\nreplicas = 1", "expected retention_ms"),
            ("[users.admin]\npermissions = []", "is built in"),
            ("[users.ann]\npermissions = ['administer *', 'deny read a']", "can have no denial"),
            ("# nothing", "has no section"),
        ] {
            let refusal = Definitions::parse(text).expect_err(text).to_string();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }

    #[test]
    fn export_keeps_empty_sections_and_adds_no_missing_ones() {
        let others = "[node_policy]\nbalance_after_ms = 'off'\n[audit]\nretention_ms = 'none'";
        for text in ["[logs]", "[topics]\n[users]", "partial = true\n[topic_defaults]\n[default_quotas]", others] {
            let definitions = Definitions::parse(text).expect(text);
            assert_eq!(Definitions::parse(&definitions.to_toml()).expect(text), definitions);
        }
    }

    #[test]
    fn export_that_is_cut_off_after_any_line_is_refused() {
        let export = Definitions::parse("[logs.a]\n[logs.b]\nreplicas = 1").expect("valid").to_toml();
        for (end, _) in export.trim_end().match_indices('\n') {
            let refusal = Definitions::parse(&export[..end]);
            assert!(matches!(refusal, Err(FileError::CutOff { .. })), "{refusal:?}");
        }
    }
}
