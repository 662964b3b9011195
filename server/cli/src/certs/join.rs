//! `quipu certs token`, `tokens`, `revoke-token` and `join`: a node gets its certificate from the cluster.
//!
//! A token is a secret. It is never an argument, and never part of a message.

use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table};
use quipu_sdk::system::tls::{self, AUTHORITIES_FILE, JoinError, JoinToken};
use quipu_sdk::{Client, Environment, NodeId, Subject};
use serde_json::json;

use super::directory::Directory;
use super::issue::{install, occupied, print_issued};
use super::{read_certificates, read_text, refused, utc};
use crate::connection::{ConnectionArguments, connect_failure};
use crate::report;

const TOKEN_VARIABLE: &str = "QUIPU_JOIN_TOKEN";

/// Create a token with which a node gets its certificate.
///
/// Prints the token, which `quipu certs join` redeems once. Until then, anybody with the token can
/// become this node: treat it as a secret. It also contains the CAs of your ca.crt, by which the
/// node recognizes the cluster. It ends early if you lose the right to create it, or if the key or
/// the secret that you use now is revoked.
///
/// Only a node with the CA's key redeems tokens: see `quipu certs node --with-ca-key`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs token --node 3 > token
  quipu certs token --node 3 --host c.example.org | ssh c quipu certs join --out certs --bootstrap a:7001")]
pub(crate) struct TokenArguments {
    /// Number of the node, from 1.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Host name or IP address of the node, for tools such as curl and Prometheus. May be repeated,
    /// up to 16 times. Default: none.
    #[arg(long = "host", value_name = "HOST")]
    hosts: Vec<String>,
    /// Time in which the token can be redeemed, from 1s to 7d. The certificate is valid for a year.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = quipu_sdk::units::seconds_in(1..=7 * 86_400))]
    valid: Duration,
}

/// List the join tokens that have not ended.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs tokens --json")]
pub(crate) struct TokensArguments {
    /// Print one line of JSON for each token.
    #[arg(long)]
    json: bool,
}

/// End a join token.
///
/// A certificate that was issued for it stays valid: revoke that with `quipu certs revoke`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs revoke-token 3f9c0a1be2d47c58")]
pub(crate) struct RevokeTokenArguments {
    /// The token's id, from `quipu certs tokens`.
    id: String,
}

/// Redeem a token for the certificate of this node.
///
/// Generates a key, which never leaves this machine, and writes ca.crt, tls.crt and tls.key. Needs no
/// login. One of the nodes of --bootstrap must have the CA's key.
///
/// Reads the token of `quipu certs token` from --token-file, or else from the variable
/// QUIPU_JOIN_TOKEN, or else from standard input.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs join --out /etc/quipu/certs --bootstrap a:7001,b:7001 --token-file token")]
pub(crate) struct JoinArguments {
    /// Directory for the files. Created if it does not exist.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// File with the token.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl TokenArguments {
    pub(super) async fn run(self, connection: &ConnectionArguments, environment: &Environment) -> Result<(), Failure> {
        let Some(directory) = connection.certs_directory().map_err(connect_failure)? else {
            return Err(Failure::Usage("a token needs the cluster's CA: set --certs DIR or QUIPU_CERTS".to_owned()));
        };
        let authorities = read_certificates(&directory.join(AUTHORITIES_FILE))?;
        let access = connection.client(environment)?.access();
        let secret = access.create_join_token(NodeId::new(self.node), &self.hosts, self.valid).await?;
        writeln!(std::io::stdout(), "{}", JoinToken { secret, authorities }.expose())?;
        report(&format!(
            "next: within {}, pass the token to `quipu certs join --out DIR --bootstrap {}` on node {}",
            quipu_sdk::units::duration_text(self.valid),
            connection.addresses().map_err(connect_failure)?.join(","),
            self.node
        ));
        Ok(())
    }
}

