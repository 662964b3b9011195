//! The page of a report: for each series two charts in SVG, and their numbers as a table.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use quipu_cli::bench::per;
use quipu_output::{counted, grouped};

use super::{Point, Series};

/// Edges of the area for the lines, in a chart of 420 × 260 units.
const LEFT: f64 = 62.0;
const RIGHT: f64 = 410.0;
const TOP: f64 = 36.0;
const BOTTOM: f64 = 214.0;

/// Number of intervals on a vertical axis.
const INTERVALS: u32 = 4;

/// A complete HTML document. It contains no text from the cluster, so that nothing needs escaping.
pub(super) struct Page<'a> {
    pub(super) nodes: usize,
    /// Duration of each measurement.
    pub(super) duration: Duration,
    pub(super) series: &'a [Series],
}

/// Name of a line in a chart, and its value at a point.
type Line = (&'static str, fn(&Point) -> f64);

const RECORDS: Line = ("records/s", |point| point.records_per_second);
const MEGABYTES: Line = ("MB/s", |point| point.megabytes_per_second);
const P50: Line = ("p50 ms", |point| point.p50_ms);
const P99: Line = ("p99 ms", |point| point.p99_ms);

impl Display for Page<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(include_str!("head.html"))?;
        let (nodes, duration) = (counted(self.nodes as u64, "node", "nodes"), self.duration);
        writeln!(f, "<p>{nodes}, one record per call, each fsynced on a majority. {duration:?} for each point.</p>")?;
        for series in self.series {
            writeln!(f, "<h2>{} <small>{}</small></h2><section>", series.varies, series.constant)?;
            chart(f, "Throughput", series, &[RECORDS])?;
            chart(f, "Latency", series, &[P50, P99])?;
            table(f, series, &[RECORDS, MEGABYTES, P50, P99])?;
            writeln!(f, "</section>")?;
        }
        writeln!(f, "</html>")
    }
}

fn chart(f: &mut Formatter<'_>, title: &str, series: &Series, lines: &[Line]) -> fmt::Result {
    let Series { varies, points, .. } = series;
    let step = axis_step(lines.iter().flat_map(|(_, value)| points.iter().map(value)).fold(0.0, f64::max));
    // The points grow by a constant factor, so that equal distances make a logarithmic axis.
    let x = |number: u64| LEFT + (RIGHT - LEFT) * per(2 * number + 1, 2 * points.len() as u64);
    let y = |value: f64| BOTTOM - (BOTTOM - TOP) * value / (step * f64::from(INTERVALS));
    writeln!(f, r#"<svg viewBox="0 0 420 260" role="img" aria-label="{title} by {varies}">"#)?;
    writeln!(f, r#"<text class="title" x="{LEFT}" y="18">{title}</text>"#)?;
    for value in (0..=INTERVALS).map(|tick| step * f64::from(tick)) {
        let (y, label) = (y(value), number(value));
        writeln!(f, r#"<path d="M{LEFT} {y:.1}H{RIGHT}"/><text class="end" x="56" y="{y:.1}" dy="4">{label}</text>"#)?;
    }
    for (at, point) in (0..).zip(points) {
        writeln!(f, r#"<text x="{:.1}" y="232">{}</text>"#, x(at), grouped(point.at as u64))?;
    }
    writeln!(f, r#"<text x="{}" y="252">{varies}</text>"#, f64::midpoint(LEFT, RIGHT))?;
    for (line, (name, value)) in (0_u8..).zip(lines) {
        let legend = RIGHT - 64.0 * f64::from(line);
        writeln!(f, r#"<g class="line-{line}"><text class="end" x="{legend}" y="18">{name}</text>"#)?;
        let mut corners = Vec::new();
        for (at, point) in (0..).zip(points) {
            let (x, y, label) = (x(at), y(value(point)), number(value(point)));
            writeln!(f, r#"<circle cx="{x:.1}" cy="{y:.1}" r="3.5"><title>{name}: {label}</title></circle>"#)?;
            corners.push(format!("{x:.1},{y:.1}"));
        }
        writeln!(f, r#"<polyline points="{}"/></g>"#, corners.join(" "))?;
    }
    writeln!(f, "</svg>")
}

fn table(f: &mut Formatter<'_>, series: &Series, columns: &[Line]) -> fmt::Result {
    write!(f, "<table><tr><th>{}", series.varies)?;
    columns.iter().try_for_each(|(name, _)| write!(f, "<th>{name}"))?;
    for point in &series.points {
        write!(f, "\n<tr><td>{}", grouped(point.at as u64))?;
        columns.iter().try_for_each(|(_, value)| write!(f, "<td>{}", number(value(point))))?;
    }
    writeln!(f, "</table>")
}

/// Smallest round step with which an axis reaches `largest`.
fn axis_step(largest: f64) -> f64 {
    let least = (largest / f64::from(INTERVALS)).max(0.01);
    let power = 10_f64.powf(least.log10().floor());
    [1.0, 2.0, 3.0, 5.0].into_iter().map(|factor| factor * power).find(|step| *step >= least).unwrap_or(10.0 * power)
}

/// Formats a value with three significant digits or more.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "rates and times are small and positive")]
fn number(value: f64) -> String {
    match value {
        100.0.. => grouped(value.round() as u64),
        10.0.. => ((value * 10.0).round() / 10.0).to_string(),
        _ => ((value * 100.0).round() / 100.0).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_have_round_steps_that_reach_the_largest_value() {
        let steps = [0.0, 0.9, 4.0, 4.1, 39.0, 118_000.0].map(|largest| number(axis_step(largest)));
        assert_eq!(steps, ["0.01", "0.3", "1", "2", "10", "30,000"]);
    }
}
