//! Progress bars for bytes, on standard error. They are shown only if that is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quipu_admin::status::phase_name;
use quipu_sdk::{ByteCount, ResyncProgress};

/// A bar that measures its speed itself. Without a `total`, it shows the bytes so far.
pub(crate) fn measuring(what: &'static str, total: Option<u64>) -> ProgressBar {
    let template = match total {
        Some(_) => {
            "{prefix:10} {bar:24.cyan} {decimal_bytes} of {decimal_total_bytes}, {decimal_bytes_per_sec}, {eta} left"
        }
        None => "{prefix:10} {decimal_bytes}, {decimal_bytes_per_sec}",
    };
    styled(total.unwrap_or_default(), template).with_prefix(what)
}

/// Creates the bar of a resync session. The session measures the speed, and [`show`] displays it.
pub(crate) fn of_session() -> ProgressBar {
    styled(0, "{prefix:10} {bar:24.cyan} {percent:>3} %  {wide_msg}")
}

/// Shows the progress of a resync session.
pub(crate) fn show(bar: &ProgressBar, progress: &ResyncProgress) {
    let ResyncProgress { phase, done_bytes, total_bytes, bytes_per_second, remaining_time, .. } = *progress;
    let speed = bytes_per_second.map(|speed| format!(", {}/s", ByteCount(speed))).unwrap_or_default();
    let left = quipu_sdk::units::duration_text(Duration::from_secs(remaining_time.as_secs().saturating_add(1)));
    bar.set_prefix(phase_name(phase));
    bar.set_message(format!("of {}{speed}, {left} left", ByteCount(total_bytes)));
    bar.update(|state| {
        state.set_len(total_bytes);
        state.set_pos(done_bytes);
    });
}

/// Creates a bar from an indicatif `template`. The bar is erased when it finishes.
pub(crate) fn styled(total: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(total).with_style(style.progress_chars("━╸─")).with_finish(ProgressFinish::AndClear)
}
