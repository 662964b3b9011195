//! The requests that list, describe and change the settings of topics, brokers, loggers and groups.

mod broker;
mod changes;
mod described;
mod group;
mod loggers;
mod topic;

use std::collections::{BTreeMap, BTreeSet};

use quipu_kafka::describe_configs::ResponseConfig as Described;
use quipu_kafka::{
    ErrorCode, alter_configs, describe_configs, incremental_alter_configs as incremental, list_config_resources,
};
use quipu_protocol::access::Action;

use self::changes::changes_of;
use super::call::{Call, check_count};
use super::failure::{Close, Failure};
use crate::security::Need;

pub(super) use broker::Defaults;
pub(super) use topic::{describe as of_topic, failure_of_settings, new_properties, note_outcome};

/// Kinds of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;
const ALL_KINDS: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

/// Answers ListConfigResources. There are no subscriptions to clients' metrics.
pub(super) async fn list_config_resources(
    call: &Call,
    request: list_config_resources::Request,
) -> Result<list_config_resources::Response, Close> {
    let mut kinds: BTreeSet<i8> = request.resource_types.into_iter().collect();
    if kinds.is_empty() {
        // The first version of the request lists only the subscriptions to clients' metrics.
        kinds = if call.header.version == 0 { [CLIENT_METRICS].into() } else { ALL_KINDS.into() };
    }
    let mut response = list_config_resources::Response::default();
    if let Err(denial) = call.require_on_cluster(Need::Status(Action::DescribeConfigs)).await {
        response.error_code = denial.code;
        return Ok(response);
    }
    if !kinds.iter().all(|kind| ALL_KINDS.contains(kind)) {
        response.error_code = ErrorCode::UNSUPPORTED_VERSION;
        return Ok(response);
    }

    call.refresh_briefly().await;
    for resource_type in kinds {
        let names: Vec<String> = match resource_type {
            TOPIC => call.directory.topics().await?.iter().map(|topic| topic.name.to_string()).collect(),
            BROKER | BROKER_LOGGER => {
                let locations = call.locate(&BTreeSet::new()).await;
                locations.brokers.keys().map(ToString::to_string).collect()
            }
            GROUP => group::with_settings(call),
            _ => Vec::new(),
        };
        for resource_name in names {
            response.config_resources.push(list_config_resources::Resource { resource_name, resource_type });
        }
    }
    Ok(response)
}

/// Answers DescribeConfigs.
pub(super) async fn describe_configs(
    call: &Call,
    request: describe_configs::Request,
) -> Result<describe_configs::Response, Close> {
    check_count(request.resources.len())?;
    let mut results = Vec::new();
    for describe_configs::RequestResource { resource_type, resource_name, configuration_keys } in request.resources {
        let configs = describe(call, resource_type, &resource_name).await;
        let Failure { code: error_code, message: error_message } = Failure::of(&configs);
        let mut configs = configs.unwrap_or_default();
        let keys = configuration_keys.unwrap_or_default();
        configs.retain(|config| keys.is_empty() || keys.contains(&config.name));
        for config in &mut configs {
            if !request.include_synonyms {
                config.synonyms = Vec::new();
            }
            if !request.include_documentation {
                config.documentation = None;
            }
        }
        results.push(describe_configs::ResponseResource {
            error_code,
            error_message,
            resource_type,
            resource_name,
            configs,
        });
    }
    Ok(describe_configs::Response { results, throttle_time_ms: 0 })
}

async fn describe(call: &Call, resource_type: i8, name: &str) -> Result<Vec<Described>, Failure> {
    match resource_type {
        TOPIC => Ok(topic::describe(call, &topic::find(call, Action::DescribeConfigs, name).await?)),
        BROKER => {
            call.require_on_cluster(Need::Status(Action::DescribeConfigs)).await?;
            Ok(broker::describe(call, name).await)
        }
        BROKER_LOGGER => loggers::describe(call, name).await,
        GROUP => group::describe(call, name).await,
        _ => Err(Failure::new(ErrorCode::INVALID_REQUEST, "only topics, brokers, loggers and groups have settings")),
    }
}

/// Answers AlterConfigs, which replaces all settings of each resource.
pub(super) async fn alter_configs(
    call: &Call,
    request: alter_configs::Request,
) -> Result<alter_configs::Response, Close> {
    check_count(request.resources.len())?;
    let mut responses = Vec::new();
    for alter_configs::RequestResource { resource_type, resource_name, configs } in request.resources {
        let requested = configs.into_iter().map(|config| (config.name, config.value)).collect();
        let altered = match resource_type {
            TOPIC => topic::replace_all(call, &resource_name, requested, request.validate_only).await,
            BROKER => broker::replace_all(call, &resource_name, requested, request.validate_only).await,
            GROUP => group::replace_all(call, &resource_name, requested, request.validate_only).await,
            _ => {
                let message = "only the settings of topics, brokers and groups can be replaced";
                Err(Failure::new(ErrorCode::INVALID_REQUEST, message))
            }
        };
        let Failure { code: error_code, message: error_message } = Failure::of(&altered);
        responses.push(alter_configs::ResponseResource { error_code, error_message, resource_type, resource_name });
    }
    Ok(alter_configs::Response { responses, throttle_time_ms: 0 })
}

/// Answers IncrementalAlterConfigs, which changes only the settings that it names.
pub(super) async fn incremental_alter_configs(
    call: &Call,
    request: incremental::Request,
) -> Result<incremental::Response, Close> {
    check_count(request.resources.len())?;
    let mut responses = Vec::new();
    for incremental::RequestResource { resource_type, resource_name, configs } in request.resources {
        let altered = change_some(call, resource_type, &resource_name, configs, request.validate_only).await;
        let Failure { code: error_code, message: error_message } = Failure::of(&altered);
        responses.push(incremental::ResponseResource { error_code, error_message, resource_type, resource_name });
    }
    Ok(incremental::Response { responses, throttle_time_ms: 0 })
}

/// Applies `operations` to the settings of a resource.
async fn change_some(
    call: &Call,
    resource_type: i8,
    name: &str,
    operations: Vec<incremental::RequestConfig>,
    dry_run: bool,
) -> Result<(), Failure> {
    // Only topics have settings that are lists.
    let no_lists = BTreeMap::new();
    match resource_type {
        TOPIC => topic::change_some(call, name, operations, dry_run).await,
        BROKER => broker::alter(call, name, changes_of(operations, &no_lists)?, dry_run).await,
        BROKER_LOGGER => loggers::alter(call, name, changes_of(operations, &no_lists)?, dry_run).await,
        GROUP => group::change_some(call, name, changes_of(operations, &no_lists)?, dry_run).await,
        _ => {
            let message = "only the settings of topics, brokers, loggers and groups can be changed";
            Err(Failure::new(ErrorCode::INVALID_REQUEST, message))
        }
    }
}
