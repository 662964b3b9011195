//! Texts that other clients have chosen, made safe for a terminal or a shell.

/// Replaces control characters by escapes such as `\n`.
pub fn escaped(text: &str) -> String {
    text.chars()
        .map(
            |character| {
                if character.is_control() { character.escape_default().to_string() } else { character.to_string() }
            },
        )
        .collect()
}

/// Quotes a word if a shell needs that.
pub fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty()
        && word.chars().all(|character| character.is_ascii_alphanumeric() || "/._-:,=".contains(character));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Returns `quipu VERB NAMES FLAGS` for a shell. No name is taken for a flag.
pub fn command_line(verb: &str, names: &[&str], flags: &str) -> String {
    let words = names.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(" ");
    let parts =
        if names.iter().any(|name| name.starts_with('-')) { [flags, "--", &words] } else { [&words, flags, ""] };
    parts.iter().filter(|part| !part.is_empty()).fold(format!("quipu {verb}"), |line, part| format!("{line} {part}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostile_names_stay_names() {
        assert_eq!(command_line("log trim", &["a/0"], "--to 1"), "quipu log trim a/0 --to 1");
        assert_eq!(
            command_line("group delete", &["--owner=x", "';ls"], ""),
            r"quipu group delete -- --owner=x ''\'';ls'"
        );
    }
}
