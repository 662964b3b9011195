//! Texts that other clients have chosen, made safe for a terminal or a shell.

/// Replaces control characters by escapes such as `\n`.
pub fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Quotes a word if a shell needs that.
pub fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty()
        && word.chars().all(|character| character.is_ascii_alphanumeric() || "/._-:,=".contains(character));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Returns `quipu VERB NAMES FLAGS` for a shell. If a name starts with a dash, the form is `quipu VERB FLAGS -- NAMES`,
/// so that the name is not parsed as a flag.
pub fn command_line(verb: &str, names: &[&str], flags: &str) -> String {
    let words = names.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(" ");
    let looks_like_flag = names.iter().any(|name| name.starts_with('-'));
    let arguments = if looks_like_flag { [flags, "--", &words] } else { [&words, flags, ""] };
    let mut line = format!("quipu {verb}");
    for argument in arguments {
        if !argument.is_empty() {
            line = format!("{line} {argument}");
        }
    }
    line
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
