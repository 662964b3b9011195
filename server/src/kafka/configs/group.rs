//! The settings of groups. Only those of share groups can be changed.

use quipu_kafka::ErrorCode;
use quipu_kafka::describe_configs::ResponseConfig as Described;
use quipu_protocol::ConsumerGroupId;
use quipu_protocol::access::Action;

use super::changes::Changes;
use super::described::{BOOLEAN, BUILT_IN, INT, SET_AT_START, SET_ON_GROUP, STRING, described};
use crate::kafka::call::Call;
use crate::kafka::failure::Failure;
use crate::security::Need;
use crate::services::group_settings::{GROUP_SETTINGS, GroupSettings, GroupSettingsChange, Values};

/// Returns the ids of the groups that have settings of their own, as far as the sender may see them.
pub(super) fn with_settings(call: &Call) -> Vec<String> {
    let ids = call.shared().node.view_catalog(|catalog| catalog.group_settings().keys().cloned().collect());
    let mut ids: Vec<String> = ids.unwrap_or_default();
    if !call.directory.has(&Need::Cluster(Action::DescribeConfigs)) {
        ids.retain(|id| id.parse().is_ok_and(|id| call.directory.has(&Need::ConsumerGroup(Action::Describe, id))));
    }
    ids
}

/// Describes all settings of a group, which need not exist.
pub(super) async fn describe(call: &Call, name: &str) -> Result<Vec<Described>, Failure> {
    let id = authorize(call, Action::DescribeConfigs, name).await?;
    call.refresh_briefly().await;

    // All consumer groups have the node's value.
    let timeout_ms = call.settings().kafka_consumer_session_timeout_ms;
    let timeout = described("consumer.session.timeout.ms", timeout_ms, INT, SET_AT_START);
    let mut all = vec![Described { read_only: true, ..timeout }];
    let settings = GroupSettings::of(&call.shared().node, &id);
    for setting in GROUP_SETTINGS {
        let config_type = match setting.values {
            Values::Number { .. } => INT,
            Values::Boolean => BOOLEAN,
            Values::Word(_) | Values::Start | Values::Topic => STRING,
        };
        all.push(match settings.chosen(setting) {
            Some(value) => described(setting.name, value, config_type, SET_ON_GROUP),
            None => described(setting.name, setting.default, config_type, BUILT_IN),
        });
    }
    Ok(all)
}

/// Changes the settings that `values` names, and keeps the others.
pub(super) async fn change_some(call: &Call, name: &str, values: Changes, is_dry_run: bool) -> Result<(), Failure> {
    change(call, GroupSettingsChange { group: name.to_owned(), values, replaces_all: false, is_dry_run }).await
}

/// Changes the settings that `values` names, and resets the others.
pub(super) async fn replace_all(call: &Call, name: &str, values: Changes, is_dry_run: bool) -> Result<(), Failure> {
    change(call, GroupSettingsChange { group: name.to_owned(), values, replaces_all: true, is_dry_run }).await
}

async fn change(call: &Call, change: GroupSettingsChange) -> Result<(), Failure> {
    // This check comes first, so that a later denial can only be one for the dead-letter topic.
    authorize(call, Action::AlterConfigs, &change.group).await?;
    Box::pin(call.services.change_group_settings(call.sender.clone(), &change)).await.map_err(Failure::of_change)
}

async fn authorize(call: &Call, action: Action, name: &str) -> Result<ConsumerGroupId, Failure> {
    let id: ConsumerGroupId = name.parse().map_err(|error| Failure::new(ErrorCode::INVALID_REQUEST, error))?;
    call.directory.require(Need::ConsumerGroup(action, id.clone())).await.map_err(Failure::of_group)?;
    Ok(id)
}
