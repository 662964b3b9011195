//! Pictures in SVG. Their geometry is in attributes, because the security policy allows no inline style.

use std::ops::Range;

use maud::{Html, html};

use super::span;

/// Draws a line chart. `points` are pairs of a time in milliseconds and a value, oldest first. `text` formats a value.
pub(crate) fn chart(title: &str, points: &[(i64, u64)], text: fn(u64) -> String) -> Html {
    let (first_time, _) = points.first().copied().unwrap_or_default();
    let (last_time, last_value) = points.last().copied().unwrap_or_default();
    let span_ms = last_time.abs_diff(first_time);
    let peak = points.iter().map(|(_, value)| *value).max().unwrap_or(0);
    let point = |(time, value): &(i64, u64)| {
        let x = percent(time.abs_diff(first_time), &(0..span_ms));
        // The y axis points down. The margins keep the whole stroke inside the picture.
        let y = 99.0 - 0.95 * percent(*value, &(0..peak.max(1)));
        format!("{x:.1},{y:.1} ")
    };
    let line: String = points.iter().map(point).collect();
    html! { figure.card {
        figcaption { span.muted { (title) } strong { (text(last_value)) } }
        @if points.len() < 2 { p.chart.muted { "The first points take 30 s." } } @else {
            svg.chart viewBox="0 0 100 100" preserveAspectRatio="none" role="img" aria-label=(title) {
                polygon points={ "0,100 " (line) "100,100" } {}
                polyline points=(line) {}
            }
            .axis { span { (span(span_ms)) " ago" } span { "peak " (text(peak)) } span { "now" } }
        }
    } }
}

/// Draws a log's `range` as a bar, with a mark at `offset`, and with the offsets in `filled` coloured. `kind` is the
/// CSS class that selects the colour.
pub(crate) fn bar(range: &Range<u64>, offset: u64, filled: Range<u64>, kind: &str) -> Html {
    let [at, from, to] = [offset, filled.start, filled.end].map(|position| percent(position, range));
    html! { svg class={ "bar " (kind) } aria-hidden="true" {
        rect.track y="4" width="100%" height="8" rx="4" {}
        rect.part y="4" x=(format!("{from:.1}%")) width=(format!("{:.1}%", (to - from).max(0.0))) height="8" rx="4" {}
        circle cx=(format!("{at:.1}%")) cy="8" r="6" {}
    } }
}

/// Returns the position of `value` in `range`, from 0 to 100.
fn percent(value: u64, range: &Range<u64>) -> f64 {
    if value >= range.end {
        100.0
    } else {
        100.0 * value.saturating_sub(range.start) as f64 / range.end.abs_diff(range.start).max(1) as f64
    }
}
