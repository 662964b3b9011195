//! Defences against other web sites, and against the contents of records.

use std::net::IpAddr;

use http::uri::Authority;
use http::{HeaderValue, Method, Request, Response};

/// Headers of every response. They allow only the console's own scripts and styles, and forbid framing and caching.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, a browser would send forms with `Origin: null`.
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// The reason for which a request is refused before it is looked at.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("Host {0:?} is refused: use an IP address, localhost, the advertised name, or TLS")]
    Host(String),
    #[error("this method is refused: expected GET, HEAD or POST")]
    Method,
    #[error("a request from another origin than {host:?} is refused: a proxy must pass on Host")]
    Origin { host: String },
}

/// Refuses a request that another web site has caused, unless the user has followed a link. Also refuses unknown host
/// names without TLS, and unsupported methods. `address` is the node's own address.
pub(crate) fn check<B>(request: &Request<B>, address: &str, has_tls: bool) -> Result<(), Refusal> {
    let header = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = header("host").unwrap_or_default();
    // An attacker can point a DNS name of their own at this machine (DNS rebinding), and the browser would treat the
    // console as part of their site. With TLS, the certificate would not match that name.
    if !has_tls && !is_own_host(host, address) {
        return Err(Refusal::Host(host.to_owned()));
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD | Method::POST) {
        return Err(Refusal::Method);
    }

    let is_own_origin = |origin: &str| {
        let has_scheme_and_host = |scheme| origin.strip_prefix(scheme) == Some(host);
        has_scheme_and_host("https://") || (!has_tls && has_scheme_and_host("http://"))
    };
    let is_other_origin = header("origin").is_some_and(|origin| !is_own_origin(origin));
    let is_other_site = matches!(header("sec-fetch-site"), Some("cross-site" | "same-site"));
    let follows_link = request.method() == Method::GET && header("sec-fetch-dest") == Some("document");
    if is_other_origin || (is_other_site && !follows_link) {
        return Err(Refusal::Origin { host: host.to_owned() });
    }
    Ok(())
}

/// Returns true if `host` is localhost, an IP address, or the name in the node's own `address`.
fn is_own_host(host: &str, address: &str) -> bool {
    let Some(name) = name_in(host) else { return false };
    let is_ip_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    name == "localhost" || is_ip_address || Some(name) == name_in(address)
}

/// Returns `address` without its port, in lower case.
fn name_in(address: &str) -> Option<String> {
    let authority: Authority = address.parse().ok()?;
    Some(authority.host().to_ascii_lowercase())
}

/// Adds the headers with which a browser isolates the console.
pub(crate) fn protected<B>(mut response: Response<B>) -> Response<B> {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Returns `path` if it is a safe target after a login, and otherwise `/`. A safe path stays on this host, and is not
/// the login page itself.
pub(crate) fn local_path(path: &str) -> &str {
    let is_local =
        matches!(path.as_bytes(), [b'/', b'a'..=b'z', ..]) && path.bytes().all(|byte| byte.is_ascii_graphic());
    if is_local && path != "/login" { path } else { "/" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(method: &str, headers: &[(&str, &str)]) -> bool {
        let request = headers
            .iter()
            .fold(Request::builder().method(method), |request, (name, value)| request.header(*name, *value));
        check(&request.body(()).expect("a request"), "db1:7001", false).is_ok()
    }

    #[test]
    fn names_that_others_control_are_refused_without_tls() {
        for host in ["localhost:1", "127.0.0.1:1", "[::1]:1", "DB1"] {
            assert!(is_allowed("GET", &[("host", host)]), "{host}");
        }
        for host in ["", "example.com", "localhost.example.com:1", "127.0.0.1.example.com"] {
            assert!(!is_allowed("GET", &[("host", host)]), "{host}");
        }
    }

    #[test]
    fn other_sites_may_only_link() {
        let (host, other) = (("host", "localhost:1"), ("sec-fetch-site", "same-site"));
        assert!(is_allowed("POST", &[host, ("origin", "http://localhost:1")]));
        assert!(!is_allowed("POST", &[host, ("origin", "http://localhost:2")]));
        assert!(!is_allowed("POST", &[host, ("origin", "null")]));
        assert!(is_allowed("GET", &[host, other, ("sec-fetch-dest", "document")]));
        assert!(!is_allowed("POST", &[host, other, ("sec-fetch-dest", "document")]));
        assert!(!is_allowed("GET", &[host, other, ("sec-fetch-dest", "image")]));
    }

    #[test]
    fn login_leads_to_no_other_host() {
        assert_eq!(local_path("/log?log=a"), "/log?log=a");
        assert_eq!(["//a.b", "/\\a.b", "/\t/a.b", "https://a.b", "/a\r\nb: c"].map(local_path), ["/"; 5]);
    }
}
