//! One record of the audit log.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::access::KeyId;
use quipu_protocol::units::{Precision, utc_text};
use quipu_protocol::{NodeId, Timestamp, UserName};
use serde::Serialize;

use crate::security::Principal;

/// Maximum length of a target, in bytes. The target of every valid call fits.
const MAX_TARGET_BYTES: usize = 64 << 10;
/// Maximum length of a message, in bytes.
const MAX_MESSAGE_BYTES: usize = 1_024;
/// Maximum length of a call's name, in bytes. It needs a limit, because even a client without a login can send any
/// name.
const MAX_CALL_BYTES: usize = 64;

/// A call that is recorded.
pub(in crate::security) struct Event<'a> {
    pub(in crate::security) principal: Option<&'a Principal>,
    /// Key of the connection's certificate.
    pub(in crate::security) key: Option<KeyId>,
    pub(in crate::security) from: SocketAddr,
    pub(in crate::security) call: &'a str,
    /// The call's arguments. Never contains a secret.
    pub(in crate::security) target: &'a str,
}

/// Result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::security) enum Outcome {
    /// The call is allowed, and about to be executed.
    Begun,
    Ok,
    Failed,
    /// The call may have taken effect.
    Unknown,
    Denied,
    /// A quota has refused the call.
    OverQuota,
    Login,
    LoginFailed,
    /// The record belongs to no call. Its message reports how many records were dropped.
    Dropped,
}

#[derive(Serialize)]
struct Record<'a> {
    time: String,
    node: u64,
    user: Option<String>,
    key: Option<String>,
    from: Option<SocketAddr>,
    call: Cow<'a, str>,
    target: Cow<'a, str>,
    result: Outcome,
    message: Cow<'a, str>,
}

impl Event<'_> {
    pub(super) const fn user(&self) -> Option<&UserName> {
        if let Some(Principal::User(user)) = self.principal { Some(user) } else { None }
    }
}

/// Returns a record as one line of JSON.
pub(super) fn encode(node: NodeId, now: Timestamp, event: Option<&Event<'_>>, result: Outcome, message: &str) -> Bytes {
    let since_1970 = Duration::from_millis(now.get().max(0).unsigned_abs());
    let record = Record {
        time: utc_text(since_1970, Precision::Milliseconds),
        node: node.get(),
        user: event.and_then(|event| match event.principal? {
            Principal::Plaintext => None,
            Principal::Node(node) => Some(format!("node/{node}")),
            Principal::User(user) => Some(user.to_string()),
        }),
        key: event.and_then(|event| Some(event.key?.to_string())),
        from: event.map(|event| event.from),
        call: shortened(event.map_or("", |event| event.call), MAX_CALL_BYTES),
        target: shortened(event.map_or("", |event| event.target), MAX_TARGET_BYTES),
        result,
        message: shortened(message, MAX_MESSAGE_BYTES),
    };
    serde_json::to_vec(&record).unwrap_or_default().into()
}

/// Truncates `text` to at most `max_bytes`, and appends the number of omitted bytes.
fn shortened(text: &str, max_bytes: usize) -> Cow<'_, str> {
    if text.len() <= max_bytes {
        return text.into();
    }
    let mut end = max_bytes;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    let (kept, cut) = text.split_at(end);
    format!("{kept} [and {} more bytes]", cut.len()).into()
}
