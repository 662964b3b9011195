//! The directory of a CA: `quipu certs init`, `rotate-ca` and `retire-ca`.
//!
//! Invariant: `ca.crt` contains the certificate of `ca.key`. A new CA is therefore written in three steps: its key is
//! staged in a temporary file, its certificate is added to `ca.crt`, and then the key is committed. If the creation of
//! the first CA crashes before the last step, the next command commits the key.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::Timestamp;
use quipu_sdk::system::tls::{
    AUTHORITIES_FILE, AUTHORITY_KEY_FILE, Authority, CERTIFICATE_FILE, CertificateInfo, KEY_FILE, Validity,
};

use super::directory::Directory;
use super::{read_certificates, read_text, refused, utc};
use crate::report;

/// Create the CA of a cluster.
///
/// Writes its certificate to ca.crt, and its key to ca.key. Never overwrites a file. Anybody with
/// the key can act as any node or user. Without it, no certificate can be renewed: keep a backup.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs init ca
  quipu certs init ca --valid 5y")]
pub(crate) struct InitArguments {
    /// Directory of the CA. Created if it does not exist.
    #[arg(value_name = "CA_DIR")]
    directory: PathBuf,
    /// Lifetime of the CA, such as 90d or 5y. No certificate outlives its CA.
    #[arg(long, value_name = "DURATION", default_value = "10y", value_parser = quipu_sdk::units::parse_duration)]
    valid: Duration,
}

/// Begin to replace the CA by a new one.
///
/// Adds a new CA to ca.crt, and replaces ca.key by its key. The former key is deleted. Certificates
/// of the former CA stay valid until it is retired. No node has to restart.
///
/// Finish each of the steps below for all nodes and clients before you begin the next one.
#[derive(Debug, Args)]
#[command(after_help = "\
Steps:
  quipu certs rotate-ca ca
  quipu certs trust --ca ca --out node-1           all trust both CAs
  quipu certs node 1 --ca ca --out node-1          all get a certificate of the new CA
  quipu certs retire-ca ca
  quipu certs trust --ca ca --out node-1           all trust the new CA only")]
pub(crate) struct RotateArguments {
    /// Directory of the CA.
    #[arg(value_name = "CA_DIR")]
    directory: PathBuf,
    /// Lifetime of the new CA, such as 90d or 5y.
    #[arg(long, value_name = "DURATION", default_value = "10y", value_parser = quipu_sdk::units::parse_duration)]
    valid: Duration,
}

/// Remove former CAs after a rotation.
///
/// Leaves only the CA of ca.key in ca.crt. A node refuses the certificates of the others once
/// `quipu certs trust` has copied this file to it. Renew all certificates first.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs retire-ca ca
  quipu certs trust --ca ca --out node-1           then, for each node and client")]
pub(crate) struct RetireArguments {
    /// Directory of the CA.
    #[arg(value_name = "CA_DIR")]
    directory: PathBuf,
}

impl InitArguments {
    pub(super) fn run(self, now: Timestamp) -> Result<(), Failure> {
        let created = Ca::create(&self.directory, Validity::starting(now, self.valid))?;
        let path = self.directory.display();
        let until = utc(created.authority.certificate().expires_at);
        writeln!(std::io::stdout(), "created a CA in {path}, valid until {until}")?;
        report(&format!(
            "next: `quipu certs node N --ca {path} --out DIR` for each node, \
             and `quipu certs user admin --ca {path} --out DIR`"
        ));
        Ok(())
    }
}

impl RotateArguments {
    pub(super) fn run(self, now: Timestamp) -> Result<(), Failure> {
        let rotated = Ca::rotate(&self.directory, Validity::starting(now, self.valid))?;
        let path = self.directory.display();
        let until = utc(rotated.authority.certificate().expires_at);
        writeln!(std::io::stdout(), "added a new CA to {path}, valid until {until}")?;
        report(&format!(
            "next: `quipu certs trust --ca {path} --out DIR` for every node and client. \
             Only then renew their certificates, and run `quipu certs retire-ca {path}`"
        ));
        Ok(())
    }
}

