//! `quipu certs show`: the contents of certificates. Never prints a key.

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_sdk::system::tls::{AUTHORITIES_FILE, CERTIFICATE_FILE, CertificateInfo, SystemTls};
use quipu_sdk::{Environment, TimeSpan, Timestamp};
use serde_json::{Value, json};

use super::{holder, read_certificates, utc};
use crate::report;

/// Show the holder, the key id and the lifetime of certificates.
///
/// For a directory, shows tls.crt and ca.crt. Standard error reports if a node or a client could not
/// use the directory. `quipu status` shows the certificates that running nodes use.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs show node-1
  quipu certs show admin/tls.crt --json")]
pub(crate) struct ShowArguments {
    /// Directory of certificates, or a file with certificates in PEM.
    #[arg(value_name = "DIR|FILE")]
    path: PathBuf,
    /// Print one line of JSON for each certificate.
    #[arg(long)]
    json: bool,
}

impl ShowArguments {
    pub(super) fn run(self, environment: &Environment) -> Result<(), Failure> {
        let now = environment.clock.wall();
        for file in self.files() {
            let name = file.display().to_string();
            for certificate in read_certificates(&file)? {
                if self.json {
                    output::print_json(&as_json(&name, &certificate, now))?;
                } else {
                    write!(std::io::stdout(), "{}", describe(&name, &certificate, now))?;
                }
            }
        }
        if self.path.is_dir()
            && let Err(error) = SystemTls::open(&self.path, Arc::clone(&environment.clock))
        {
            report(&format!("{} cannot be used: {error}", self.path.display()));
        }
        Ok(())
    }

    /// Returns the files to show: the given file, or a directory's tls.crt (if it exists) and ca.crt.
    fn files(&self) -> Vec<PathBuf> {
        if !self.path.is_dir() {
            return vec![self.path.clone()];
        }
        let own = Some(self.path.join(CERTIFICATE_FILE)).filter(|file| file.exists());
        own.into_iter().chain([self.path.join(AUTHORITIES_FILE)]).collect()
    }
}

pub(super) fn describe(file: &str, certificate: &CertificateInfo, now: Timestamp) -> String {
    let CertificateInfo { issuer, key, hosts, valid_from, expires_at, .. } = certificate;
    let distance_to = |time: Timestamp| TimeSpan(Duration::from_millis(time.get().abs_diff(now.get())));
    let state = if now < *valid_from {
        format!("not valid yet: begins in {}", distance_to(*valid_from))
    } else if now <= *expires_at {
        format!("{} left", distance_to(*expires_at))
    } else {
        format!("expired {} ago", distance_to(*expires_at))
    };
    let mut text = format!("{file}: {}\n", holder(certificate));
    text += &format!("  valid    {} to {} ({state})\n", utc(*valid_from), utc(*expires_at));
    text += &format!("  issuer   {issuer}\n  key id   {key}\n");
    if !hosts.is_empty() {
        text += &format!("  hosts    {}\n", hosts.join(", "));
    }
    text
}

fn as_json(file: &str, certificate: &CertificateInfo, now: Timestamp) -> Value {
    json!({
        "file": file,
        "subject": certificate.subject.as_ref().map(ToString::to_string),
        "name": certificate.name,
        "issuer": certificate.issuer,
        "is_ca": certificate.is_authority,
        "key_id": certificate.key.to_string(),
        "hosts": certificate.hosts,
        "valid_from_ms": certificate.valid_from.get(),
        "expires_at_ms": certificate.expires_at.get(),
        "expired": certificate.expires_at < now,
    })
}
