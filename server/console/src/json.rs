//! Finds the parts of a JSON text, exactly as they are written. Parsing the text into a value would round numbers and
//! reorder fields.

use std::borrow::Cow;

use serde::de::IgnoredAny;

/// Returns `bytes` if they are a JSON object or array.
pub(crate) fn checked(bytes: &[u8]) -> Option<&str> {
    let text = str::from_utf8(bytes).ok()?.trim_ascii();
    (text.starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok()).then_some(text)
}

/// Returns the name and the value of each member of an object or an array. The members of an array have empty names,
/// and any other value has no members. Does not validate the text.
pub(crate) fn members(json: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut at = if json.starts_with(['{', '[']) { 0 } else { json.len() };
    let members = std::iter::from_fn(move || next_member(json, &mut at));
    // The brackets of an empty object or array enclose an empty value.
    members.fuse().filter(|(_, value)| !value.is_empty())
}

/// Returns the name and the value that follow the bracket or comma at `at`, and moves `at` to the one after them.
fn next_member<'a>(json: &'a str, at: &mut usize) -> Option<(&'a str, &'a str)> {
    let bytes = json.as_bytes();
    let mut name = "";
    let mut part_start = *at + 1;
    let mut depth = 0_usize;
    loop {
        *at += 1;
        match bytes.get(*at)? {
            b'"' => *at = end_of_string(bytes, *at)?,
            b'{' | b'[' => depth += 1,
            b':' if depth == 0 => {
                name = json[part_start..*at].trim_ascii();
                part_start = *at + 1;
            }
            b',' | b'}' | b']' if depth == 0 => return Some((name, json[part_start..*at].trim_ascii())),
            b'}' | b']' => depth -= 1,
            _ => {}
        }
    }
}

/// Returns the position of the quote that ends the string which begins at `at`.
fn end_of_string(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += 1 + memchr::memchr2(b'"', b'\\', bytes.get(at + 1..)?)?;
        if bytes[at] == b'"' {
            return Some(at);
        }
        at += 1;
    }
}

/// Returns the value at a path such as `items.0.price`. A string loses its quotes.
pub(crate) fn field<'a>(json: &'a str, path: &str) -> Option<Cow<'a, str>> {
    let nested = path.split('.').try_fold(json, member);
    // The name of a field may itself have dots.
    let value = nested.or_else(|| member(json, path))?;
    Some(unquoted(value))
}

/// Returns the value with the name `key` in an object, or at that index in an array.
fn member<'a>(json: &'a str, key: &str) -> Option<&'a str> {
    let (_, value) = if json.starts_with('[') {
        members(json).nth(key.parse().ok()?)?
    } else {
        members(json).find(|(name, _)| unquoted(name) == key)?
    };
    Some(value)
}

/// Returns the content of a JSON string, with its escapes resolved. Other values are returned as they are.
fn unquoted(json: &str) -> Cow<'_, str> {
    if json.contains('\\') {
        serde_json::from_str(json).map_or(json.into(), Cow::Owned)
    } else {
        json.trim_matches('"').into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_short_text_causes_a_panic() {
        const PARTS: [char; 8] = ['{', '[', ']', '"', '\\', ':', ',', 'é'];
        for number in 0..1 << 18 {
            let text: String = (0..6).map(|place| PARTS[(number >> (3 * place)) & 7]).collect();
            assert!(members(&text).flat_map(|member| members(member.1)).count() < 3, "{text}");
        }
    }

    #[test]
    fn fields_keep_their_digits_and_their_order() {
        let json = checked(br#" {"z": 123456789012345678901234.10, "a\"": [{}, {"b": "\u00e9,]:\\"}], "x.y": null}"#)
            .expect("JSON");
        assert_eq!(members(json).map(|member| member.0).collect::<String>(), r#""z""a\"""x.y""#);
        assert_eq!(field(json, "z").as_deref(), Some("123456789012345678901234.10"));
        assert_eq!(field(json, "a\".1.b").as_deref(), Some("é,]:\\"));
        assert_eq!(field(json, "x.y").as_deref(), Some("null"));
        assert_eq!([field(json, "a\".0.b"), field(json, "z.0")], [None, None]);
        assert_eq!([checked(b"{]"), checked(b"[1] 2"), checked(b"[\"\xff\"]")], [None; 3]);
    }
}
