//! Keys and values: JSON folded, other bytes as text or hex. The output is bounded.

use maud::{Markup, html};
use quipu_sdk::ByteCount;

use crate::json;

/// Depth of nesting down to which JSON can be unfolded. Deeper values are shown as plain text.
const MAX_DEPTH: usize = 8;
/// Maximum number of bytes of text in a one-line view.
const LINE_BYTES: usize = 120;

/// Shows the beginning of `bytes` in one line.
pub(crate) fn line(bytes: Option<&[u8]>) -> Markup {
    let Some(bytes) = bytes else { return html! { span.muted { "null" } } };
    html! { @match text(bytes, LINE_BYTES) {
        Some("") => span.muted { "empty" },
        Some(text) => code { (text) @if text.len() < bytes.len() { "…" } },
        None => { span.muted { "hex " } code { (hex(&bytes[..bytes.len().min(16)])) @if bytes.len() > 16 { "…" } } },
    } }
}

/// Shows the first `max_bytes` of `bytes`: as foldable JSON or as text if they are that, and otherwise in hex. `as_hex`
/// forces hex.
pub(crate) fn block(bytes: Option<&[u8]>, max_bytes: usize, as_hex: bool) -> Markup {
    let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else { return line(bytes) };
    let shown = &bytes[..bytes.len().min(max_bytes)];
    let printable = |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' };
    html! {
        @match (text(bytes, max_bytes).filter(|_| !as_hex), json::checked(shown)) {
            (Some(_), Some(json)) => .json { (folded("", json, 0)) },
            (Some(text), None) => pre { "\n" (text) },
            (None, _) => pre.hex { @for (row, bytes) in shown.chunks(16).enumerate() {
                (format!("{:06x}  {:48} {}\n", row * 16, hex(bytes), bytes.iter().map(printable).collect::<String>()))
            } },
        }
        @if bytes.len() > max_bytes {
            p.muted { "The first " (ByteCount(max_bytes as u64)) " of " (ByteCount(bytes.len() as u64)) ". The download has all." }
        }
    }
}

/// Renders the JSON value `json`, labelled with `name`, as a tree. Its first two levels are unfolded.
fn folded(name: &str, json: &str, depth: usize) -> Markup {
    let members = if depth < MAX_DEPTH { json::members(json).collect() } else { Vec::new() };
    let name = html! { @if !name.is_empty() { b { (name) } ": " } };
    html! { @if members.is_empty() { div { (name) (json) } } @else {
        details open[depth < 2] {
            summary { (name) span.muted { (json[..1]) (members.len()) (json[json.len() - 1..]) } }
            @for (name, value) in members { (folded(name, value, depth + 1)) }
        }
    } }
}

/// Returns the first `max_bytes` of `bytes` as text. Returns `None` if they are not UTF-8, or if they contain a
/// character that could mislead the reader: a control other than white space, or one that changes the direction of
/// text.
fn text(bytes: &[u8], max_bytes: usize) -> Option<&str> {
    let text = match str::from_utf8(&bytes[..bytes.len().min(max_bytes)]) {
        Ok(text) => text,
        // The limit has cut a character in two.
        Err(cut) if cut.error_len().is_none() && bytes.len() > max_bytes => {
            str::from_utf8(&bytes[..cut.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    let misleads = |character: char| {
        (character.is_control() && !"\t\r\n".contains(character))
            || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    (!text.contains(misleads)).then_some(text)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x} ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_character_leaves_text_and_a_wrong_one_gives_hex() {
        assert_eq!(text("aé".as_bytes(), 2), Some("a"));
        assert_eq!([text(b"a\xc3", 2), text(b"a\0", 2), text("\u{202e}".as_bytes(), 9)], [None; 3]);
    }

    #[test]
    fn deep_json_is_folded_to_a_limit() {
        let json = "[".repeat(30_000) + &"]".repeat(30_000);
        assert_eq!(block(Some(json.as_bytes()), 1 << 16, false).0.matches("<details").count(), MAX_DEPTH);
    }
}
