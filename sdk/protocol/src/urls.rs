//! Secrets in URLs that operators configure. Such a URL may be malformed, so no parser of URLs is used.

/// Returns true if `url` has a user name or a password, as in `https://ann:secret@example.com`.
///
/// An `@` in the path alone is no login. But a password may contain a `/`, and its start then looks like a port that is
/// no number.
pub fn has_login(url: &str) -> bool {
    let Some((_, rest)) = url.split_once("://") else { return false };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or(rest);
    let after_ipv6 = authority.rsplit(']').next().unwrap_or(authority);
    let has_bad_port = after_ipv6.split_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err());
    authority.contains('@') || (has_bad_port && rest.contains('@'))
}

/// Returns `url` for a message, with `…` in place of its login and its query.
///
/// A password may contain any character, so all before the last `@` is hidden, even if that `@` may belong to the path.
/// The scheme may be missing or mistyped. An absolute path, and a text without a colon, stay as they are.
pub fn without_secrets(url: &str) -> String {
    let (scheme, rest) = match url.find("://") {
        Some(position) => url.split_at(position + "://".len()),
        None if url.contains(':') && !url.starts_with('/') => ("", url),
        None => return url.to_owned(),
    };
    let (address, query) = rest.split_once('?').map_or((rest, None), |(address, query)| (address, Some(query)));
    // An `@` after the `?` belongs to the query, or ends a password that contains a `?`.
    if query.is_some_and(|query| query.contains('@')) {
        return format!("{scheme}…");
    }
    let (login, place) = address.rsplit_once('@').map_or(("", address), |(_, place)| ("…@", place));
    let query = if query.is_some() { "?…" } else { "" };
    format!("{scheme}{login}{place}{query}")
}

/// Returns `text` with each URL in it [`without_secrets`]. A URL ends at the next white space. Quotes and brackets that
/// close there are kept.
pub fn text_without_secrets(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for word in text.split_inclusive(char::is_whitespace) {
        let url = word.trim_end().trim_end_matches(['"', '\'', ']', ')', ',']);
        if url.contains("://") {
            shown.push_str(&without_secrets(url));
            shown.push_str(&word[url.len()..]);
        } else {
            shown.push_str(word);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_is_found_whatever_the_password_contains() {
        for password in ["secret", "sec/ret", "sec#ret", "sec?ret", "sec^ret", "sec@ret", "/secret"] {
            assert!(has_login(&format!("https://ann:{password}@example.com/keys")), "{password}");
        }
    }

    #[test]
    fn at_sign_in_a_path_is_no_login() {
        for url in ["https://example.com:8443/jwk/ann@example.com", "https://[::1]/a@b", "/keys/a:b@c?d"] {
            assert!(!has_login(url), "{url}");
        }
    }

    #[test]
    fn login_and_query_are_hidden() {
        let cases = [
            ("https://ann:secret@example.com/keys?key=secret", "https://…@example.com/keys?…"),
            ("https://ann:123/secret@example.com", "https://…@example.com"),
            ("https://ann:12#sec ret@example.com", "https://…@example.com"),
            ("https://secret/token@example.com", "https://…@example.com"),
            ("https://ann:sec?ret@example.com", "https://…"),
            ("https://example.com?mail=a@b&key=secret", "https://…"),
            ("ann:secret@example.com:7001", "…@example.com:7001"),
            ("s3:bucket?sig=secret", "s3:bucket?…"),
            ("s3://bucket/prefix", "s3://bucket/prefix"),
            ("/keys/a:b@c?d", "/keys/a:b@c?d"),
        ];
        for (url, expected) in cases {
            assert_eq!(without_secrets(url), expected);
        }
    }

    #[test]
    fn text_loses_only_the_secrets_of_its_urls() {
        let cases = [
            ("cannot put http://ann:p/a@ss@minio:9000/a b", "cannot put http://…@minio:9000/a b"),
            (r#"jwks = ["https://host/a?sig=secret"] is no text"#, r#"jwks = ["https://host/a?…"] is no text"#),
            ("s3://ann:pa?ss@bucket and s3://bob:pass@bucket", "s3://… and s3://…@bucket"),
            ("is User:ann@host up?\n", "is User:ann@host up?\n"),
        ];
        for (text, expected) in cases {
            assert_eq!(text_without_secrets(text), expected);
        }
    }
}
