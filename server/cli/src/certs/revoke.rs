//! `quipu certs revoke` and `revoked`: keys that the cluster refuses.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table};
use quipu_sdk::system::tls::CERTIFICATE_FILE;
use quipu_sdk::{Client, Environment, KeyId, NodeId, NodeStatus};
use serde_json::json;

use super::{holder, read_certificate, utc};
use crate::report;

/// Longest time until a node uses a renewed certificate. It reads its files once a second.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two questions for the keys of the nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Revoke the key of a node or a user.
///
/// Within 5 s, all nodes refuse certificates with this key, and close their connections. This
/// cannot be undone. The holder can get a new certificate, which has a new key.
///
/// To replace a key that is in use, copy tls.crt, renew the certificate, and then revoke the copy.
/// The key of a running node needs --force. A key that several nodes are using is always refused,
/// and so is the key in use of a certificate for all nodes.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs revoke billing                       the key of billing/tls.crt
  quipu certs revoke former-node-2.crt")]
pub(crate) struct RevokeArguments {
    /// Directory with a tls.crt, a file with a certificate, or a key id from `quipu certs show`.
    #[arg(value_name = "DIR|FILE|KEY_ID")]
    target: PathBuf,
    /// Revoke the key even if a running node uses it. That stops the node's work until it has a new
    /// certificate, so ask `quipu node may-stop` first.
    #[arg(long)]
    force: bool,
}

/// List the revoked keys.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs revoked --json")]
pub(crate) struct RevokedArguments {
    /// Print one line of JSON for each key.
    #[arg(long)]
    json: bool,
}

impl RevokeArguments {
    pub(super) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        let (key, holder) = key_of(&self.target)?;
        let of_holder = holder.map(|holder| format!(" of {holder}")).unwrap_or_default();
        let user = node_that_keeps(key, client, environment).await;
        if let Some(node) = user
            && !self.force
        {
            return Err(Failure::Refused(format!(
                "node {node} is using this key, and would be cut off; nothing was revoked. Give it a new certificate \
                 with `quipu certs node` first, or pass --force"
            )));
        }
        if client.access().revoke_key(key).await? {
            writeln!(std::io::stdout(), "revoked the key {key}{of_holder}")?;
            match user {
                Some(node) => report(&format!(
                    "warning: node {node} was using this key, and is now cut off. It returns without a restart once it \
                     has a new certificate from `quipu certs node`"
                )),
                None => {
                    report("next: if its holder has no newer certificate, issue one with `quipu certs node` or `user`");
                }
            }
        } else {
            writeln!(std::io::stdout(), "the key {key}{of_holder} was revoked before")?;
        }
        Ok(())
    }
}

/// Returns a node that uses `key`, and still does so after the time that a renewal of its certificate takes.
async fn node_that_keeps(key: KeyId, client: &Client, environment: &Environment) -> Option<NodeId> {
    let clock = &environment.clock;
    let deadline = clock.monotonic() + RENEWAL_TIMEOUT;
    loop {
        let node = node_that_uses(key, client).await?;
        if clock.monotonic() >= deadline {
            return Some(node);
        }
        clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Returns a running node whose certificate has `key`; `None` if there is none, or if the status is not available.
async fn node_that_uses(key: KeyId, client: &Client) -> Option<NodeId> {
    let status = client.status().await.ok()?;
    let uses_key = |node: &&NodeStatus| node.security.is_some_and(|security| security.key == Some(key));
    status.nodes.iter().find(uses_key).map(|node| node.id)
}

impl RevokedArguments {
    pub(super) async fn run(self, client: &Client) -> Result<(), Failure> {
        let keys = client.access().revoked_keys().await?;
        if self.json {
            for (key, time) in keys {
                output::print_json(&json!({ "key_id": key.to_string(), "revoked_at_ms": time.get() }))?;
            }
        } else if keys.is_empty() {
            report("no key is revoked");
        } else {
            let mut table = Table::new(["key id", "revoked"]);
            for (key, time) in keys {
                table.row([&key, &utc(time)]);
            }
            table.write(&mut output::for_people(), "")?;
        }
        Ok(())
    }
}

/// Returns the key that `target` names, and its holder if that is known.
pub(super) fn key_of(target: &Path) -> Result<(KeyId, Option<String>), Failure> {
    if matches!(target.try_exists(), Ok(false)) {
        let key = target.to_string_lossy().parse().map_err(|_| {
            let target = target.display();
            Failure::Refused(format!("{target} is no directory, no file, and no key id of 64 hexadecimal digits"))
        })?;
        return Ok((key, None));
    }
    let file = if target.is_dir() { target.join(CERTIFICATE_FILE) } else { target.to_owned() };
    let certificate = read_certificate(&file)?;
    if certificate.is_authority {
        let file = file.display();
        return Err(Failure::Refused(format!("{file} belongs to a CA: replace that with `quipu certs rotate-ca`")));
    }
    Ok((certificate.key, Some(holder(&certificate))))
}
