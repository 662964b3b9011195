//! The credentials of a client, and probes that show which nodes accept them.

use std::fs;
use std::path::Path;

use quipu_protocol::access::basic_header;
use quipu_protocol::transport::{self, ChannelOptions};
use quipu_protocol::v1::StatusRequest;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_sdk::system::tls::{CERTIFICATE_FILE, CertificateInfo, inspect};
use quipu_sdk::{Client, ClientConfig, Environment, Login, Secret, system};

use crate::{Cluster, Node, eventually};

/// Credentials of a client program. Its clients and its probes share them.
pub struct Identity {
    environment: Environment,
    /// Directory of the certificates; `None` without TLS.
    directory: Option<String>,
    login: Option<(Login, Secret)>,
}

impl Identity {
    /// No TLS.
    pub fn plaintext() -> Self {
        Self { environment: system::environment(), directory: None, login: None }
    }

    /// TLS with the certificates in `directory`.
    pub fn by_certificate(directory: &str) -> Self {
        let environment = system::environment_with_tls(directory).unwrap_or_else(|e| panic!("{directory}: {e}"));
        Self { environment, directory: Some(directory.to_owned()), login: None }
    }

    /// A name and a secret. `directory` has only the CAs.
    pub fn by_secret(directory: &str, user: &str, secret: &str) -> Self {
        let secret: Secret = secret.parse().expect("a secret");
        let login = Login::new(user.parse().expect("a user's name"), &secret);
        Self { login: Some((login, secret)), ..Self::by_certificate(directory) }
    }

    /// Replaces the secret, also for running clients.
    pub fn set_secret(&mut self, secret: &str) {
        let (login, present) = self.login.as_mut().expect("the identity has a secret");
        *present = secret.parse().expect("a secret");
        login.set_secret(present);
    }

    /// Its environment.
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// Returns a new client of `cluster`.
    pub fn client(&self, cluster: &Cluster) -> Client {
        let login = self.login.as_ref().map(|(login, _)| login.clone());
        let config = ClientConfig::new(cluster.nodes().iter().map(Node::address)).login(login);
        Client::new(config, self.environment.clone()).expect("a client")
    }

    /// Makes one call that needs a login, on a new connection and without a retry.
    pub async fn logs_in_at(&self, node: &Node) -> Result<(), String> {
        let channel = transport::channel(&self.environment, node.address(), ChannelOptions::default());
        let mut request = tonic::Request::new(StatusRequest { addresses_only: true });
        if let Some((login, secret)) = &self.login {
            let header =
                basic_header(login.user().expect("a login with a secret"), secret).parse().expect("base64 is ASCII");
            request.metadata_mut().insert("authorization", header);
        }
        let answer = ClusterClient::new(channel.expect("the test's own address")).status(request).await;
        answer.map(drop).map_err(|status| transport::cause_of(&status))
    }

    /// Waits until every node accepts a login.
    pub async fn is_accepted(&self, cluster: &Cluster) {
        for node in cluster.nodes() {
            let what = format!("node {} accepts {:?}", node.id(), self.directory);
            eventually(&what, async || self.logs_in_at(node).await).await;
        }
    }

    /// Waits until every node refuses a login with a message that contains `part`.
    pub async fn is_refused(&self, cluster: &Cluster, part: &str) {
        for node in cluster.nodes() {
            let what = format!("node {} refuses {:?} with {part:?}", node.id(), self.directory);
            eventually(&what, async || match self.logs_in_at(node).await {
                Ok(()) => Err("the login is accepted".to_owned()),
                Err(message) if message.contains(part) => Ok(()),
                Err(message) => Err(message),
            })
            .await;
        }
    }

    /// Waits until new connections present the certificate that is in the directory now. Only a new
    /// connection reads the files, at most once a second.
    pub async fn presents_its_newest_certificate(&self, cluster: &Cluster) {
        let directory = self.directory.as_deref().expect("the identity uses TLS");
        let (tls, key) = (self.environment.tls.as_ref().expect("TLS"), certificate_in(directory).key);
        eventually(&format!("the client has read {directory} again"), async || {
            self.logs_in_at(cluster.node(1)).await?;
            let used = tls.own().map(|own| own.certificate.key);
            if used == Some(key) { Ok(()) } else { Err(format!("it uses the key {used:?}")) }
        })
        .await;
    }
}

/// Contents of the own certificate in `directory`.
pub fn certificate_in(directory: &str) -> CertificateInfo {
    let path = Path::new(directory).join(CERTIFICATE_FILE);
    let pem = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    inspect(&pem).expect("a certificate").remove(0)
}
