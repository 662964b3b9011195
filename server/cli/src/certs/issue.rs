//! The directory of a node or a client: `quipu certs node`, `user` and `trust`.
//!
//! A key and its certificate are two files, which are renamed one right after the other. A running
//! process that reads between the two keeps the former pair, and reads again a second later.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::system::tls::{
    self, AUTHORITIES_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, CertificateInfo, Issued, KEY_FILE, Validity,
};
use quipu_sdk::{NodeId, Subject, Timestamp, UserName};

use super::authority::Ca;
use super::directory::Directory;
use super::{holder, read_certificates, refused, utc};
use crate::report;

/// Issue or renew the certificate of a node.
///
/// Writes ca.crt, tls.crt and a new key, tls.key. Pass the directory to `quipu serve --certs`.
///
/// Run it again to renew the certificate. A running node uses the new files within a second. The
/// former certificate stays valid until it expires or is revoked.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs node 1 --ca ca --out node-1
  quipu certs node 2 --ca ca --out node-2 --host b.example.org --host 10.0.0.2 --valid 90d
  quipu certs node 1 --ca ca --out node-1 --with-ca-key        this node redeems join tokens")]
pub(crate) struct NodeArguments {
    /// Number of the node, from 1.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    #[command(flatten)]
    issue: IssueArguments,
    /// Host name or IP address of the node, for tools such as curl and Prometheus. Nodes and clients
    /// of Quipu need none. May be repeated. Default: those of the certificate that is renewed.
    #[arg(long = "host", value_name = "HOST")]
    hosts: Vec<String>,
    /// Also write ca.key, with which the node redeems join tokens. Anybody who can read it can act
    /// as any node or user. A directory that has a ca.key always gets the present one.
    #[arg(long)]
    with_ca_key: bool,
}

/// Issue or renew the certificate of a user.
///
/// Writes ca.crt, tls.crt and a new key, tls.key. Pass the directory to --certs, or set QUIPU_CERTS.
/// The user admin is built in, and may do everything. Create others with `quipu user create`.
///
/// Run it again to renew the certificate. The former one stays valid until it expires or is revoked.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs user admin --ca ca --out admin
  quipu certs user billing --ca ca --out billing --valid 90d")]
pub(crate) struct UserArguments {
    /// Name of the user.
    name: String,
    #[command(flatten)]
    issue: IssueArguments,
}

#[derive(Debug, Args)]
struct IssueArguments {
    /// Directory of the CA, from `quipu certs init`.
    #[arg(long, value_name = "CA_DIR")]
    ca: PathBuf,
    /// Directory for the files. Created if it does not exist.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Lifetime of the certificate, such as 12h or 90d. It ends with the CA's at the latest.
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = quipu_sdk::units::parse_duration)]
    valid: Duration,
}

/// Copy the trusted CAs to a node or a client.
///
/// Writes ca.crt only. A user who logs in with a secret needs nothing else. During a rotation of the
/// CA, running nodes use the new file within a second.
///
/// Refuses to remove the CA of the directory's own certificate: renew that first.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu certs trust --ca ca --out client
  quipu certs trust --ca ca --out node-1           after rotate-ca, and after retire-ca")]
pub(crate) struct TrustArguments {
    /// Directory with the ca.crt to copy. Its ca.key is not needed.
    #[arg(long, value_name = "CA_DIR")]
    ca: PathBuf,
    /// Directory for the copy. Created if it does not exist.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

impl NodeArguments {
    pub(super) fn run(self, now: Timestamp) -> Result<(), Failure> {
        let subject = Subject::Node(NodeId::new(self.node));
        self.issue.run(&Holder { subject, hosts: self.hosts, gets_ca_key: self.with_ca_key }, now)?;
        let out = &self.issue.out;
        if out.join(AUTHORITY_KEY_FILE).exists() {
            report(&format!("{} has the CA's key, with which anybody can act as any node or user", out.display()));
        }
        let out = out.display();
        let node = self.node;
        report(&format!("next: copy {out} to node {node}, and pass it to `quipu serve --certs`"));
        Ok(())
    }
}

impl UserArguments {
    pub(super) fn run(self, now: Timestamp) -> Result<(), Failure> {
        let name: UserName = self.name.parse()?;
        self.issue.run(&Holder::user(name.clone()), now)?;
        let create_advice = if name.is_admin() {
            String::new()
        } else {
            format!("`quipu user create {} --certificate-only` unless the user exists, and ", name.quoted())
        };
        report(&format!("next: {create_advice}pass --certs {} to commands", self.issue.out.display()));
        Ok(())
    }
}

impl IssueArguments {
    fn run(&self, holder: &Holder, now: Timestamp) -> Result<(), Failure> {
        let ca = Ca::read(&self.ca)?;
        let validity = Validity::starting(now, self.valid);
        let ca_ends = ca.authority.certificate().expires_at;
        if ca_ends < now {
            let path = self.ca.display();
            let ended = utc(ca_ends);
            return Err(Failure::Refused(format!("the CA expired at {ended}: run `quipu certs rotate-ca {path}`")));
        }
        let certificate = holder.issue(&ca, &self.out, validity)?;
        print_issued(&certificate, &self.out)?;
        if ca_ends < validity.until {
            report("the certificate ends early, with its CA: see `quipu certs rotate-ca`");
        }
        Ok(())
    }
}

impl TrustArguments {
    pub(super) fn run(self) -> Result<(), Failure> {
        let trusted = read_certificates(&self.ca.join(AUTHORITIES_FILE))?;
        trust(&trusted, &self.out)?;
        let count = counted(trusted.len() as u64, "CA", "CAs");
        writeln!(std::io::stdout(), "{} trusts {count}", self.out.display())?;
        if trusted.len() > 1 {
            report("next: once all nodes and clients have this file, renew their certificates");
        } else if !self.out.join(CERTIFICATE_FILE).exists() {
            report(&format!("next: pass --certs {} --user NAME --secret-file FILE to commands", self.out.display()));
        }
        Ok(())
    }
}

/// A node or a user that gets a certificate.
#[derive(Clone, Debug)]
pub(super) struct Holder {
    pub(super) subject: Subject,
    /// Host names for the certificate. If this is empty, the names of the former certificate are kept.
    pub(super) hosts: Vec<String>,
    /// True if the CA's key is copied to the holder's directory, so that the node can redeem join tokens.
    pub(super) gets_ca_key: bool,
}

impl Holder {
    pub(super) fn user(name: UserName) -> Self {
        Self { subject: Subject::User(name), hosts: Vec::new(), gets_ca_key: false }
    }

