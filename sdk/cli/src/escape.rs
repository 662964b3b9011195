//! Texts that other clients have chosen, made safe for a terminal.

/// Replaces control characters by escapes such as `\n`.
pub(crate) fn escaped(text: &str) -> String {
    text.chars().map(|it| if it.is_control() { it.escape_default().to_string() } else { it.to_string() }).collect()
}
