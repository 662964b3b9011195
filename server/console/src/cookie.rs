//! The cookie that names a session.

use http::HeaderMap;
use http::header::{COOKIE, HOST};
use http::uri::Authority;

const ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Lax";

/// Returns the value of the cookie in the `headers` of a request.
pub(crate) fn value(headers: &HeaderMap) -> Option<&[u8]> {
    let prefix = format!("{}=", name(headers));
    let lists = headers.get_all(COOKIE).into_iter();
    let mut cookies = lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
    cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(prefix.as_bytes()))
}

/// Returns the text of `Set-Cookie` that stores `value`, in answer to a request with these `headers`.
pub(crate) fn set(headers: &HeaderMap, value: &str) -> String {
    format!("{}={value}; {ATTRIBUTES}", name(headers))
}

/// Returns the text of `Set-Cookie` that removes the cookie, in answer to a request with these `headers`.
pub(crate) fn remove(headers: &HeaderMap) -> String {
    format!("{}=; {ATTRIBUTES}; Max-Age=0", name(headers))
}

/// Returns the name of the cookie. It is the same on all nodes behind one address. It contains the port that the browser
/// uses, because browsers share cookies between the ports of one host, which may belong to different clusters.
fn name(headers: &HeaderMap) -> String {
    let host = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    match host.and_then(|host| host.port_u16()) {
        Some(port) => format!("__Host-quipu-{port}"),
        None => "__Host-quipu".to_owned(),
    }
}