    /// Writes a new key and its certificate to `out`. Fails if that directory has the certificate of another holder.
    pub(super) fn issue(&self, ca: &Ca, out: &Path, validity: Validity) -> Result<CertificateInfo, Failure> {
        let directory = Directory::of_holder(out)?;
        let former = directory.certificate();
        if let Some(other) = former.as_ref().filter(|former| former.subject.as_ref() != Some(&self.subject)) {
            return Err(occupied(out, other));
        }
        let hosts = match &former {
            Some(former) if self.hosts.is_empty() => &former.hosts,
            _ => &self.hosts,
        };
        let issued = ca.authority.issue(&self.subject, hosts, validity).map_err(refused)?;
        let certificate = install(&directory, &ca.trusted_pem(), &issued)?;
        // A copy of the CA's key is always updated. After a rotation, the former key would issue certificates of a CA
        // that is about to be retired.
        if self.gets_ca_key || directory.has(AUTHORITY_KEY_FILE) {
            directory.replace(&[(AUTHORITY_KEY_FILE, ca.authority.key_pem().as_str())])?;
        }
        Ok(certificate)
    }
}

/// Writes the trusted CAs, a key and its certificate. Returns the certificate.
pub(super) fn install(directory: &Directory, authorities: &str, issued: &Issued) -> Result<CertificateInfo, Failure> {
    let certificate = tls::inspect(&issued.certificate).map_err(refused)?.swap_remove(0);
    // The certificate is written last. A crash may leave a new directory without it, which is a valid state, whereas a
    // certificate without its key is not.
    directory.replace(&[
        (AUTHORITIES_FILE, authorities),
        (KEY_FILE, issued.key.as_str()),
        (CERTIFICATE_FILE, issued.certificate.as_str()),
    ])?;
    Ok(certificate)
}

/// Replaces the trusted CAs in `out`, unless its certificate would become invalid.
pub(super) fn trust(trusted: &[CertificateInfo], out: &Path) -> Result<(), Failure> {
    let directory = Directory::of_holder(out)?;
    if let Ok(chain) = read_certificates(&out.join(CERTIFICATE_FILE))
        && !chain.iter().any(|link| trusted.iter().any(|authority| authority.name == link.issuer))
    {
        return Err(Failure::Refused(format!(
            "the certificate of {} in {} is from another CA: renew it first, with `quipu certs node` or `quipu certs user`",
            holder(&chain[0]),
            out.display()
        )));
    }
    let authorities: String = trusted.iter().map(CertificateInfo::pem).collect();
    directory.replace(&[(AUTHORITIES_FILE, authorities.as_str())])
}

/// Returns the refusal to replace the certificate of another holder.
pub(super) fn occupied(out: &Path, other: &CertificateInfo) -> Failure {
    let out = out.display();
    let holder = holder(other);
    Failure::Refused(format!("{out} has the certificate of {holder}: choose another directory with --out"))
}

pub(super) fn print_issued(certificate: &CertificateInfo, out: &Path) -> Result<(), Failure> {
    let holder = holder(certificate);
    let until = utc(certificate.expires_at);
    Ok(writeln!(std::io::stdout(), "wrote the certificate of {holder} to {}, valid until {until}", out.display())?)
}
