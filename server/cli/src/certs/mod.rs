//! `quipu certs`: a CA, and the certificates of nodes and users.
//!
//! ```text
//!   init ─▶ CA_DIR ─┬─ node, user ─▶ ca.crt, tls.crt, tls.key
//!                   └─ trust ──────▶ ca.crt
//!   token ─▶ cluster ─── join ─────▶ ca.crt, tls.crt, tls.key
//! ```
//!
//! The module `directory` writes all files. The module `local` creates the same files automatically, for a cluster on
//! one machine.

mod authority;
mod directory;
mod issue;
mod join;
mod local;
mod revoke;
mod show;
#[cfg(test)]
mod tests;

use std::path::Path;

use clap::Subcommand;
use quipu_admin::failure::Failure;
use quipu_sdk::system::tls::{self, CertificateInfo, TlsError};
use quipu_sdk::{Environment, Timestamp};

pub use self::local::LocalCertificates;
use crate::connection::{ConnectionArguments, connect_failure};

/// Create, renew, show and revoke certificates.
///
/// Nodes and clients trust the certificates of the cluster's CA. Anybody with the CA's key, ca.key,
/// can act as any node or user: keep its directory safe. Nodes do not need it to run.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  quipu certs init ca                                 once for a cluster
  quipu certs node 1 --ca ca --out node-1             for each node; copy the directory to it
  quipu certs user admin --ca ca --out admin          the built-in administrator
  quipu serve --certs node-1 --config node-1.toml
  quipu status --certs admin --bootstrap a:7001")]
pub(crate) enum CertsCommand {
    Init(authority::InitArguments),
    Node(issue::NodeArguments),
    User(issue::UserArguments),
    Trust(issue::TrustArguments),
    Show(show::ShowArguments),
    Revoke(revoke::RevokeArguments),
    Revoked(revoke::RevokedArguments),
    Token(join::TokenArguments),
    Tokens(join::TokensArguments),
    RevokeToken(join::RevokeTokenArguments),
    Join(join::JoinArguments),
    RotateCa(authority::RotateArguments),
    RetireCa(authority::RetireArguments),
}

impl CertsCommand {
    pub(crate) async fn run(self, connection: &ConnectionArguments, environment: &Environment) -> Result<(), Failure> {
        let now = environment.clock.wall();
        match self {
            Self::Init(arguments) => arguments.run(now),
            Self::Node(arguments) => arguments.run(now),
            Self::User(arguments) => arguments.run(now),
            Self::Trust(arguments) => arguments.run(),
            Self::Show(arguments) => arguments.run(environment),
            Self::Revoke(arguments) => arguments.run(&connection.client(environment)?, environment).await,
            Self::Revoked(arguments) => arguments.run(&connection.client(environment)?).await,
            Self::Token(arguments) => arguments.run(connection, environment).await,
            Self::Tokens(arguments) => arguments.run(&connection.client(environment)?).await,
            Self::RevokeToken(arguments) => arguments.run(&connection.client(environment)?).await,
            Self::Join(arguments) => {
                arguments.run(&connection.addresses().map_err(connect_failure)?, environment).await
            }
            Self::RotateCa(arguments) => arguments.run(now),
            Self::RetireCa(arguments) => arguments.run(),
        }
    }
}

/// Returns the certificates in `file`, of which there is at least one.
fn read_certificates(file: &Path) -> Result<Vec<CertificateInfo>, Failure> {
    tls::inspect(&read_text(file)?).map_err(|error| refused(error).context(file.display()))
}

/// Returns the first certificate in `file`. Further ones belong to CAs.
fn read_certificate(file: &Path) -> Result<CertificateInfo, Failure> {
    Ok(read_certificates(file)?.swap_remove(0))
}

fn read_text(file: &Path) -> Result<String, Failure> {
    std::fs::read_to_string(file).map_err(|error| Failure::system(format_args!("read {}", file.display()), &error))
}

fn refused(error: TlsError) -> Failure {
    Failure::Refused(error.to_string())
}

/// Names the holder of a certificate: `node 2`, `user ann`, or the distinguished name.
fn holder(certificate: &CertificateInfo) -> String {
    certificate.subject.as_ref().map_or_else(|| certificate.name.clone(), ToString::to_string)
}

fn utc(time: Timestamp) -> String {
    quipu_admin::utc(time).unwrap_or_else(|| format!("{} ms from 1970", time.get()))
}
