//! The settings of a log in a form.
//!
//! An empty input leaves its setting unchanged. A form therefore never undoes a change that somebody else has made
//! since it was loaded.

use maud::{Html, html};
use quipu_admin::escape::quoted;
use quipu_admin::failure::Failure;
use quipu_admin::keeps_less;
use quipu_sdk::{LOG_SETTINGS, LogAlteration, LogConfig, LogSetting, LogUnit};

use crate::html::{input, setting_value, table};
use crate::visit::Fields;

/// Settings that a form always shows. The others are folded under "More settings".
const COMMON: [&str; 4] = ["replicas", "retention_bytes", "retention_ms", "cleanup_policy"];

/// The values that a form has given.
pub(super) struct Settings(Vec<Given>);

/// One input that is not empty.
struct Given {
    setting: &'static LogSetting,
    value: u64,
    /// The same value as a flag of the command line.
    flag: String,
}

/// The effect of [`Settings`] on an existing log or topic.
pub(super) struct Altered {
    pub(super) alteration: LogAlteration,
    /// A sentence that names the settings with which less is kept, if there are any.
    pub(super) loss: Option<String>,
    /// A table of the values before and after.
    pub(super) preview: Html,
}

/// Returns an input for each setting that can be set. `present` is the log's configuration, or `None` for a new log.
pub(super) fn inputs(fields: &Fields, present: Option<&LogConfig>) -> Html {
    let offered =
        LOG_SETTINGS.iter().filter(|setting| setting.has_flag() && (present.is_none() || setting.is_alterable()));
    let (common, rare): (Vec<_>, Vec<_>) = offered.partition(|setting| COMMON.contains(&setting.name));
    let inputs = |settings: &[&LogSetting]| {
        html! { @for setting in settings {
            (input(setting.name, setting.name, fields.text(setting.name), &setting_value(setting, &present.copied().unwrap_or_default())))
            small.muted { (setting.help) (unit_hint(setting.unit)) @if setting.is_limit() { " For no limit: none." } }
        } }
    };
    html! { (inputs(&common)) details open[rare.iter().any(|setting| fields.has(setting.name))] { summary { "More settings" } (inputs(&rare)) } }
}

impl Settings {
    /// Parses the settings whose inputs are not empty.
    pub(super) fn of(fields: &Fields) -> Result<Self, Failure> {
        let mut given = Vec::new();
        for setting in LOG_SETTINGS.iter().filter(|setting| setting.has_flag() && fields.has(setting.name)) {
            let text = fields.text(setting.name).trim();
            let invalid = |reason| Failure::Usage(format!("invalid {} {text:?}: {reason}", setting.name));
            let value = setting.parse(text).map_err(invalid)?;
            let flag = format!("--{} {}", setting.name.replace('_', "-"), quoted(text));
            given.push(Given { setting, value, flag });
        }
        Ok(Self(given))
    }

    /// Returns these settings, and the number of `partitions` if there is one, as flags of the command line.
    pub(super) fn flags(&self, partitions: Option<u32>) -> String {
        let mut flags = Vec::new();
        if let Some(count) = partitions {
            flags.push(format!("--partitions {count}"));
        }
        flags.extend(self.0.iter().map(|given| given.flag.clone()));
        flags.join(" ")
    }

    /// Returns the configuration of a new log with these settings.
    pub(super) fn config(&self) -> LogConfig {
        let mut config = LogConfig::default();
        for Given { setting, value, .. } in &self.0 {
            setting.set(&mut config, *value);
        }
        config
    }

    /// Returns the effect of these settings on a log whose configuration is `before`.
    pub(super) fn altering(&self, before: &LogConfig) -> Result<Altered, Failure> {
        let mut change = LogAlteration::default();
        for Given { setting, value, .. } in &self.0 {
            setting.alter(&mut change, *value);
        }
        let after = change.applied_to(*before).map_err(|error| Failure::Usage(error.to_string()))?;
        let settings: Vec<&LogSetting> = self.0.iter().map(|given| given.setting).collect();
        let lowered = settings.iter().filter(|setting| keeps_less(setting, before, &after));
        let lowered: Vec<&str> = lowered.map(|setting| setting.name).collect();
        let mut loss = None;
        if !lowered.is_empty() {
            let names = lowered.join(" and ");
            loss = Some(format!("Less is kept with the new {names}. Everything beyond that is deleted, for good."));
        }
        let rows = html! { @for setting in settings { tr {
            td { (setting.name) } td { (setting_value(setting, before)) } td { (setting_value(setting, &after)) }
        } } };
        let preview = table(&["Setting", "Now", "Afterwards"], "No setting changes.", rows);
        Ok(Altered { alteration: change, loss, preview })
    }
}

const fn unit_hint(unit: LogUnit) -> &'static str {
    match unit {
        LogUnit::Bytes => " With a unit: 10GB, 1.5GiB.",
        LogUnit::Milliseconds => " With a unit: 7d, 1h30m.",
        _ => "",
    }
}