impl TokensArguments {
    pub(super) async fn run(self, client: &Client) -> Result<(), Failure> {
        let tokens = client.access().join_tokens().await.map_err(Failure::from_access_query)?;
        let mut table = Table::new(["id", " node", "hosts", "creator", "ends", "redeemed for the key"]);
        for token in &tokens {
            let key = token.redeemed_for.map(|key| key.to_string());
            if self.json {
                output::print_json(&json!({
                    "id": token.id, "node": token.node.get(), "hosts": token.hosts, "creator": token.creator,
                    "ends_at_ms": token.ends_at.get(), "key_id": key,
                }))?;
            }
            let hosts = token.hosts.join(",");
            let key = key.unwrap_or_else(|| "-".to_owned());
            table.row([&token.id, &token.node, &hosts, &token.creator, &utc(token.ends_at), &key]);
        }
        if self.json {
            return Ok(());
        }
        if tokens.is_empty() {
            report("there is no join token");
            return Ok(());
        }
        Ok(table.write(&mut output::for_people(), "")?)
    }
}

impl RevokeTokenArguments {
    pub(super) async fn run(self, client: &Client) -> Result<(), Failure> {
        // The argument may be a token itself, which must reach neither the audit log nor a message.
        let is_token_id = self.id.len() == 16 && self.id.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_token_id {
            return Err(Failure::Usage("expected the 16 digits of an id from `quipu certs tokens`".to_owned()));
        }
        let access = client.access();
        let id = self.id.to_lowercase();
        let tokens = access.join_tokens().await.map_err(Failure::from_access_query)?;
        let known = tokens.into_iter().find(|token| token.id == id);
        if !access.revoke_join_token(&id).await? {
            return Err(Failure::Refused(format!("there is no join token {id}: see `quipu certs tokens`")));
        }
        writeln!(std::io::stdout(), "revoked the join token {id}")?;
        if let Some(key) = known.and_then(|token| token.redeemed_for) {
            report(&format!("it was redeemed before. To end that certificate: quipu certs revoke {key}"));
        }
        Ok(())
    }
}

impl JoinArguments {
    pub(super) async fn run(self, addresses: &[String], environment: &Environment) -> Result<(), Failure> {
        redeem(&self.token()?, &self.out, addresses, environment).await?;
        report(&format!("next: start the node with `quipu serve --certs {} --join ADDRESS`", self.out.display()));
        Ok(())
    }

    /// Reads the token from `--token-file`, or else from the variable, or else from standard input.
    fn token(&self) -> Result<JoinToken, Failure> {
        let variable = std::env::var(TOKEN_VARIABLE).ok().filter(|token| !token.is_empty());
        let text = match (&self.token_file, variable) {
            (Some(file), _) => read_text(file)?,
            (None, Some(token)) => token,
            (None, None) => {
                let input = std::io::stdin();
                let mut line = String::new();
                if input.is_terminal() {
                    report("paste the token of `quipu certs token`, and press Enter");
                }
                input.read_line(&mut line).map_err(|error| Failure::system("read standard input", &error))?;
                line
            }
        };
        text.parse().map_err(refused)
    }
}

/// Redeems `token`, and writes the node's files to `out`. A token works only once, so this first checks that `out` is
/// writable.
pub(super) async fn redeem(
    token: &JoinToken,
    out: &Path,
    addresses: &[String],
    environment: &Environment,
) -> Result<(), Failure> {
    let directory = Directory::of_holder(out)?;
    let authorities = token.authorities_pem();
    if let Some(other) =
        directory.certificate().filter(|former| !matches!(former.subject, Some(Subject::Node(_) | Subject::AnyNode)))
    {
        return Err(occupied(out, &other));
    }
    directory.check_writable(&authorities)?;
    let issued = tls::join(token, addresses, environment.clone()).await.map_err(|error| match error {
        // A node may have redeemed the token without an answer.
        JoinError::Unavailable { .. } => {
            Failure::OutcomeUnknown(format!("{error}. Try again; if the token is refused then, create a new one"))
        }
        _ => Failure::Refused(error.to_string()),
    })?;
    let installed = install(&directory, &authorities, &issued);
    print_issued(&installed.map_err(|failure| failure.context("the token is used up"))?, out)
}
