//! TLS of a local cluster.

use quipu_cli::certs::LocalCertificates;
use quipu_protocol::environment::Environment;
use quipu_sdk::system::environment_with_tls;

use super::{LocalCluster, LocalClusterError};

/// Protection of a local cluster's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// No TLS, and no users.
    Plaintext,
    /// TLS with a CA of its own, users and permissions.
    Tls,
}

impl LocalCluster {
    /// Returns the certificates; `None` without TLS.
    pub fn certificates(&self) -> Option<&LocalCertificates> {
        self.certificates.as_ref()
    }

    /// Returns the environment for a client that may do everything.
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// Makes or renews the certificates. Refuses plaintext in a directory that has some.
    pub(super) fn prepare_transport(&mut self) -> Result<(), LocalClusterError> {
        let refused = |reason: String| LocalClusterError::Config { reason };
        let directory = &self.config.data_directory;
        if self.config.transport == Transport::Plaintext {
            let root = LocalCertificates::root(directory);
            if !root.exists() {
                return Ok(());
            }
            return Err(refused(format!(
                "the cluster in {} is secured: pass --secure. To run it without TLS and permissions, move {} away",
                directory.display(),
                root.display()
            )));
        }
        let certificates = LocalCertificates::new(directory, self.nodes());
        let renewed = certificates.renew(&self.environment.clock);
        renewed.map_err(|failure| refused(failure.message().unwrap_or_default().to_owned()))?;
        self.environment.tls =
            environment_with_tls(certificates.admin()).map_err(|error| refused(error.to_string()))?.tls;
        self.certificates = Some(certificates);
        Ok(())
    }
}
