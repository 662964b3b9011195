//! Logs of a process, on standard error: formatted for people on a terminal, otherwise one JSON
//! object a line.
//!
//! Levels: `error` for problems that a person has to solve, `warn` for those that the node handles
//! itself, `info` for events that operators should see (a handful of lines for a start, one for a
//! change of leader), `debug` and `trace` for developers.

use std::io::IsTerminal;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_raft::MUTED_LOGS;
use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Registry, reload};

/// Span of a client's append, from its arrival to its answer.
pub(crate) const APPEND: &str = "append";

/// Maximum length of a filter, bytes.
pub const MAX_FILTER_BYTES: usize = 1024;
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// The filter is invalid, or logging was started before.
#[derive(Debug, thiserror::Error)]
#[error("cannot log at {filter:?}: {reason}")]
pub struct TelemetryError {
    /// The filter.
    pub filter: String,
    /// Reason of the error.
    pub reason: String,
}

/// Log filter of this process, which can be changed while it runs. Clones share the same filter.
#[derive(Clone)]
pub struct LogFilter {
    inner: Arc<Inner>,
}

struct Inner {
    /// Text of the present filter.
    current: Mutex<String>,
    active: reload::Handle<Targets, Registry>,
}

impl LogFilter {
    /// Returns the present filter, as it was given.
    pub fn current(&self) -> String {
        self.inner.current.lock().clone()
    }

    /// Changes the filter. Returns the former one.
    ///
    /// # Errors
    /// If the filter is invalid. Nothing was changed then.
    pub fn change(&self, filter: &str) -> Result<String, TelemetryError> {
        let directives = parse(filter)?;
        // The lock is held until the filter is replaced: after two simultaneous changes, the stored text is
        // that of the active filter.
        let mut current = self.inner.current.lock();
        self.inner.active.reload(directives).map_err(|error| refused(filter, error.to_string()))?;
        let before = std::mem::replace(&mut *current, filter.to_owned());
        drop(current);
        tracing::info!(before, now = filter, "the log filter was changed");
        Ok(before)
    }
}

/// Starts logging for this process. `filter` is a level (`info`) or
/// directives (`info,quipu_raft=debug`). Panics are logged too.
///
/// # Errors
/// If the filter is invalid, or logging was started before.
pub fn start(filter: &str) -> Result<LogFilter, TelemetryError> {
    let (directives, active) = reload::Layer::new(parse(filter)?);
    let registry = tracing_subscriber::registry().with(directives);
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let started = if std::io::stderr().is_terminal() {
        registry.with(lines.with_target(false)).try_init()
    } else {
        let lines = lines.json().flatten_event(true).with_current_span(false).with_span_list(false);
        registry.with(lines).try_init()
    };
    started.map_err(|error| refused(filter, error.to_string()))?;
    log_panics();
    Ok(LogFilter { inner: Arc::new(Inner { current: Mutex::new(filter.to_owned()), active }) })
}

/// Parses `filter`, which may come from the network. Its length is limited by [`MAX_FILTER_BYTES`].
fn parse(filter: &str) -> Result<Targets, TelemetryError> {
    if filter.len() > MAX_FILTER_BYTES {
        let shown: String = filter.chars().take(32).collect();
        let reason = format!("it has {} bytes: expected at most {MAX_FILTER_BYTES}", filter.len());
        return Err(refused(&format!("{shown}…"), reason));
    }
    // Blanks around a directive would be parsed as a part of it.
    let directives: Vec<&str> = filter.split(',').map(str::trim).collect();
    if let Some(directive) = directives.iter().find(|directive| directive.contains('[')) {
        return Err(refused(filter, format!("{directive:?} names a span: expected a level, or module=level")));
    }
    // A single word would be parsed as the name of a module, and disable all other logs.
    let word = |directive: &&str| !directive.contains('=');
    let is_level = |word: &str| LEVELS.contains(&word.to_ascii_lowercase().as_str());
    if let Some(word) = directives.iter().copied().filter(word).find(|word| !is_level(word)) {
        let reason = format!("unknown level {word:?}: expected {}, or module=level", LEVELS.join(", "));
        return Err(refused(filter, reason));
    }
    let directives: Vec<String> = directives.into_iter().map(quiet_libraries).collect();
    directives.join(",").parse().map_err(|error: ParseError| refused(filter, error.to_string()))
}

fn refused(filter: &str, reason: String) -> TelemetryError {
    TelemetryError { filter: filter.to_owned(), reason }
}

/// Rewrites a bare level such as `info` so that it applies only to Quipu's crates. Other libraries then log only
/// errors, because they warn about normal events, such as a peer that is down, which Quipu reports itself.
fn quiet_libraries(directive: &str) -> String {
    match directive.to_ascii_lowercase().as_str() {
        "error" => format!("error,{MUTED_LOGS}"),
        level @ ("warn" | "info" | "debug" | "trace") => format!("error,{MUTED_LOGS},quipu={level}"),
        _ => directive.to_owned(),
    }
}

/// Logs each panic as one line, with its location.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let payload = panic.payload();
        let message = payload
            .downcast_ref::<&str>()
            .map(ToString::to_string)
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "no message".to_owned());
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let backtrace = std::backtrace::Backtrace::capture();
        let backtrace = match backtrace.status() {
            std::backtrace::BacktraceStatus::Captured => backtrace.to_string(),
            _ => String::new(),
        };
        tracing::error!(place, backtrace, "panicked: {message}");
    }));
}

#[cfg(test)]
mod tests {
    use super::{MAX_FILTER_BYTES, MUTED_LOGS, parse, quiet_libraries};

    #[test]
    fn invalid_log_filter_is_refused_with_the_reason() {
        for good in ["info", "WARN", "off", "info,quipu_raft=debug", "error,quipu=trace"] {
            assert!(parse(good).is_ok(), "{good}");
        }
        // Blanks of any kind are around directives, and no part of them.
        for blank in [" info", "info ", "info, quipu_raft=debug", "\u{3000}a=debug", "a=debug\u{a0}, \u{2003}warn"] {
            let parsed = parse(blank).unwrap_or_else(|error| panic!("{blank:?}: {error}")).to_string();
            assert!(!parsed.contains(char::is_whitespace), "{blank:?} became {parsed:?}");
            assert!(!parsed.contains("info="), "{blank:?} became {parsed:?}, a module of that name");
        }
        let refusal = |filter: &str| parse(filter).err().unwrap_or_else(|| panic!("{filter} was taken")).to_string();
        assert!(refusal("inf").contains("unknown level \"inf\": expected off, error, warn"), "{}", refusal("inf"));
        assert!(refusal("").contains("unknown level"));
        assert!(refusal("info,quipu_raft").contains("module=level"));
        assert!(refusal("quipu_server[x{y=1}]=debug").contains("names a span"));
        assert!(refusal("quipu=loud").contains("cannot log at \"quipu=loud\""));
        let long = "quipu=info,".repeat(200);
        assert!(refusal(&long).contains(&format!("2200 bytes: expected at most {MAX_FILTER_BYTES}")));
    }

    #[test]
    fn plain_log_level_applies_to_quipu_and_directives_apply_as_given() {
        assert_eq!(quiet_libraries("DEBUG"), format!("error,{MUTED_LOGS},quipu=debug"));
        assert_eq!(quiet_libraries("openraft=info"), "openraft=info");
        let parsed = |filter: &str| parse(filter).expect("a filter").to_string();
        assert_eq!(parsed("info,quipu_raft=trace"), parsed("quipu_raft=trace,quipu=info,error"));
        assert_eq!(parsed("info"), parsed("error,quipu=info"));
    }
}
