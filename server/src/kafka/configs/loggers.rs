//! The loggers of a broker, which are the directives of the node's log filter.
//!
//! ```text
//!   info,quipu_raft=debug   ◀──▶   root=INFO, quipu_raft=DEBUG
//! ```

use std::collections::BTreeMap;

use quipu_kafka::ErrorCode;
use quipu_kafka::describe_configs::ResponseConfig as Described;
use quipu_protocol::v1;

use super::changes::Changes;
use super::described::{SET_ON_LOGGER, STRING, described};
use crate::kafka::call::Call;
use crate::kafka::failure::Failure;

/// Name of the logger whose level holds for all of Quipu's modules without one of their own.
const ROOT: &str = "root";
/// Beginning of the names of Quipu's modules.
const MODULE_PREFIX: &str = "quipu";
/// The modules that are listed even without a directive. Kafka's tool changes only the loggers that are listed.
const MAIN_MODULES: [&str; 5] = ["quipu_node", "quipu_raft", "quipu_server", "quipu_state", "quipu_storage"];
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Describes the loggers of this node.
pub(super) async fn describe(call: &Call, broker: &str) -> Result<Vec<Described>, Failure> {
    let filter = present_filter(call, broker).await?;
    let logger = |(name, level): (&str, &str)| described(name, level.to_ascii_uppercase(), STRING, SET_ON_LOGGER);
    Ok(levels(&filter).into_iter().map(logger).collect())
}

/// Sets and removes levels of this node's loggers, until the end of its process.
pub(super) async fn alter(call: &Call, broker: &str, changes: Changes, dry_run: bool) -> Result<(), Failure> {
    let filter = changed_filter(&present_filter(call, broker).await?, &changes)?;
    if !dry_run {
        change_filter(call, filter).await?;
    }
    Ok(())
}

/// Returns the log filter of `broker`, which has to be this node.
async fn present_filter(call: &Call, broker: &str) -> Result<String, Failure> {
    let node = call.shared().node_id;
    if broker != node.to_string() {
        let message = format!("this is broker {node}: ask broker {broker:.20} itself for its loggers");
        return Err(Failure::new(ErrorCode::INVALID_REQUEST, message));
    }
    // An empty filter changes nothing.
    change_filter(call, String::new()).await
}

/// Changes the node's filter, and returns the new one.
async fn change_filter(call: &Call, filter: String) -> Result<String, Failure> {
    let request = v1::ChangeLogFilterRequest { filter };
    match Box::pin(call.services.change_log_filter(call.sender.clone(), request)).await {
        Ok(answer) => Ok(answer.now),
        Err(error) => Err(Failure::of_change(error)
            .replacing(ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::CLUSTER_AUTHORIZATION_FAILED)),
    }
}

/// Returns the logger and the level of each directive in `filter`.
fn directives(filter: &str) -> impl Iterator<Item = (&str, &str)> {
    filter.split(',').map(str::trim).map(|directive| directive.split_once('=').unwrap_or((ROOT, directive)))
}

/// Returns the level of the root, of each main module, and of each further logger that `filter` names.
fn levels(filter: &str) -> BTreeMap<&str, &str> {
    let mut levels: BTreeMap<&str, &str> = directives(filter).collect();
    let root_level = *levels.entry(ROOT).or_insert("off");
    for module in MAIN_MODULES {
        // A directive holds for all modules whose names begin with its own, and the longest one wins.
        let matching = directives(filter).filter(|(name, _)| module.starts_with(name));
        let level = matching.max_by_key(|(name, _)| name.len()).map_or(root_level, |(_, level)| level);
        levels.insert(module, level);
    }
    levels
}

/// Returns `filter` with `changes` applied.
fn changed_filter(filter: &str, changes: &Changes) -> Result<String, Failure> {
    let directive = |name: &str, level: &str| if name == ROOT { level.to_owned() } else { format!("{name}={level}") };
    let kept = directives(filter).filter(|(name, _)| !changes.contains_key(*name));
    let mut changed: Vec<String> = kept.map(|(name, level)| directive(name, level)).collect();
    for (name, level) in changes {
        check_logger(name, filter)?;
        match level {
            Some(level) => changed.push(directive(name, &parse_level(level)?)),
            None if name == ROOT => return Err(invalid("the root logger needs a level: set it instead".to_owned())),
            None => {}
        }
    }
    if changed.is_empty() {
        return Err(invalid("no logger would have a level: set that of root".to_owned()));
    }
    Ok(changed.join(","))
}

/// Accepts the root, Quipu's modules, and the loggers that `filter` names. Kafka's own loggers do not exist.
fn check_logger(name: &str, filter: &str) -> Result<(), Failure> {
    let is_path = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':'));
    let is_present = directives(filter).any(|(present, _)| present == name);
    if name == ROOT || is_present || (is_path && name.starts_with(MODULE_PREFIX)) {
        return Ok(());
    }
    Err(invalid(format!("there is no logger {name:.100}: expected {ROOT}, or a module such as quipu_raft")))
}

fn parse_level(text: &str) -> Result<String, Failure> {
    match text.trim().to_ascii_lowercase().as_str() {
        "fatal" => Ok("error".to_owned()),
        level if LEVELS.contains(&level) => Ok(level.to_owned()),
        _ => Err(invalid(format!("there is no level {text:.100}: expected one of {}", LEVELS.join(", ")))),
    }
}

fn invalid(message: String) -> Failure {
    Failure::new(ErrorCode::INVALID_CONFIG, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_without_a_directive_is_listed_with_the_level_that_it_inherits() {
        assert_eq!(levels("info")["quipu_raft"], "info");
        let levels = levels("info,quipu=warn,quipu_raft=debug");
        assert_eq!([levels["root"], levels["quipu_node"], levels["quipu_raft"]], ["info", "warn", "debug"]);
    }

    #[test]
    fn change_of_one_logger_keeps_the_others() {
        for (name, level, expected) in [
            ("root", Some("FATAL"), Some("h2=warn,error")),
            ("quipu_raft", Some("DEBUG"), Some("info,h2=warn,quipu_raft=debug")),
            ("h2", None, Some("info")),
            ("root", None, None),
            ("kafka.controller", Some("INFO"), None),
            ("quipu", Some("info,h2=trace"), None),
        ] {
            let changes = [(name.to_owned(), level.map(str::to_owned))].into();
            assert_eq!(changed_filter("info, h2=warn", &changes).ok().as_deref(), expected, "{name}");
        }
    }
}
