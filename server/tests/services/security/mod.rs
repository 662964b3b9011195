//! Nodes with TLS: logins, permissions, quotas, the audit log, and the limits before a login.
//!
//! Handshakes are those of rustls, with certificates of the built-in CA. Only the nodes' clock is
//! moved, so that a client may still present a certificate that has expired for them.

mod acls;
mod audit;
mod cluster;
mod descriptors;
mod direct;
mod endpoints;
mod every_call;
mod identity;
mod kafka;
mod kafka_share_groups;
mod kafka_tools;
mod leases;
mod limits;
mod listeners;
mod peers;
mod permissions;
mod quotas;
mod revocation;
mod shares;
mod streams;

use std::fmt::Debug;
use std::str::FromStr;
use std::time::Duration;

use quipu_protocol::access::{Action, Permission};
use quipu_protocol::v1::error::Kind;
use tonic::{Response, Status};

use crate::node::{kind, within};

/// Pause between two checks of a condition that has no event.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const MINUTE: Duration = Duration::from_secs(60);

/// Parses the name of a log or a user, or a pattern.
fn parsed<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().expect(text)
}

fn permission(action: Action, pattern: &str) -> Permission {
    Permission::allow(action, parsed(pattern))
}

/// Returns the message of an answer, or the kind of its refusal.
async fn answer<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Kind> {
    within(call).await.map(Response::into_inner).map_err(|status| kind(&status))
}

/// Repeats `attempt` until it returns a value.
async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    within(async {
        loop {
            if let Some(value) = attempt().await {
                return value;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await
}

/// Repeats a call until its group has a leader. Panics at any other refusal.
async fn at_leader<T>(mut call: impl AsyncFnMut() -> Result<Response<T>, Status>) -> T {
    eventually(async || match answer(call()).await {
        Err(Kind::NotLeader(_) | Kind::Unavailable(_) | Kind::OutcomeUnknown(_)) => None,
        answered => Some(answered.expect("is answered")),
    })
    .await
}
