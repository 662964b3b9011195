//! The calls with which monitoring tools inspect logs and nodes, and with which backups report their results.

use std::collections::BTreeSet;

use prost::Message as _;
use quipu_node::MAX_INSPECTED;
use quipu_protocol::access::Action;
use quipu_protocol::{CursorName, LogName, v1};

use super::permit::Permit;
use super::{check_length, error_mapping, parse_optional};
use crate::config::SETTINGS;
use crate::security::Need;

/// Maximum size of a backup's report.
const MAX_REPORT_BYTES: usize = 2_048;

pub(super) async fn inspect_logs(
    permit: &Permit,
    request: v1::InspectLogsRequest,
) -> Result<v1::InspectLogsResponse, v1::Error> {
    if request.limit as usize > MAX_INSPECTED {
        return Err(v1::Error::too_large("limit", MAX_INSPECTED as u64, request.limit.into()));
    }
    if request.names.len() > MAX_INSPECTED {
        return Err(v1::Error::too_large("names", MAX_INSPECTED as u64, request.names.len() as u64));
    }
    check_length("cursor_prefix", request.cursor_prefix.len(), 0..=CursorName::MAX_BYTES)?;
    let pattern = parse_optional("pattern", &request.pattern)?;
    let caller = permit.caller();
    let selection = v1::LogSelection::try_from(request.selection);
    let selection = selection.map_err(|unknown| v1::Error::invalid_argument("selection", unknown))?;
    let names: BTreeSet<String> = request.names.into_iter().collect();
    let sees = |log: &LogName| (names.is_empty() || names.contains(log.as_str())) && caller.sees(log.as_str());
    let range = request.skip..request.skip.saturating_add(request.limit.into());
    let inspected =
        permit.node().reports().inspect_logs(selection, range, request.cursor_prefix, pattern.as_ref(), &sees);
    let mut page = Box::pin(inspected).await;

    // A caller who may neither read nor append sees only the cursors that hold records.
    for inspected in &mut page.logs {
        let (Some(log), Some(content)) = (&inspected.log, &mut inspected.content) else { continue };
        let may_use = log.name.parse().is_ok_and(|name| caller.may(&Need::Log(&[Action::Read, Action::Append], name)));
        if !may_use {
            content.cursors.retain(|cursor| cursor.held_until != 0);
        }
    }
    Ok(page)
}

/// Returns the settings that an operator has changed, the node's recent activity, and the reports of backups.
pub(super) async fn inspect_node(
    permit: &Permit,
    _: v1::InspectNodeRequest,
) -> Result<v1::InspectNodeResponse, v1::Error> {
    let shared = permit.shared();
    let mut settings = Vec::new();
    for setting in SETTINGS.iter() {
        let value = setting.get(&shared.settings);
        if value != setting.default && !shared.fitted_keys.contains(&setting.key) {
            settings.push(format!("{}={value}", setting.key));
        }
    }
    if let Some(name) = &shared.cluster_name {
        settings.push(format!("cluster_name={name}"));
    }
    if let Some(address) = &shared.store_address {
        settings.push(format!("archive.store={address}"));
    }
    let provider = shared.security.as_ref().and_then(|security| security.provider.as_ref());
    if let Some(provider) = provider {
        settings.extend(provider.settings());
    }
    Ok(v1::InspectNodeResponse {
        settings,
        activity: shared.metrics.activity.samples(),
        backups: permit.node().backups(),
        refused_topics: shared.refused_topics.unsettled(|topic| shared.node.topic(topic.as_str()).is_some()),
        kafka_listeners: shared.kafka_listeners.iter().map(|listener| listener.report()).collect(),
        provider_failure: provider.and_then(|provider| provider.failure()).unwrap_or_default(),
    })
}

pub(super) async fn report_backup(
    permit: &Permit,
    report: v1::BackupReport,
) -> Result<v1::ReportBackupResponse, v1::Error> {
    check_length("report", report.encoded_len(), 0..=MAX_REPORT_BYTES)?;
    permit.node().report_backup(report).await.map_err(error_mapping::of_catalog)?;
    Ok(v1::ReportBackupResponse {})
}
