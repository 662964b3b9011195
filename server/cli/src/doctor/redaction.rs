//! Removes the logins and the queries from the URLs in a text.
//!
//! The clients of object stores and of OpenID providers quote their URLs in errors. A password may stand before the
//! host, and a signature in the query.

const REDACTED: &str = "REDACTED";

/// Returns `text` without the parts of its URLs that may be secret. A URL ends at the next white space.
pub(super) fn redact(text: &str) -> String {
    text.split_inclusive(char::is_whitespace).map(redact_word).collect()
}

/// Redacts one word, which may end with a white space.
fn redact_word(word: &str) -> String {
    let url = word.trim_end();
    let space = &word[url.len()..];
    let Some((scheme, rest)) = url.split_once("://") else { return word.to_owned() };
    let (address, query) = rest.split_once('?').map_or((rest, None), |(address, query)| (address, Some(query)));
    // An `@` after the `?` belongs to the query, or ends a password that contains a `?`.
    if query.is_some_and(|query| query.contains('@')) {
        return format!("{scheme}://{REDACTED}{space}");
    }
    let address = match address.rsplit_once('@') {
        Some((_, place)) => format!("{REDACTED}@{place}"),
        None => address.to_owned(),
    };
    let query = if query.is_some() { format!("?{REDACTED}") } else { String::new() };
    format!("{scheme}://{address}{query}{space}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_lose_their_logins_and_queries() {
        let cases = [
            ("cannot put http://ann:p/a@ss@minio:9000/a b", "cannot put http://REDACTED@minio:9000/a b"),
            ("GET https://host/a?sig=secret failed", "GET https://host/a?REDACTED failed"),
            ("s3://ann:pa?ss@bucket and s3://bob:pass@bucket", "s3://REDACTED and s3://REDACTED@bucket"),
            ("archive.store=s3://bucket/prefix", "archive.store=s3://bucket/prefix"),
            ("is ann@host up?\n", "is ann@host up?\n"),
        ];
        for (text, expected) in cases {
            assert_eq!(redact(text), expected);
        }
    }
}
