//! HTTP requests to a node.

use std::io;

use quipu_sdk::system;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::TIMEOUT;

/// Requests `path` from `address`. Returns the status and the body.
///
/// # Errors
/// If there is no answer, or none in HTTP.
pub async fn http_get(address: &str, path: &str) -> io::Result<(u16, String)> {
    let answer = http_request(address, &format!("GET {path}"), &[("host", address)], "").await?;
    Ok((answer.status, answer.body))
}

/// An answer in HTTP.
#[derive(Debug)]
pub struct HttpAnswer {
    /// The status code.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body.
    pub body: String,
}

/// Sends a request in plaintext to `address`. `method_and_path` is a text such as `POST /login`.
///
/// # Errors
/// If there is no answer, or none in HTTP.
pub async fn http_request(
    address: &str,
    method_and_path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> io::Result<HttpAnswer> {
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let length = body.len();
    let request =
        format!("{method_and_path} HTTP/1.1\r\n{headers}content-length: {length}\r\nconnection: close\r\n\r\n{body}");
    let asked = async {
        let mut connection = system::environment().network.connect(address).await?;
        connection.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await?;
        parsed(&answer).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, answer))
    };
    tokio::time::timeout(TIMEOUT, asked).await?
}

/// Value of a metric without labels, from the node with the HTTP address `address`.
///
/// # Panics
/// If the node does not report it.
pub async fn metric(address: &str, name: &str) -> u64 {
    let (status, page) = http_get(address, "/metrics").await.unwrap_or_else(|error| panic!("{address}: {error}"));
    assert_eq!(status, 200, "{page}");
    let sample = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    sample.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{name} is not in {page}"))
}

fn parsed(answer: &str) -> Option<HttpAnswer> {
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some(HttpAnswer { status, head: head.to_owned(), body: body.to_owned() })
}
