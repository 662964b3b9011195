//! Certificates that a cluster on one machine makes and renews by itself.
//!
//! ```text
//!   ROOT/ca       the CA
//!   ROOT/node-1   node 1, and so on. The first node has the CA's key, and redeems join tokens
//!   ROOT/admin    the built-in administrator
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quipu_admin::failure::Failure;
use quipu_sdk::environment::{Clock, Tls as _};
use quipu_sdk::system::tls::{AUTHORITIES_FILE, CERTIFICATE_FILE, SystemTls, Validity};
use quipu_sdk::{NodeId, Subject, UserName};

use super::authority::Ca;
use super::directory::Directory;
use super::issue::{Holder, trust};

/// Remaining lifetime below which a certificate or the CA is renewed.
const RENEW_WITHIN: Duration = Duration::from_secs(30 * 86_400);
/// Interval at which a running cluster checks the lifetimes.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);

/// The CA, the nodes' certificates and the administrator's, below one directory.
#[derive(Clone, Debug)]
pub struct LocalCertificates {
    root: PathBuf,
    nodes: Vec<NodeId>,
    hosts: Vec<String>,
}

impl LocalCertificates {
    /// Returns the directory that holds the certificates of the cluster in `data_directory`.
    pub fn root(data_directory: &Path) -> PathBuf {
        data_directory.join("certs")
    }

    /// Describes the certificates of `nodes`, whose host names are the loopback addresses. Writes nothing.
    pub fn new(data_directory: &Path, nodes: Vec<NodeId>) -> Self {
        let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
        Self { root: Self::root(data_directory), nodes, hosts }
    }

    /// Returns the directory of a node, for `quipu serve --certs`.
    pub fn node(&self, node: NodeId) -> PathBuf {
        self.root.join(format!("node-{node}"))
    }

    /// Returns the directory of the administrator, for `--certs` of a client.
    pub fn admin(&self) -> PathBuf {
        self.root.join("admin")
    }

    /// Issues the certificates that are missing, unusable, or expire within 30 days. Creates or
    /// rotates the CA if they need that.
    ///
    /// # Errors
    /// If a file cannot be written, or the CA of existing certificates is lost.
    pub fn renew(&self, clock: &Arc<dyn Clock>) -> Result<(), Failure> {
        let _lock = Directory::create(&self.root)?;
        let now = clock.wall();
        let holders = self.holders();
        let soon = Validity::starting(now, RENEW_WITHIN).until;
        let is_valid_long_enough = |path: &Path, holder: &Holder| {
            let own = SystemTls::open(path, Arc::clone(clock)).ok().and_then(|tls| tls.own());
            own.is_some_and(|own| own.certificate.subject == holder.subject && own.certificate.expires_at >= soon)
        };
        let (lasting, due): (Vec<_>, Vec<_>) =
            holders.iter().partition(|(path, holder)| is_valid_long_enough(path, holder));
        if due.is_empty() {
            return Ok(());
        }
        let path = self.root.join("ca");
        let ca_validity = Validity::starting(now, Validity::AUTHORITY);
        // If any certificate exists, its CA must be read and not created. A second CA would lock out the clients that
        // have a copy of the old files.
        let had_ca = path.join(AUTHORITIES_FILE).exists()
            || holders.iter().any(|(directory, _)| directory.join(CERTIFICATE_FILE).exists());
        let mut ca = if had_ca { Ca::read(&path)? } else { Ca::create(&path, ca_validity)? };
        if ca.authority.certificate().expires_at < soon {
            ca = Ca::rotate(&path, ca_validity)?;
        }
        // Certificates that are kept must also trust a CA that has just been rotated.
        for (path, _) in lasting {
            trust(&ca.trusted, path)?;
        }
        for (path, holder) in due {
            holder.issue(&ca, path, Validity::starting(now, Validity::CERTIFICATE))?;
        }
        Ok(())
    }

    /// Calls [`renew`](Self::renew) every hour, and `on_failure` with its errors. Never completes.
    pub async fn keep_renewing(&self, clock: &Arc<dyn Clock>, on_failure: impl Fn(&str)) {
        loop {
            clock.sleep(CHECK_INTERVAL).await;
            if let Err(failure) = self.renew(clock) {
                on_failure(failure.context("cannot renew the certificates").message().unwrap_or_default());
            }
        }
    }

    /// Returns each node and the administrator, with the directory of its certificate.
    fn holders(&self) -> Vec<(PathBuf, Holder)> {
        let mut holders = Vec::new();
        for (position, &node) in self.nodes.iter().enumerate() {
            let holder = Holder { subject: Subject::Node(node), hosts: self.hosts.clone(), gets_ca_key: position == 0 };
            holders.push((self.node(node), holder));
        }
        holders.push((self.admin(), Holder::user(UserName::admin())));
        holders
    }
}
