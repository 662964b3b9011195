//! `quipu certs revoke` and `revoked`: keys that the cluster refuses.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table};
use quipu_sdk::system::tls::{CERTIFICATE_FILE, CertificateInfo};
use quipu_sdk::{Client, Environment, KeyId, NodeState, NodeStatus, Subject};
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
/// A key that a node is using needs --force, and so does one that a silent node may be using. A key
/// that several nodes are using is always refused, and so is the key in use of a certificate for
/// all nodes.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs revoke billing                       the key of billing/tls.crt
  quipu certs revoke former-node-2.crt")]
pub(crate) struct RevokeArguments {
    /// Directory with a tls.crt, a file with a certificate, or a key id from `quipu certs show`.
    #[arg(value_name = "DIR|FILE|KEY_ID")]
    target: PathBuf,
    /// Revoke the key even if a node may be using it. That node is cut off until it has a new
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
        let (key, certificate) = key_of(&self.target)?;
        let subject = certificate.as_ref().and_then(|certificate| certificate.subject.as_ref());
        let may_be_of_a_node = certificate.is_none() || matches!(subject, Some(Subject::Node(_) | Subject::AnyNode));
        if may_be_of_a_node && !self.force {
            wait_until_unused(key, subject, client, environment).await?;
        }

        let of_holder = certificate.map(|certificate| format!(" of {}", holder(&certificate))).unwrap_or_default();
        if client.access().revoke_key(key).await? {
            writeln!(std::io::stdout(), "revoked the key {key}{of_holder}")?;
            report("next: if its holder has no newer certificate, issue one with `quipu certs node` or `user`");
        } else {
            writeln!(std::io::stdout(), "the key {key}{of_holder} was revoked before")?;
        }
        Ok(())
    }
}

/// Fails unless the nodes show that they have other keys than `key`. They get the time that a renewal takes.
async fn wait_until_unused(
    key: KeyId,
    subject: Option<&Subject>,
    client: &Client,
    environment: &Environment,
) -> Result<(), Failure> {
    let clock = &environment.clock;
    let deadline = clock.monotonic() + RENEWAL_TIMEOUT;
    loop {
        let status = client.status().await?;
        let failure = match status.nodes.iter().find_map(|node| possible_use(node, key, subject)) {
            Some(obstacle) => Failure::Refused(format!(
                "{obstacle}; nothing was revoked. First let it run with a new certificate from `quipu certs node`. Or \
                 pass --force, which cuts off a node that has this key"
            )),
            // The list of nodes may then be incomplete.
            None if status.catalog_leader.is_none() => {
                Failure::Unavailable("the catalog has no leader; nothing was revoked. Run `quipu doctor`".to_owned())
            }
            None => return Ok(()),
        };
        if clock.monotonic() >= deadline {
            return Err(failure);
        }
        clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the reason why `node` may be using `key`, which belongs to `subject` if that is known.
fn possible_use(node: &NodeStatus, key: KeyId, subject: Option<&Subject>) -> Option<String> {
    let id = node.id;
    if matches!(subject, Some(Subject::Node(owner)) if *owner != id) {
        return None;
    }
    if node.state == NodeState::Down {
        return Some(format!("node {id} does not answer, and may be using this key"));
    }
    let uses_key = node.security.is_some_and(|security| security.key == Some(key));
    uses_key.then(|| format!("node {id} is using this key"))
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

/// Returns the key that `target` names, and its certificate unless `target` is only the id of a key.
pub(super) fn key_of(target: &Path) -> Result<(KeyId, Option<CertificateInfo>), Failure> {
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
    Ok((certificate.key, Some(certificate)))
}
