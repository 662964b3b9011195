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

/// Returns `url` for a message, with `…` in place of its login and its query. A text without a scheme stays as it is.
pub fn without_secrets(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (login, rest) = match rest.rsplit_once('@') {
        Some((_, after_login)) if has_login(url) => ("…@", after_login),
        _ => ("", rest),
    };
    let (place, query) = rest.split_once('?').map_or((rest, ""), |(place, _)| (place, "?…"));
    format!("{scheme}://{login}{place}{query}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_and_query_are_hidden_whatever_the_password_contains() {
        for password in ["secret", "sec/ret", "sec#ret", "sec?ret", "sec^ret", "sec@ret", "/secret"] {
            let url = format!("https://ann:{password}@example.com/keys?key=secret");
            assert!(has_login(&url), "{url}");
            assert_eq!(without_secrets(&url), "https://…@example.com/keys?…");
        }
    }

    #[test]
    fn at_sign_in_a_path_is_no_login() {
        for url in ["https://example.com:8443/jwk/ann@example.com", "https://[::1]/a@b", "/keys/a:b@c?d"] {
            assert!(!has_login(url), "{url}");
            assert_eq!(without_secrets(url), url);
        }
    }
}
