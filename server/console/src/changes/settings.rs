//! The settings of a log in a form. An empty input changes nothing, so that no form undoes another.

use maud::{Markup, html};
use quipu_admin::escape::quoted;
use quipu_admin::failure::Failure;
use quipu_admin::keeps_less;
use quipu_sdk::{LOG_SETTINGS, LogAlteration, LogConfig, LogSetting};

use crate::html::{input, table};
use crate::visit::Fields;

const COMMON: [&str; 4] = ["replicas", "retention_bytes", "retention_ms", "cleanup_policy"];

/// The values that a form has given.
pub(super) struct Settings(Vec<(&'static LogSetting, u64, String)>);

/// `present` is `None` for a new log.
pub(super) fn inputs(fields: &Fields, present: Option<&LogConfig>) -> Markup {
    let offered =
        LOG_SETTINGS.iter().filter(|setting| setting.has_flag() && (present.is_none() || setting.is_alterable()));
    let (common, rare): (Vec<_>, Vec<_>) = offered.partition(|setting| COMMON.contains(&setting.name));
    let inputs = |settings: &[&LogSetting]| {
        html! { @for setting in settings {
            (input(setting.name, setting.name, fields.text(setting.name), &text(setting, &present.copied().unwrap_or_default())))
            small.muted { (setting.help) @if setting.is_limit() { " For no limit: none." } }
        } }
    };
    html! { (inputs(&common)) details open[rare.iter().any(|setting| fields.has(setting.name))] { summary { "More settings" } (inputs(&rare)) } }
}

impl Settings {
    pub(super) fn of(fields: &Fields) -> Result<Self, Failure> {
        let given =
            LOG_SETTINGS.iter().filter(|setting| setting.has_flag() && fields.has(setting.name)).map(|setting| {
                let text = fields.text(setting.name).trim();
                let value = setting
                    .parse(text)
                    .map_err(|reason| Failure::Usage(format!("invalid {} {text:?}: {reason}", setting.name)))?;
                Ok((setting, value, format!("--{} {}", setting.name.replace('_', "-"), quoted(text))))
            });
        given.collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn flags(&self, partitions: Option<u32>) -> String {
        let partitions = partitions.map(|count| format!("--partitions {count}"));
        partitions.into_iter().chain(self.0.iter().map(|(_, _, flag)| flag.clone())).collect::<Vec<_>>().join(" ")
    }

    pub(super) fn config(&self) -> LogConfig {
        let mut config = LogConfig::default();
        for (setting, value, _) in &self.0 {
            setting.set(&mut config, *value);
        }
        config
    }

    /// Returns the change, its loss and its preview.
    pub(super) fn altering(&self, before: &LogConfig) -> Result<(LogAlteration, Option<String>, Markup), Failure> {
        let mut change = LogAlteration::default();
        for (setting, value, _) in &self.0 {
            setting.alter(&mut change, *value);
        }
        let after = change.applied_to(*before).map_err(|error| Failure::Usage(error.to_string()))?;
        let lower: Vec<_> =
            self.0.iter().filter(|given| keeps_less(given.0, before, &after)).map(|given| given.0.name).collect();
        let loss =
            format!("Less is kept with the new {}. Everything beyond that is deleted, for good.", lower.join(" and "));
        let rows = html! { @for (setting, ..) in &self.0 { tr { td { (setting.name) } td { (text(setting, before)) } td { (text(setting, &after)) } } } };
        Ok((
            change,
            (!lower.is_empty()).then_some(loss),
            table(&["Setting", "Now", "Afterwards"], "No setting changes.", rows),
        ))
    }
}

fn text(setting: &LogSetting, config: &LogConfig) -> String {
    match setting.get(config) {
        None if !setting.default_text.is_empty() => setting.default_text.to_owned(),
        value => setting.text(value.unwrap_or(setting.default)),
    }
}