impl RetireArguments {
    pub(super) fn run(self) -> Result<(), Failure> {
        let retired = counted(Ca::retire(&self.directory)? as u64, "former CA", "former CAs");
        let path = self.directory.display();
        writeln!(std::io::stdout(), "removed {retired} from {path}")?;
        report(&format!("next: `quipu certs trust --ca {path} --out DIR` for every node and client"));
        Ok(())
    }
}

/// The contents of a CA's directory.
pub(super) struct Ca {
    /// The CA that issues certificates.
    pub(super) authority: Authority,
    /// The certificate of `authority`, and the certificates of former CAs that are not retired.
    pub(super) trusted: Vec<CertificateInfo>,
}

impl Ca {
    /// Creates a CA in a directory without certificates and keys.
    pub(super) fn create(path: &Path, validity: Validity) -> Result<Self, Failure> {
        let directory = Directory::create(path)?;
        finish_creation(&directory, path)?;
        let files = [AUTHORITY_KEY_FILE, AUTHORITIES_FILE, KEY_FILE, CERTIFICATE_FILE];
        if let Some(file) = files.into_iter().find(|file| directory.has(file)) {
            return Err(Failure::Refused(format!(
                "{} exists: choose another directory, or replace the CA with `quipu certs rotate-ca`",
                path.join(file).display()
            )));
        }
        let authority = Authority::generate(validity).map_err(refused)?;
        directory.stage(AUTHORITY_KEY_FILE, &authority.key_pem())?;
        directory.replace(&[(AUTHORITIES_FILE, authority.certificate().pem().as_str())])?;
        directory.commit([AUTHORITY_KEY_FILE])?;
        Ok(Self { trusted: vec![authority.certificate().clone()], authority })
    }

    /// Reads the CA in `path`.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        Self::locked(path).map(|(ca, _)| ca)
    }

    /// Adds a new CA, which issues all later certificates.
    pub(super) fn rotate(path: &Path, validity: Validity) -> Result<Self, Failure> {
        let (Self { mut trusted, .. }, directory) = Self::locked(path)?;
        let authority = Authority::generate(validity).map_err(refused)?;
        trusted.push(authority.certificate().clone());
        let rotated = Self { authority, trusted };
        directory.stage(AUTHORITY_KEY_FILE, &rotated.authority.key_pem())?;
        directory.replace(&[(AUTHORITIES_FILE, rotated.trusted_pem().as_str())])?;
        directory.commit([AUTHORITY_KEY_FILE])?;
        Ok(rotated)
    }

    /// Removes all former CAs, and returns their number.
    pub(super) fn retire(path: &Path) -> Result<usize, Failure> {
        let (ca, directory) = Self::locked(path)?;
        directory.replace(&[(AUTHORITIES_FILE, ca.authority.certificate().pem().as_str())])?;
        Ok(ca.trusted.len() - 1)
    }

    /// Returns the content of `ca.crt`.
    pub(super) fn trusted_pem(&self) -> String {
        self.trusted.iter().map(CertificateInfo::pem).collect()
    }

    /// Locks the directory at `path`, and reads its CA. The lock lasts until the returned directory is dropped.
    fn locked(path: &Path) -> Result<(Self, Directory), Failure> {
        let no_ca = || {
            let path = path.display();
            Failure::Refused(format!(
                "{path} has no {AUTHORITY_KEY_FILE}: expected a directory from `quipu certs init`"
            ))
        };
        if matches!(path.try_exists(), Ok(false)) {
            return Err(no_ca());
        }
        let directory = Directory::open(path)?;
        finish_creation(&directory, path)?;
        if !directory.has(AUTHORITY_KEY_FILE) {
            return Err(no_ca());
        }
        let authority = Authority::read(path).map_err(|error| refused(error).context(path.display()))?;
        Ok((Self { authority, trusted: read_certificates(&path.join(AUTHORITIES_FILE))? }, directory))
    }
}

/// Commits the key of a CA whose creation was interrupted after its certificate was written.
fn finish_creation(directory: &Directory, path: &Path) -> Result<(), Failure> {
    if !directory.has(AUTHORITY_KEY_FILE)
        && let Some(key) = directory.staged(AUTHORITY_KEY_FILE)
        && let Ok(authorities) = read_text(&path.join(AUTHORITIES_FILE))
        && Authority::from_pem(&authorities, &key).is_ok()
    {
        directory.commit([AUTHORITY_KEY_FILE])?;
    }
    Ok(())
}
