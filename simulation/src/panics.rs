//! The first panic of the process, even in a task, as a broken promise.

use std::fs;
use std::panic::PanicHookInfo;
use std::path::PathBuf;
use std::sync::OnceLock;

use crate::violation::Violation;

/// Returns the first panic since [`listen`].
pub fn first() -> Option<Violation> {
    FIRST_PANIC.get().map(|panic| panicked(panic))
}

/// The promise that a panic breaks.
pub fn panicked(first: &str) -> Violation {
    Violation::new("no-panic", first)
}

static FIRST_PANIC: OnceLock<String> = OnceLock::new();

/// Keeps the first panic, and writes it to `note` at once. Works once in a process.
pub fn listen(note: Option<PathBuf>) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if FIRST_PANIC.set(described(info)).is_ok()
            && let (Some(note), Some(panic)) = (&note, FIRST_PANIC.get())
        {
            // A failure to write it cannot be reported to anyone.
            let _ = fs::write(note, panic);
        }
        print(info);
    }));
}

/// Place and message of a panic.
fn described(info: &PanicHookInfo<'_>) -> String {
    let payload = info.payload();
    let message = payload.downcast_ref::<String>().map(String::as_str);
    let message = message.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
    let place = info.location().map_or_else(|| "somewhere".to_owned(), ToString::to_string);
    format!("{place}: {message}")
}
