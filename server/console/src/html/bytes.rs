//! Keys and values: JSON folded, other bytes as text or hex. The output is bounded.
//!
//! Text may contain a few bytes that are not text, such as colour codes or letters in Latin-1. These are never
//! interpreted or guessed. Each is shown as an *escape* in a box, which no text of a record can imitate.

use maud::{Html, html};
use quipu_sdk::ByteCount;

use crate::json;

/// Depth of nesting down to which JSON can be unfolded. Deeper values are shown as plain text.
const MAX_DEPTH: usize = 8;
/// Maximum number of bytes of text in a one-line view.
const LINE_BYTES: usize = 160;
/// Number of bytes at the beginning that decide between text and hex, so that all views of a value agree.
const SAMPLE_BYTES: usize = 512;
/// Maximum length of the parameters of a colour code.
const MAX_PARAMETER_BYTES: usize = 32;

const ESCAPE: char = '\u{1b}';

/// Shows the beginning of `bytes` in one line.
pub(crate) fn line(bytes: Option<&[u8]>) -> Html {
    let Some(bytes) = bytes else { return html! { span.muted { "null" } } };
    html! {
        @if bytes.is_empty() { span.muted { "empty" } }
        @else if is_text(bytes) { code { (text(beginning(bytes, LINE_BYTES))) @if bytes.len() > LINE_BYTES { "…" } } }
        @else { span.muted { "hex " } code { (hex(&bytes[..bytes.len().min(16)])) @if bytes.len() > 16 { "…" } } }
    }
}

/// Shows that a record has no value.
pub(crate) fn tombstone() -> Html {
    html! { span.chip.muted title="The value is null" { "tombstone" } }
}

/// Shows the first `max_bytes` of `bytes`: as foldable JSON or as text if they are that, and otherwise in hex. `as_hex`
/// forces hex.
pub(crate) fn block(bytes: Option<&[u8]>, max_bytes: usize, as_hex: bool) -> Html {
    let Some(bytes) = bytes else { return line(None) };
    excerpt(beginning(bytes, max_bytes), bytes.len(), as_hex)
}

/// Like [`block`], for the [`beginning`] of a value that has `total_bytes`.
pub(crate) fn excerpt(shown: &[u8], total_bytes: usize, as_hex: bool) -> Html {
    let printable = |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' };
    html! {
        @if shown.is_empty() { (line(Some(shown))) }
        @else if as_hex || !is_text(shown) { pre.hex { @for (row, bytes) in shown.chunks(16).enumerate() {
            (format!("{:06x}  {:48} {}\n", row * 16, hex(bytes), bytes.iter().map(printable).collect::<String>()))
        } } }
        @else if let Some(json) = json::checked(shown) { .json { (folded("", json, 0)) } }
        @else { pre { "\n" (text(shown)) } }
        @if total_bytes > shown.len() {
            p.muted { "The first " (ByteCount(shown.len() as u64)) " of " (ByteCount(total_bytes as u64)) ". The download has all." }
        }
    }
}

/// Returns the first `max_bytes` of `bytes`, or up to three fewer so that no character of UTF-8 is cut in two.
pub(crate) fn beginning(bytes: &[u8], max_bytes: usize) -> &[u8] {
    if bytes.len() <= max_bytes {
        return bytes;
    }
    let continues_character = |at: &usize| bytes[*at] & 0b1100_0000 == 0b1000_0000;
    let end = (max_bytes.saturating_sub(3)..=max_bytes).rfind(|at| !continues_character(at));
    &bytes[..end.unwrap_or(max_bytes)]
}

/// Renders the JSON value `json`, labelled with `name`, as a tree. Its first two levels are unfolded.
fn folded(name: &str, json: &str, depth: usize) -> Html {
    let members = if depth < MAX_DEPTH { json::members(json).collect() } else { Vec::new() };
    let name = html! { @if !name.is_empty() { b { (text(name.as_bytes())) } ": " } };
    html! { @if members.is_empty() { div { (name) (text(json.as_bytes())) } } @else {
        details open[depth < 2] {
            summary { (name) span.muted { (json[..1]) (members.len()) (json[json.len() - 1..]) } }
            @for (name, value) in members { (folded(name, value, depth + 1)) }
        }
    } }
}

/// Returns true if `bytes` are more readable as text than in hex: at most two fifths of them are not UTF-8. A control
/// character counts three times, because binary numbers are full of them and words in other encodings have none.
fn is_text(bytes: &[u8]) -> bool {
    let sample = beginning(bytes, SAMPLE_BYTES);
    let invalid: usize = sample.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
    let controls = sample.iter().filter(|byte| byte.is_ascii_control() && !b"\t\r\n\x1b".contains(byte)).count();
    (invalid + 3 * controls) * 5 <= sample.len() * 2
}

/// A part of a text.
#[derive(Debug, PartialEq, Eq)]
enum Piece<'a> {
    Plain(&'a str),
    /// The description of bytes that must not reach the browser as they are.
    Escape(String),
}

