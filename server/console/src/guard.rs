//! Defences against other web sites, and against the contents of records.

use std::net::IpAddr;

use http::uri::Authority;
use http::{HeaderValue, Method, Request, Response, StatusCode};

use crate::ConsoleConfig;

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

/// The way in which a request has reached the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Without encryption. That is possible even if the node has TLS.
    Plaintext,
    /// Over the node's TLS.
    Tls,
}

/// The reason for which a request is refused before it is looked at.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("this node requires TLS: use https://, or set server.console_proxy_ends_tls for a proxy that ends TLS")]
    Plaintext,
    #[error("this node requires TLS: use https://. A proxy that ends TLS must send X-Forwarded-Proto: https")]
    PlaintextAtProxy,
    #[error("Host {0:?} is refused: use an IP address, localhost or TLS, or add the name to server.console_hosts")]
    Host(String),
    #[error("this method is refused: expected GET, HEAD or POST")]
    Method,
    #[error("a request from another origin than {host:?} is refused: a proxy must pass on Host")]
    Origin { host: String },
}

impl Refusal {
    pub(crate) const fn status(&self) -> StatusCode {
        match self {
            Self::Plaintext | Self::PlaintextAtProxy => StatusCode::BAD_REQUEST,
            Self::Host(_) | Self::Method | Self::Origin { .. } => StatusCode::FORBIDDEN,
        }
    }
}

/// Refuses a request that another web site has caused, unless the user has followed a link. Also refuses plaintext if the
/// node has TLS, unknown host names in plaintext, and unsupported methods.
pub(crate) fn check<B>(request: &Request<B>, transport: Transport, config: &ConsoleConfig) -> Result<(), Refusal> {
    let header = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or("?"));
    let has_tls = config.certs.is_some();
    if has_tls && transport == Transport::Plaintext {
        if !config.proxy_ends_tls {
            return Err(Refusal::Plaintext);
        }
        // The header proves nothing against an attacker. It keeps a browser that has not used TLS from getting the login
        // form, and from sending a password in plaintext.
        if header("x-forwarded-proto") != Some("https") {
            return Err(Refusal::PlaintextAtProxy);
        }
    }
    let host = header("host").unwrap_or_default();
    // An attacker can point a DNS name of their own at this machine (DNS rebinding), and the browser would treat the
    // console as part of their site. With TLS, the certificate would not match that name.
    if transport == Transport::Plaintext && !is_own_host(host, config) {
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

/// Returns true if `host` is localhost, an IP address, a configured name, or the node's advertised one.
fn is_own_host(host: &str, config: &ConsoleConfig) -> bool {
    let Some(name) = name_in(host) else { return false };
    let is_ip_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    name == "localhost" || is_ip_address || config.hosts.contains(&name) || Some(name) == name_in(&config.address)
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
    use quipu_admin::doctor::Site;
    use quipu_sdk::NodeId;

    use super::*;

    fn without_tls() -> ConsoleConfig {
        ConsoleConfig {
            node: NodeId::new(1),
            address: "db1:7001".to_owned(),
            hosts: vec!["console.example.com".to_owned()],
            proxy_ends_tls: false,
            certs: None,
            site: Site { restart_command: String::new(), renew_command: String::new(), node_dir: None },
        }
    }

    fn request(method: &str, headers: &[(&str, &str)]) -> Request<()> {
        let request = headers
            .iter()
            .fold(Request::builder().method(method), |request, (name, value)| request.header(*name, *value));
        request.body(()).expect("a request")
    }

    fn is_allowed(method: &str, headers: &[(&str, &str)]) -> bool {
        check(&request(method, headers), Transport::Plaintext, &without_tls()).is_ok()
    }

    #[test]
    fn node_with_tls_accepts_plaintext_only_by_its_setting() {
        let proxied = request("GET", &[("host", "console.example.com"), ("x-forwarded-proto", "https")]);
        let mut config = ConsoleConfig { certs: Some("certs".into()), ..without_tls() };
        assert!(matches!(check(&proxied, Transport::Plaintext, &config), Err(Refusal::Plaintext)));
        config.proxy_ends_tls = true;
        assert!(check(&proxied, Transport::Plaintext, &config).is_ok());
    }

    #[test]
    fn names_that_others_control_are_refused_without_tls() {
        for host in ["localhost:1", "127.0.0.1:1", "[::1]:1", "DB1", "Console.example.com:443"] {
            assert!(is_allowed("GET", &[("host", host)]), "{host}");
        }
        for host in ["", "example.com", "a.console.example.com", "localhost.example.com:1", "127.0.0.1.example.com"] {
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
