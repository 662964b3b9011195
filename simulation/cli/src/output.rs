//! Output of commands: results go to standard output, everything else to standard error. Tables and
//! numbers look like those of `quipu`.

use std::time::Duration;

pub(crate) use quipu_output::{Table, counted, for_people, grouped};

/// Prints an error to standard error.
#[expect(clippy::print_stderr, reason = "this is where a command speaks to its user")]
pub(crate) fn print_error(message: &str) {
    eprintln!("quipu-simulation: {message}");
}

/// Whole seconds with thousands separators; small numbers have one decimal.
pub(crate) fn seconds(milliseconds: u64) -> String {
    if milliseconds >= 100_000 {
        return format!("{} s", grouped(milliseconds / 1_000));
    }
    format!("{:.1} s", Duration::from_millis(milliseconds).as_secs_f64())
}

/// Ratio of `count` to `of`.
#[expect(clippy::cast_precision_loss, reason = "a ratio of 2⁵³ needs no last digit")]
pub(crate) fn per(count: u64, of: u64) -> f64 {
    count as f64 / of.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::seconds;

    #[test]
    fn short_durations_have_a_decimal_place() {
        assert_eq!(seconds(1_250), "1.2 s");
        assert_eq!(seconds(1_234_567), "1,234 s");
    }
}
