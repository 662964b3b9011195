//! The parts of pages. All text passes through maud, which escapes it.

pub(crate) mod bytes;
pub(crate) mod chart;
pub(crate) mod layout;

use std::time::Duration;

use maud::{Html, html};
use quipu_output::grouped;
use quipu_sdk::{LogConfig, LogSetting, LogUnit, TimeSpan, Timestamp, units};

/// Returns the URL of `path` with `query`. Names of logs belong in the query: in a path, browsers and proxies would
/// resolve their slashes and dots.
pub(crate) fn url(path: &str, query: &[(&str, &str)]) -> String {
    format!("{path}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish())
}

pub(crate) fn log_link(name: &str) -> Html {
    html! { a href=(url("/log", &[("log", name)])) { (name) } }
}

pub(crate) fn button(label: &str, path: &str, query: &[(&str, &str)]) -> Html {
    html! { a.button href=(url(path, query)) { (label) } }
}

/// Returns true if nothing was rendered into `part`.
pub(crate) fn is_empty(part: &Html) -> bool {
    // maud shows its text only to the owner.
    part.clone().into_string().is_empty()
}

/// Renders a table, or the text `empty` if there are no rows. A heading that starts with a space marks a column of
/// numbers.
pub(crate) fn table(headings: &[&str], empty: &str, rows: Html) -> Html {
    html! {
        @if is_empty(&rows) { p.empty { (empty) } } @else {
            .scroll { table {
                thead { tr { @for heading in headings { th.number[heading.starts_with(' ')] { (heading) } } } }
                tbody { (rows) }
            } }
        }
    }
}

/// Renders a table cell with a number, or with a dash for `None`.
pub(crate) fn number(value: impl Into<Option<u64>>) -> Html {
    html! { td.number { (value.into().map_or("–".to_owned(), grouped)) } }
}

pub(crate) fn input(label: &str, name: &str, value: &str, hint: &str) -> Html {
    html! { label { span { (label) } input name=(name) value=(value) placeholder=(hint) spellcheck="false"; } }
}

pub(crate) fn hidden(name: &str, value: &str) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Renders the word for a state, marked as bad unless `is_well`.
pub(crate) fn state(text: &str, is_well: bool) -> Html {
    html! { span.state.bad[!is_well] { (text) } }
}

/// Formats milliseconds since 1970 as a time in UTC.
pub(crate) fn time(ms: i64) -> String {
    quipu_admin::utc(Timestamp::new(ms)).unwrap_or_else(|| format!("{ms} ms"))
}

pub(crate) fn span(ms: u64) -> TimeSpan {
    TimeSpan(Duration::from_millis(ms))
}

/// Formats the value of `setting` in `config`, or its default. A size or a duration is exact, and has a unit.
pub(crate) fn setting_value(setting: &LogSetting, config: &LogConfig) -> String {
    let value = match setting.get(config) {
        Some(value) => value,
        None if setting.default == 0 => return setting.default_text.to_owned(),
        None => setting.default,
    };
    match setting.unit {
        LogUnit::Bytes => units::size_text(value),
        LogUnit::Milliseconds => units::milliseconds_text(value),
        _ => setting.text(value),
    }
}

/// Returns the absolute value of `value`, rounded to an integer.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
pub(crate) fn rounded(value: f64) -> u64 {
    value.abs().round() as u64
}

/// Formats a rate. A rate that is not known yet is an ellipsis, and a negative one is 0.
pub(crate) fn rate(per_second: Option<f64>) -> String {
    match per_second {
        None => "…".to_owned(),
        Some(rate) if rate > 0.0 && rate < 10.0 => format!("{rate:.1}"),
        Some(rate) => grouped(rounded(rate.max(0.0))),
    }
}

/// Renders the links to the previous and the next page of a list with `total` rows. The present page shows up to `size`
/// rows after the first `skip`. `url` returns the link for another value of `skip`.
pub(crate) fn pager(skip: u64, size: u64, total: u64, url: &dyn Fn(u64) -> String) -> Html {
    let end = skip.saturating_add(size).min(total);
    html! { @if total > size || skip > 0 { p.row {
        span.muted { (grouped(skip.saturating_add(1).min(end))) " to " (grouped(end)) " of " (grouped(total)) }
        @if skip > 0 { a.button href=(url(skip.min(total).saturating_sub(size))) { "Previous" } }
        @if end < total { a.button href=(url(end)) { "Next" } }
    } } }
}