fn text(bytes: &[u8]) -> Html {
    html! { @for piece in pieces(bytes) { @match piece {
        Piece::Plain(plain) => { (plain) }
        Piece::Escape(escape) => { span.escape { (escape) } }
    } } }
}

/// Divides `bytes` into plain text and escapes.
fn pieces(bytes: &[u8]) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        while let Some((at, character)) = rest.char_indices().find(|(at, character)| misleads(*character, &rest[*at..]))
        {
            let (escape, length) = escape(character, &rest[at..]);
            pieces.push(Piece::Plain(&rest[..at]));
            pieces.push(Piece::Escape(escape));
            rest = &rest[at + length..];
        }
        pieces.push(Piece::Plain(rest));
        pieces.extend(chunk.invalid().iter().map(|byte| Piece::Escape(format!("\\x{byte:02x}"))));
    }
    pieces.retain(|piece| *piece != Piece::Plain(""));
    pieces
}

/// Returns true if `character`, with which `text` begins, could mislead the reader: it is a control other than a tab or
/// a line break, it changes the direction of text, or it is invisible. The joiners that emoji and some scripts need are
/// left alone.
fn misleads(character: char, text: &str) -> bool {
    match character {
        '\t' | '\n' => false,
        '\r' => !text.starts_with("\r\n"),
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => true,
        '\u{ad}' | '\u{200b}' | '\u{2028}' | '\u{2029}' | '\u{2060}'..='\u{2064}' | '\u{feff}' => true,
        '\u{e0000}'..='\u{e007f}' => true,
        _ => character.is_control(),
    }
}

/// Returns the escape for `character`, with which `text` begins, and the number of bytes that it stands for. A colour
/// code is one escape.
fn escape(character: char, text: &str) -> (String, usize) {
    if let Some(code) = text.strip_prefix(ESCAPE).and_then(colour_code) {
        return (format!("\\e{code}"), ESCAPE.len_utf8() + code.len());
    }
    let escape = match character {
        '\r' => "\\r".to_owned(),
        '\0'..='\x7f' => format!("\\x{:02x}", u32::from(character)),
        _ => format!("U+{:04X}", u32::from(character)),
    };
    (escape, character.len_utf8())
}

/// Returns the colour code with which `text` begins, such as `[1;31m`.
fn colour_code(text: &str) -> Option<&str> {
    let parameters = text.strip_prefix('[')?.bytes().take(MAX_PARAMETER_BYTES);
    let length = parameters.take_while(|byte| byte.is_ascii_digit() || *byte == b';').count();
    text.get(..length + "[m".len()).filter(|code| code.ends_with('m'))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x} ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the one-line view of `bytes`, with each escape in ‹ ›.
    fn shown(bytes: &[u8]) -> String {
        let html = line(Some(bytes)).into_string().replace("<span class=\"escape\">", "‹").replace("</span>", "›");
        html.replace("<code>", "").replace("</code>", "")
    }

    #[test]
    fn log_line_with_a_colour_code_or_a_latin_1_letter_stays_text() {
        assert_eq!(shown(b"\x1b[1;31mERROR\x1b[0m disk"), r"‹\e[1;31m›ERROR‹\e[0m› disk");
        assert_eq!(shown(b"Gr\xf6\xdfe"), r"Gr‹\xf6›‹\xdf›e");
        assert_eq!(shown(b"a line that ends with\0"), r"a line that ends with‹\x00›");
    }

    #[test]
    fn text_can_neither_imitate_an_escape_nor_hide_behind_one() {
        assert_eq!(shown(br"caf\xe9"), r"caf\xe9");
        assert_eq!(shown(b"\x1b[<b>m\x1b[2J"), r"‹\x1b›[&lt;b&gt;m‹\x1b›[2J");
        assert_eq!(shown("ad\u{200b}min\u{202e}\u{85}".as_bytes()), "ad‹U+200B›min‹U+202E›‹U+0085›");
        assert_eq!(shown(b"denied\rgranted\r\n"), "denied‹\\r›granted\r\n");
        assert!(!block(Some("{\"\u{202e}\": \"\u{202e}\"}".as_bytes()), 99, false).into_string().contains('\u{202e}'));
    }

    #[test]
    fn binary_values_are_hex() {
        for bytes in [&42_u64.to_be_bytes()[..], b"h\0i\0", b"\xff\xd8\xff\xe0JFIF"] {
            assert!(!is_text(bytes), "{bytes:?}");
        }
    }

    #[test]
    fn limit_cuts_no_character_in_two() {
        assert_eq!(beginning("aé".as_bytes(), 2), b"a");
        assert_eq!(beginning(&[0x80; 9], 5).len(), 5);
    }

    #[test]
    fn deep_json_is_folded_to_a_limit() {
        let json = "[".repeat(30_000) + &"]".repeat(30_000);
        assert_eq!(block(Some(json.as_bytes()), 1 << 16, false).into_string().matches("<details").count(), MAX_DEPTH);
    }
}
